"""Guesses from a thread's stack whether it holds a lock or is waiting for one.

When too many steps compute at once, ``pauses`` suspends some of their threads in a gate. Pausing a
thread that holds a lock, inside ``logging`` for example, would also block every thread that needs
the lock. Python cannot list the locks of a thread, so these are heuristics.

They only decide where a thread pauses and which continues first. A wrong guess only costs time.
"""

import dis
import linecache
import sys
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import islice
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, Final

from flowactor._support.stack_frames import frames_from, top_package

_ENGINE: Final = frozenset({"flowactor", "trio"})
_LOCKING: Final = frozenset({"asyncio", "concurrent", "importlib", "logging", "queue", "threading"})
_WAITING_FOR_WORK: Final = _ENGINE | {"asyncio", "selectors"}
_MARGIN_BYTES: Final = 48
"""The code that takes and releases a lock lies just outside the block that it protects."""


def _own_stack(innermost: FrameType) -> Iterator[FrameType]:
    """Only for the calling thread. Unlike ``frames_from``, it takes no lock."""
    return (frame for frame, _ in walk_stack(innermost))


def may_pause(innermost: FrameType) -> bool:
    """False if the calling thread probably holds a lock that the engine needs."""
    return _is_pausable(_own_stack(innermost))


def _is_pausable(stack: Iterable[FrameType]) -> bool:
    """True if the stack, given from the innermost frame, is in user code or in the codec.

    Modules that are known to take locks are never pausable. The rest of the standard library and
    generated code are judged by their caller.
    """
    for frame in stack:
        package = top_package(frame)
        if package in _LOCKING:
            return False
        if package in _ENGINE:
            return str(frame.f_globals["__name__"]).startswith("flowactor.codec.")
        if package not in sys.stdlib_module_names and not package.startswith("namedtuple_"):
            return True
    return False


def gate_frames(innermost: FrameType) -> list[FrameType]:
    """Return the innermost frame in which a thread may pause, and the next few that could catch
    an exception, such as the timeout that ends its wait.
    """
    stack = frames_from(innermost)
    frames = (frame for index, frame in enumerate(stack) if _is_pausable(stack[index:]))
    # Both share one iterator, so the handlers come after the frame that ``next`` takes.
    handlers = (frame for frame in frames if frame.f_code.co_exceptiontable)
    return [next(frames, innermost), *islice(handlers, 3)]


def open_blocks(innermost: FrameType) -> frozenset[tuple[str, int]]:
    """Return the ``with`` and ``try`` blocks that the calling thread is in. Each is identified by
    the name of its function and the bytecode offset of its exception handler.
    """
    return frozenset(
        (frame.f_code.co_qualname, handler.target)
        for frame in _own_stack(innermost)
        if frame.f_code.co_exceptiontable
        for handler in _handlers(frame.f_code)
        if handler.start - _MARGIN_BYTES <= frame.f_lasti < handler.end + _MARGIN_BYTES
    )


@lru_cache(maxsize=1024)
def _handlers(code: CodeType) -> list[Any]:
    return getattr(dis.Bytecode(code), "exception_entries", [])


def is_idle(innermost: FrameType) -> bool:
    """True if a blocked thread is known not to wait for a lock.

    Waiting for a barrier, an event or another thread counts as idle. Other waits in ``queue`` and
    ``threading`` are judged by their caller, which is idle if it is a pool or an event loop that
    waits for work, or if its source line calls ``sleep``.
    """
    for frame in frames_from(innermost):
        if top_package(frame) not in {"queue", "threading"}:
            line = linecache.getline(frame.f_code.co_filename, frame.f_lineno or 0)
            # In ``concurrent.futures``, ``run`` is the frame that executes a job.
            is_pool = top_package(frame) == "concurrent" and frame.f_code.co_name != "run"
            return is_pool or top_package(frame) in _WAITING_FOR_WORK or "sleep(" in line
        if frame.f_code.co_qualname.startswith(("Barrier.", "Event.", "Thread.", "_shutdown")):
            return True
    return False
