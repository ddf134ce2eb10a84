"""Tells stack frames of the user's code apart from frames of flowactor, libraries and Python."""

import gc
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from inspect import CO_COROUTINE
from itertools import takewhile
from sys import stdlib_module_names
from types import FrameType
from typing import Final

from flowactor._support.fork_safety import FORKS

_PROGRAM: Final[set[str]] = set()
"""The installed top-level packages that contain the workflows of an app."""
_LOCKS: Final[dict[int, threading.RLock]] = {}
"""The lock of ``_without_collections``, by ``FORKS.depth``, which grows with each fork. A forked
child needs its own lock, because another thread may have held the parent's. It is reentrant, since
a line hook may run inside it.
"""


@contextmanager
def _without_collections() -> Iterator[None]:
    """Python 3.11 may collect garbage while it creates the object for a frame, and a finalizer may
    then release the GIL. In ``sys._current_frames``, the next thread that needs the list of threads
    would freeze the whole process. In ``f_back``, the frame's thread could return from that frame,
    and free the memory that is being read.
    """
    with _LOCKS.setdefault(FORKS.depth, threading.RLock()):
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            yield
        finally:
            if was_enabled:
                gc.enable()


def current_frames() -> dict[int, FrameType]:
    """The innermost frame of each thread, by the thread's id.

    These threads keep running, so an attribute such as ``f_back`` may change between two reads.
    """
    with _without_collections():
        return sys._current_frames()  # noqa: SLF001  # there is no other way


def frames_from(innermost: FrameType) -> list[FrameType]:
    """A frame and its callers. The frame may belong to another thread."""
    frames = [innermost]
    with _without_collections():
        while (caller := frames[-1].f_back) is not None:
            frames.append(caller)
    return frames


def add_to_program(packages: Iterable[str]) -> None:
    """Treat these installed top-level packages as the user's code."""
    _PROGRAM.update(packages)


def top_package(frame: FrameType) -> str:
    """The top-level package of the frame's module."""
    name = frame.f_globals.get("__name__")  # generated code may have any value there
    return name.partition(".")[0] if isinstance(name, str) else ""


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


def _is_written_by_user(frame: FrameType) -> bool:
    """Like ``is_user``, but not for code that a library has generated, as for a dataclass."""
    has_no_file = frame.f_code.co_filename.startswith("<")
    return is_user(frame) and (not has_no_file or top_package(frame) == "__main__")


def is_in_awaited_library(innermost: FrameType) -> bool:
    """True if a coroutine of a library is running, rather than the user's code or an ordinary
    function that this code has called.
    """
    inside_user_code = takewhile(lambda x: not _is_written_by_user(x), frames_from(innermost))
    return any(frame.f_code.co_flags & CO_COROUTINE for frame in inside_user_code)


def user_line(innermost: FrameType) -> str:
    """Return ``file:line`` of the innermost frame of the user's code, or of ``innermost`` itself if
    the stack has no such frame.
    """
    frame = next(filter(_is_written_by_user, frames_from(innermost)), innermost)
    return f"{frame.f_code.co_filename}:{frame.f_lineno or frame.f_code.co_firstlineno}"
