"""Tells the user's code apart from that of flowactor, of other packages and of Python."""

from sys import stdlib_module_names
from types import FrameType

__all__ = ["is_user", "top_package", "user_line"]


def top_package(frame: FrameType) -> str:
    """The first word of the name of the frame's module."""
    name: str = frame.f_globals.get("__name__", "")
    return name.partition(".")[0]


def is_user(frame: FrameType) -> bool:
    """True if the code is neither the standard library's, nor flowactor's, nor of a package that
    was installed.
    """
    top = top_package(frame)
    return (
        (top not in stdlib_module_names or top == "__main__")
        and top != "flowactor"
        and "site-packages" not in frame.f_code.co_filename
    )


def user_line(innermost: FrameType) -> str:
    """File and line at which the user's code called what runs now. Without code of the user, those
    of the innermost frame.
    """
    frame: FrameType | None = innermost
    while frame is not None:
        if is_user(frame):
            return f"{frame.f_code.co_filename}:{frame.f_lineno}"
        frame = frame.f_back
    return f"{innermost.f_code.co_filename}:{innermost.f_lineno}"
