"""Tells stack frames of the user's code apart from frames of flowactor, libraries and Python."""

import gc
import sys
import threading
from collections.abc import Iterable
from sys import stdlib_module_names
from types import FrameType
from typing import Final

from flowactor._support.fork_safety import FORKS

_PROGRAM: Final[set[str]] = set()
"""The installed top-level packages that contain the workflows of an app."""
_LOCKS: Final[dict[int, threading.Lock]] = {}
"""A forked child needs its own lock, because another thread may have held the parent's."""


def current_frames() -> dict[int, FrameType]:
    """The innermost frame of each thread, by the thread's id.

    Python 3.11 may collect garbage inside ``sys._current_frames``, while it holds the lock of its
    list of threads. If a finalizer then releases the GIL, the next thread that needs that lock
    freezes the whole process. So the collector is disabled during the call.
    """
    with _LOCKS.setdefault(FORKS.depth, threading.Lock()):
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            return sys._current_frames()  # noqa: SLF001  # there is no other way
        finally:
            if was_enabled:
                gc.enable()


def add_to_program(packages: Iterable[str]) -> None:
    """Treat these installed top-level packages as the user's code."""
    _PROGRAM.update(packages)


def top_package(frame: FrameType) -> str:
    """The top-level package of the frame's module."""
    name: str = frame.f_globals.get("__name__", "")
    return name.partition(".")[0]


def is_installed(frame: FrameType) -> bool:
    """True if the code belongs to an installed package, which may be the user's program."""
    return "site-packages" in frame.f_code.co_filename


def is_library(frame: FrameType) -> bool:
    """True if the code belongs to an installed package that is not the user's program."""
    return is_installed(frame) and top_package(frame) not in _PROGRAM


def is_user(frame: FrameType) -> bool:
    """True if the code does not belong to the standard library, flowactor or another library."""
    top = top_package(frame)
    return (
        (top not in stdlib_module_names or top == "__main__")
        and top != "flowactor"
        and not is_library(frame)
    )


def user_line(innermost: FrameType) -> str:
    """Return ``file:line`` of the innermost frame of the user's code, or of ``innermost`` itself if
    the stack has no such frame.
    """
    frame: FrameType | None = innermost
    while frame is not None:
        if is_user(frame):
            return f"{frame.f_code.co_filename}:{frame.f_lineno}"
        frame = frame.f_back
    return f"{innermost.f_code.co_filename}:{innermost.f_lineno}"
