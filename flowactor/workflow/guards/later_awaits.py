"""Reads from the bytecode whether a function may still await a call that it has stored.

Correct code sometimes abandons a stored call, for example a compensation that was not needed. Such
code has an ``await`` that could have run the call. The only awaits that certainly cannot are direct
calls of steps and of flowactor's functions, apart from ``gather`` and ``race``.

For example, after ``undo = refund(order)``, a later ``await helper()`` might run ``undo``, but
``await fa.sleep(1)`` cannot. In the code below, ``step`` and ``steps`` are bytecode instructions.

If no such ``await`` is reachable, ``awaits`` notes the call, and fails the run at its end unless a
call from that line was awaited. So an uncertain case must count as "may await".
"""

import dis
from collections import defaultdict
from collections.abc import Container, Mapping, Sequence
from itertools import pairwise
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, Final

_NO_NEXT: Final = ("RETURN_VALUE", "RETURN_CONST", "RAISE", "RERAISE", "JUMP_FORWARD", "JUMP_BACK")
"""Instructions after which the next one does not run."""
_OFFSETS: Final[dict[CodeType, Container[int]]] = {}
"""Bounded by the functions of the program."""


def may_await_later(frame: FrameType) -> bool:
    """True if the frame can reach an ``await`` that may run a stored call."""
    offsets = _OFFSETS.get(frame.f_code)
    if offsets is None:
        offsets = _OFFSETS[frame.f_code] = _offsets_before_awaits(frame.f_code, frame.f_globals)
    return frame.f_lasti in offsets


def _offsets_before_awaits(code: CodeType, names: Mapping[str, Any]) -> set[int]:
    """Return the offsets from which an ``await`` that may run a stored call is reachable."""
    bytecode: Any = dis.Bytecode(code)  # typeshed lacks ``exception_entries``
    steps: list[dis.Instruction] = list(bytecode)
    # Build the control flow graph in reverse: for each offset, the offsets that lead to it by
    # falling through, by a jump, or by an exception.
    predecessors: defaultdict[int, list[int]] = defaultdict(list)
    for step, following in pairwise(steps):
        # A frame may point at the inline cache behind an instruction.
        if not step.opname.startswith(_NO_NEXT):
            predecessors[following.offset].extend(range(step.offset, following.offset, 2))
    for step in steps:
        if step.opcode in dis.hasjrel:
            predecessors[step.argval].append(step.offset)
    for handler in bytecode.exception_entries:
        predecessors[handler.target].extend(range(handler.start, handler.end, 2))
    # Then walk that graph backward from each such ``await`` and each ``async for``.
    waiting = [
        step.offset
        for at, step in enumerate(steps)
        if step.opname == "GET_ANEXT"
        or (step.opname == "GET_AWAITABLE" and not _ignores_calls(_callee(steps[:at], names)))
    ]
    reached: set[int] = set()
    while waiting:
        if (offset := waiting.pop()) not in reached:
            reached.add(offset)
            waiting.extend(predecessors[offset])
    return reached


def _callee(steps: Sequence[dis.Instruction], names: Mapping[str, Any]) -> object:
    """The global or module attribute that the last instruction calls, or None if it is unknown."""
    if not steps[-1].opname.startswith("CALL"):
        return None
    # Go back to where the call expression begins. As a whole, it pushes one value.
    first = len(steps)
    depth = 0
    while depth < 1:
        first -= 1
        if first < 0 or steps[first].opcode in dis.hasjrel:
            return None
        depth += dis.stack_effect(steps[first].opcode, steps[first].arg)
    path = (step for step in steps[first:] if step.opname != "EXTENDED_ARG")
    root = next(path)
    callee = names.get(root.argval) if root.opname == "LOAD_GLOBAL" else None
    for step in path:
        if step.opname not in ("LOAD_ATTR", "LOAD_METHOD"):
            break
        callee = vars(callee).get(step.argval) if type(callee) is ModuleType else None
    return callee


def _ignores_calls(function: Any) -> bool:
    """True for a step or a function of flowactor that does not await its arguments."""
    if type(function) is not FunctionType:
        # This recognizes a ``Step`` by its module, which cannot be imported here without a cycle.
        return type(function).__module__ == "flowactor.workflow.steps.definition"
    is_ours = str(function.__module__).startswith("flowactor.")
    return is_ours and function.__name__ not in ("gather", "race")
