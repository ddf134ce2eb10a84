"""Tells what an expression does next with the attribute that it is reading.

A query or a validator works on copies (``read_only``). Copying a whole list for ``len(self.items)``
would make each update slower as the list grows. But a placeholder for the list must never reach the
user's code, because ``type`` and functions in C could tell the difference. So the copy is skipped
only if the instructions that directly follow the read are known to consume the value. Anything
else, including the instructions of an unknown Python version, gets a real copy.

For example, while Python reads ``self.orders`` in ``len(self.orders[key].lines)``, the next uses
are ``(ITEM, "lines", SIZE)``: a subscript, an attribute, and ``len``. In this module, a ``step`` is
a bytecode instruction, not a workflow step.

When in doubt, a change must report fewer uses, which only costs a copy.
``tests/workflow/engine/test_cheap_reads.py`` tests these reads.
"""

import dis
from bisect import bisect_right
from collections.abc import Sequence
from functools import lru_cache
from types import CodeType, FrameType
from typing import Final

ITEM: Final = "[]"
GET: Final = "get()"
CONTAINS: Final = "in"
SIZE: Final = "len()"
"""Also a test for truth. Any other use that this module returns is an attribute's name."""

_FILLERS: Final = frozenset({"EXTENDED_ARG", "NOP", "PUSH_NULL"})
_VARIABLES: Final = frozenset({"LOAD_FAST", "LOAD_FAST_BORROW", "LOAD_FAST_CHECK", "LOAD_DEREF"})
_PUSHES: Final = (
    "LOAD_COMMON_CONSTANT",
    "LOAD_CONST",
    "LOAD_DEREF",
    "LOAD_FAST",
    "LOAD_GLOBAL",
    "LOAD_SMALL_INT",
)
_TESTS: Final = ("TO_BOOL", "UNARY_NOT", "POP_JUMP_")
_JUMPS: Final = frozenset({*dis.hasjrel, *dis.hasjabs})


def next_uses(frame: FrameType, name: str) -> tuple[str, ...]:
    """The operations that the frame applies to the attribute ``name`` that it is reading, each to
    the result of the previous one. Only the result of the last one can reach other code.
    """
    attribute, uses, function_name = _uses_at(frame.f_code, frame.f_lasti)
    if attribute != name:
        return ()
    # Look up the function, because the program may have its own ``len`` or ``bool``.
    callee = frame.f_globals.get(function_name, frame.f_builtins.get(function_name))
    return (*uses, SIZE) if callee is len or callee is bool else uses


@lru_cache(4096)
def _uses_at(code: CodeType, offset: int) -> tuple[str, tuple[str, ...], str]:
    """Analyze the instruction at ``offset``.

    Returns the name of the attribute that it reads, the uses of that attribute, and the name of the
    global function that gets the last result. A name is empty if there is no such thing.
    """
    steps = list(dis.get_instructions(code))
    start = bisect_right(steps, offset, key=lambda each: each.offset) - 1
    if not _reads_attribute(steps[start]):
        return "", (), ""
    name = steps[start].argval
    at = start + 1
    uses = list[str]()
    # Follow the chain of attributes and subscripts.
    while True:
        step = steps[at]
        if _reads_attribute(step):
            uses.append(step.argval)
        elif end := _end_of_subscript(steps, at):
            uses.append(ITEM)
            at = end
        elif step.opname != "EXTENDED_ARG":
            break
        at += 1
    # ``step`` is now the first instruction after that chain.
    if step.opname in ("LOAD_METHOD", "LOAD_ATTR") and step.argval == "get":
        uses.append(GET)
    elif step.opname == "CONTAINS_OP":
        uses.append(CONTAINS)
    elif step.opname.startswith(_TESTS):
        uses.append(SIZE)
    is_call = step.opname in ("PRECALL", "CALL") and step.arg == 1
    return name, tuple(uses), _function_before(steps, start) if is_call else ""


def _reads_attribute(step: dis.Instruction) -> bool:
    """False for a method that is about to be called."""
    # A plain read replaces the object on the stack, whereas loading a method pushes one more value.
    return step.opname == "LOAD_ATTR" and not dis.stack_effect(step.opcode, step.arg)


def _end_of_subscript(steps: Sequence[dis.Instruction], start: int) -> int:
    """If the instructions from ``start`` on compute a key and look it up in the value below it on
    the stack, return the index of the lookup. Otherwise 0.
    """
    if not steps[start].opname.startswith(_PUSHES):
        return 0
    # The number of values on the stack above the collection: one key, or two bounds of a slice.
    depth = 0
    for at in range(start, len(steps)):
        step = steps[at]
        is_lookup = step.opname == "BINARY_SUBSCR" or (
            step.opname == "BINARY_OP" and step.argrepr == "[]"  # since Python 3.14
        )
        if (is_lookup and depth == 1) or (step.opname == "BINARY_SLICE" and depth == 2):
            return at
        depth += dis.stack_effect(step.opcode, step.arg)
        # Give up if anything other than a lookup might get hold of the collection.
        if depth < 1 or step.opcode in _JUMPS or step.opname in ("COPY", "SWAP"):
            break
    return 0


def _function_before(steps: Sequence[dis.Instruction], read: int) -> str:
    """The name ``function`` in ``function(variable.attribute``, if no jump leads into that text."""
    before: list[dis.Instruction] = []
    for step in steps[read::-1]:
        if step.opname not in _FILLERS:
            before.append(step)
        if len(before) == 3:
            _attribute, variable, function = before
            is_match = variable.opname in _VARIABLES and function.opname == "LOAD_GLOBAL"
            return function.argval if is_match else ""
        if step.is_jump_target:
            break
    return ""
