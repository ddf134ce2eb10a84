"""Tells stack frames of the user's code apart from frames of flowactor, libraries and Python."""

from collections.abc import Iterable
from sys import stdlib_module_names
from types import FrameType
from typing import Final

_PROGRAM: Final[set[str]] = set()
"""The installed top-level packages that contain the workflows of an app."""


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
