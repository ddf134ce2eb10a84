"""Reads from the bytecode what a function does with the value of a call.

The check for a forgotten ``await`` (see ``awaits``) needs to tell these cases apart::

    await charge()      # Use.AWAITED
    call = charge()     # Use.AWAITED_LATER, if the function has "await call"
    call = charge()     # Use.UNREAD, if it never reads the variable
    charge()            # the value is dropped; see is_dropping

Each function is analyzed once. The results are stored by bytecode offset, so a running frame only
needs a lookup of its ``f_lasti``. In this module, a ``step`` is a bytecode instruction.

These results decide whether a run fails, so a replay must get the same ones. That is why there are
two similar analyses: ``_loss`` is the rule for runs that started below level 6, and ``_use`` and
``_drops`` are the rule for later runs. Steps that are not async also use ``_loss``.

``tests/workflow/guards/test_every_await.py`` tests the checks that use these results.
"""

import dis
import enum
from collections.abc import Container, Mapping, Sequence
from inspect import CO_COROUTINE
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

_TESTS: Final = frozenset({"POP_TOP", "TO_BOOL", "UNARY_NOT"})
"""Instructions after a call that end the use of its value. So do conditional jumps."""
_PRODUCERS: Final = ("CALL", "BUILD_LIST", "BUILD_TUPLE", "END_SEND", "JUMP_BACKWARD_NO_INTERRUPT")
"""Instructions that end a call, a display or an ``await``."""
_COMPARISONS: Final = (["LOAD_CONST", "IS_OP"], ["LOAD_COMMON_CONSTANT", "IS_OP"])
"""``is None``, before and since Python 3.15."""
_COLLECTORS: Final = frozenset({"LIST_APPEND", "SET_ADD", "MAP_ADD"})
_COMPREHENSIONS: Final = frozenset({"<listcomp>", "<setcomp>", "<dictcomp>"})
"""In Python 3.11 each comprehension is a function. Later versions inline them."""
# The instructions that may follow an inlined comprehension, to clean up and to store its result.
_AFTER_A_LOOP: Final = ("SWAP", "STORE_FAST", "POP_TOP", "POP_ITER")


class Use(enum.Enum):
    """The use of a call's value, as far as it is certain."""

    AWAITED = enum.auto()
    """It is awaited on the spot."""
    AWAITED_LATER = enum.auto()
    """It is stored in a variable that is awaited."""
    UNREAD = enum.auto()
    """It is stored in a variable that is never read, or only compared by ``is``."""
    COLLECTED = enum.auto()
    """It becomes a part of the result of this function, which is a comprehension."""


class _Analysis(NamedTuple):
    """The results of ``use_at``, ``is_dropping`` and ``may_last``, by offset."""

    uses: Mapping[int, Use]
    drops: Container[int]
    losses: Mapping[int, bool]
    code: CodeType
    """Keeps the code alive, so that no other object gets its ``id``."""


_ANALYSES: Final[dict[int, _Analysis]] = {}
"""By the ``id`` of the code, because hashing a code object reads all of it. Bounded by the
functions of the program.
"""


def use_at(frame: FrameType) -> Use | None:
    """The use of the call that the frame is making, or None if the bytecode does not tell."""
    code = frame.f_code
    use = (_ANALYSES.get(id(code)) or _analyze(code)).uses.get(frame.f_lasti)
    if use is _COLLECTED:
        # The frame is a comprehension, so its caller decides whether the values are ever read.
        return Use.UNREAD if frame.f_back and use_at(frame.f_back) is Use.UNREAD else None
    return use


_COLLECTED: Final = Use.COLLECTED  # slow to look up in Python 3.11


def is_dropping(frame: FrameType) -> bool:
    """True if the frame is discarding a value that it has just computed, or testing its truth."""
    code = frame.f_code
    return frame.f_lasti in (_ANALYSES.get(id(code)) or _analyze(code)).drops


def may_last(frame: FrameType) -> bool | None:
    """For runs that started below level 6: None if the value of the frame's current call is used.
    Otherwise, whether it may exist for a while: in a variable that is never read, or as the result
    of an async function.
    """
    code = frame.f_code
    return (_ANALYSES.get(id(code)) or _analyze(code)).losses.get(frame.f_lasti)


def _analyze(code: CodeType) -> _Analysis:
    """Analyze all calls of a function, and cache the result.

    A frame may point into the inline cache that follows a call, so each call is entered under all
    offsets up to the next instruction.
    """
    listed = list(dis.get_instructions(code))
    read = {name for step in listed if "LOAD" in step.opname for name in _read(step)}
    losses: dict[int, bool] = {}
    for call, following in pairwise(listed):
        if call.opname.startswith("CALL"):
            lasts = _loss(code, following, read)
            if lasts is not None:
                losses.update(dict.fromkeys(range(call.offset, following.offset, 2), lasts))
    steps = [step for step in listed if step.opname != "EXTENDED_ARG"]
    variables = _variables(steps)
    uses: dict[int, Use] = {}
    for at, (call, following) in enumerate(pairwise(steps)):
        if call.opname.startswith("CALL"):
            use = _use(code, steps[at + 1 :], variables)
            if use is not None:
                uses.update(dict.fromkeys(range(call.offset, following.offset, 2), use))
    drops = {step.offset for at, step in enumerate(steps) if _drops(steps, at)}
    analysis = _ANALYSES[id(code)] = _Analysis(uses, drops, losses, code)
    return analysis


def _variables(steps: Sequence[dis.Instruction]) -> Mapping[str, bool]:
    """The variables whose value is really used, and whether they are awaited."""
    is_awaited: dict[str, bool] = {}
    for at, step in enumerate(steps):
        if "LOAD" not in step.opname or not (names := _read(step)):
            continue
        following = [each.opname for each in steps[at + 1 : at + 3]]
        is_compared = following[0].endswith("_NONE") or following in _COMPARISONS
        # One instruction may load two variables, and a test for None concerns only the last one.
        used = names[:-1] if is_compared else names
        for name in used:
            is_awaited.setdefault(name, False)
        if following[0] == "GET_AWAITABLE":
            is_awaited[names[-1]] = True
    return is_awaited


def _use(
    code: CodeType, following: Sequence[dis.Instruction], variables: Mapping[str, bool]
) -> Use | None:
    """Classify a call by the instructions that follow it. Return None if its use is unknown."""
    first = following[0]
    if first.opname == "GET_AWAITABLE":
        return Use.AWAITED
    if first.opname.startswith("STORE_FAST"):
        is_awaited = variables.get(_names(first)[0])
        if is_awaited is None:  # ``variables`` omits a variable whose value is never used
            return Use.UNREAD
        return Use.AWAITED_LATER if is_awaited else None
    # A collector adds the value to the list, set or dict that a comprehension is building.
    if first.opname not in _COLLECTORS:
        return None
    if code.co_name in _COMPREHENSIONS:
        return Use.COLLECTED
    # The call is in an inlined comprehension. Check whether the collection is ever read.
    opnames = [step.opname for step in following]
    if opnames[1:3] == ["JUMP_BACKWARD", "END_FOR"]:
        for step in following[3:]:
            if not step.opname.startswith(_AFTER_A_LOOP):
                break
            if step.opname.startswith("STORE_FAST") and _names(step)[0] not in variables:
                return Use.UNREAD
    return None


def _drops(steps: Sequence[dis.Instruction], at: int) -> bool:
    """True if the instruction discards or tests a value that was just computed.

    ``break`` and ``return`` discard the iterator of a loop, which does not count.
    """
    name = steps[at].opname
    if name not in _TESTS and not name.startswith("POP_JUMP"):
        return False
    if steps[at - 1].opname.startswith(_PRODUCERS):
        return True
    # The value may also be the result of an inlined comprehension, whose loop has just ended.
    earlier = (step.opname for step in reversed(steps[:at]))
    return next((each for each in earlier if not each.startswith(_AFTER_A_LOOP)), "") == "END_FOR"


def _loss(code: CodeType, following: dis.Instruction, read: Container[str]) -> bool | None:
    """Compute the result of ``may_last`` from the instruction that follows a call.

    Returns False if the value is discarded at once, True if it is unused but may stay alive, and
    None if it is used. ``read`` has the variables that the function reads.
    """
    name = following.opname
    if name in _TESTS or ("JUMP" in name and "_IF_" in name and not name.endswith("NONE")):
        return False
    is_unread = name.startswith("STORE_FAST") and _names(following)[0] not in read
    is_result = name == "RETURN_VALUE" and code.co_flags & CO_COROUTINE
    return True if is_unread or is_result else None


def _names(step: dis.Instruction) -> tuple[Any, ...]:
    """The variables of an instruction. Python joins some that store one and load another."""
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


def _read(step: dis.Instruction) -> tuple[Any, ...]:
    """The names of the local and closure variables that a load instruction reads."""
    if not step.opname.endswith(("_FAST", "_CHECK", "_CLEAR", "_BORROW", "_DEREF", "_CLOSURE")):
        return ()
    names = _names(step)
    return names[1:] if step.opname.startswith("STORE") else names
