"""Explains why workflow code cannot await Trio, asyncio or a network library.

Such an await would bind the run to this process, so it could not be replayed or continued on
another node. A foreign cancel scope or nursery would also stay open in whichever task of the node
happens to run the code. The scheduler rejects foreign awaitables that reach it. The libraries
reject everything else themselves, because the driver hides its event loop (``CallUserCode``), and
this module translates their errors.

Even the wording of these errors may change only at a new level. The tests are in
``tests/workflow/guards/test_foreign.py``.
"""

import dis
import sys
from types import FrameType
from typing import Any, Final

from flowactor._support.stack_frames import top_package
from flowactor.errors import ForeignAwait
from flowactor.levels import MISUSE_IS_EXPLAINED
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.guards import old_awaits
from flowactor.workflow.guards.await_chains import (
    LOOP_LIBRARIES,
    called_by_user,
    chain_of,
    failed_call,
    frame_of_link,
    innermost,
    name_of_awaited,
    public_module,
)
from flowactor.workflow.guards.foreign_advice import foreign_message

_NO_LOOP: Final = "no running event loop"


def refusal(body: Any, awaited: object, level: int) -> ForeignAwait:
    """The error for ``awaited``, which the innermost await of the coroutine ``body`` yielded.
    ``level`` is the run's level.
    """
    chain = chain_of(body)
    at = innermost(chain, level)
    name = name_of_awaited(chain, at, awaited)
    frame = frame_of_link(chain[at])
    if level < MISUSE_IS_EXPLAINED or frame is None:
        return old_awaits.refusal(frame, name)
    if name.startswith("_asyncio."):
        name = _named_at(frame, frame.f_lineno) or "asyncio.Future"
    return ForeignAwait(foreign_message(location_of(frame, frame.f_lineno), name))


def translated(error: BaseException, level: int) -> BaseException:
    """``error``, or an explanatory ``ForeignAwait`` if a library raised it because its event loop
    is not running. ``level`` is the run's level.
    """
    if level < MISUSE_IS_EXPLAINED:
        return old_awaits.translated(error, level)
    if not isinstance(error, RuntimeError | AttributeError):
        return error
    call = failed_call(error, level, lambda frame: _entered(frame) or called_by_user(frame))
    if call is None:
        return error
    frame, line, called, is_from_library = call
    if str(error) == _NO_LOOP and not called:
        called, is_from_library = _named_at(frame, line), True  # a function that is written in C
    if not (called and is_from_library):
        return error
    explained = ForeignAwait(foreign_message(location_of(frame, line), called))
    explained.__cause__ = error
    return explained


def _named_at(frame: FrameType, line: int) -> str:
    """The function of asyncio that a line calls. Its result does not reveal the name."""
    names = [
        instruction.argval
        for instruction in dis.get_instructions(frame.f_code)
        if instruction.positions is not None and instruction.positions.lineno == line
    ]
    public = getattr(sys.modules.get("asyncio"), "__all__", ())
    known = [name for name in names if isinstance(name, str) and name in public]
    return f"asyncio.{known[-1]}" if known else ""


def _entered(frame: FrameType) -> str:
    """The class of the object that a ``with`` statement enters, if a base class does it."""
    if frame.f_code.co_name != "__aenter__" or top_package(frame) not in LOOP_LIBRARIES:
        return ""
    return f"{public_module(frame)}.{type(frame.f_locals.get('self')).__name__}"
