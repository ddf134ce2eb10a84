"""Finds the user's frames among the frames of flowactor, Trio and the standard library."""

from collections.abc import Iterator
from sys import modules, stdlib_module_names
from types import FrameType
from typing import Any, Final

import trio

from flowactor._support.stack_frames import is_user, top_package
from flowactor.cluster.attempts import crash_tracking

HARMLESS: Final = frozenset(
    {
        # Their use of files and clocks is not recorded in any trace, and is needed for output.
        "_frozen_importlib",
        "_frozen_importlib_external",
        "bdb",
        "coverage",
        "importlib",
        "linecache",
        "logging",
        "pdb",
        "tokenize",
        "traceback",
        "warnings",
        "zoneinfo",
    }
)
_LOOP: Final = "trio._core._run"
_OURS: Final = frozenset({"", "flowactor", "trio"})
"""Packages that ``library_behind`` does not report, so messages only name the forbidden call."""


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    """The frame and its callers, up to Trio's loop."""
    while frame is not None and frame.f_globals.get("__name__") != _LOOP:
        yield frame
        frame = frame.f_back


def _is_own(frame: FrameType) -> bool:
    """True for the user's code, but not for code that another module has generated, as SQLAlchemy
    and dataclasses do. Such code has no line that a message could name.
    """
    module = modules.get(frame.f_globals.get("__name__", ""))
    is_generated = frame.f_code.co_filename.startswith("<") and hasattr(module, "__file__")
    return is_user(frame) and not is_generated


def is_harmless(asker: FrameType | None) -> bool:
    """True if the call is made for a module in ``HARMLESS``."""
    return any(top_package(frame) in HARMLESS for frame in _stack(asker))


def user_frames(frame: FrameType | None) -> list[tuple[FrameType, int]]:
    """The user's frames with their current lines, innermost first. In a task started by a library,
    the user's frames of its parent tasks.
    """
    frames = [(one, one.f_lineno) for one in _stack(frame) if _is_own(one)]
    task = None if frames else _present_task()
    while task is not None and not frames:
        nursery = task.parent_nursery
        task = None if nursery is None else nursery.parent_task
        if task is not None:
            frames = [(one, one.f_lineno) for one in _await_frames(task.coro) if _is_own(one)][::-1]
    return frames


def _await_frames(coroutine: object) -> Iterator[FrameType]:
    """The frames of a suspended coroutine, outermost first, into step bodies as well."""
    waiting: Any = coroutine
    while waiting is not None:
        frame = getattr(waiting, "cr_frame", None) or getattr(waiting, "gi_frame", None)
        if frame is None:
            return
        yield frame
        if frame.f_globals.get("__name__") == crash_tracking.__name__ and "body" in frame.f_locals:
            # This wrapper drives the body itself instead of awaiting it, so the chain has a gap.
            # This relies on the name of its variable ``body``.
            waiting = frame.f_locals["body"]
        else:
            waiting = getattr(waiting, "cr_await", None) or getattr(waiting, "gi_yieldfrom", None)


def _present_task() -> trio.lowlevel.Task | None:
    try:
        return trio.lowlevel.current_task()
    except RuntimeError:
        return None  # between two tasks, or in workflow code, which cannot see the loop


def location_of(frame: FrameType | None) -> str:
    """``file:line`` of the innermost user frame, or of the frame itself if there is none."""
    frames = user_frames(frame)
    if frames:
        innermost, line = frames[0]
        return f"{innermost.f_code.co_filename}:{line}"
    return "somebody" if frame is None else f"{frame.f_code.co_filename}:{frame.f_lineno}"


def library_behind(frame: FrameType | None) -> str:
    """The installed package that the innermost user frame called, or ``""`` if it called none."""
    package = ""
    for one in _stack(frame):
        if _is_own(one):
            return "" if package in stdlib_module_names | _OURS else package
        package = top_package(one)
    return ""


def user_behind(frame: FrameType) -> FrameType | None:
    """The user frame for which the standard library acts. None if it acts for a library or for a
    module in ``HARMLESS``.
    """
    for asker in _stack(frame):
        top = top_package(asker)
        if top in HARMLESS:
            return None
        if top not in stdlib_module_names or top == "__main__":
            return asker if is_user(asker) else None
    return None
