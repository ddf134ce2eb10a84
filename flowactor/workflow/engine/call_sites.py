"""Finds the line of user code that issued a command, as ``module:function:line``. For diagnostics
only.
"""

import sys
from functools import cache
from pathlib import PurePath
from types import CodeType, FrameType, TracebackType
from typing import Final

_PACKAGES: Final = ("flowactor.workflow.", "flowactor.library.")
CALLERS: Final = frozenset({"_resume", "consume"})
"""Functions of the scheduler and the interpreter that call user code. No user frame is above them.
"""


@cache
def _is_user(module: str) -> bool:
    return not (module.startswith(_PACKAGES) or module == "contextlib")


def _text(frame: FrameType, line: int) -> str:
    return f"{frame.f_globals.get('__name__', '?')}:{frame.f_code.co_qualname}:{line}"


def here(fallback: str) -> str:
    """The innermost user frame of the running task. Returns ``fallback`` if there is none, for
    example when a nursery runs a step function directly.
    """
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001  # inspect.currentframe is the same, slower
    while frame is not None:
        if _is_user(frame.f_globals.get("__name__", "")):
            return _text(frame, frame.f_lineno)
        if frame.f_code.co_name in CALLERS:
            break
        frame = frame.f_back
    return fallback


def of_frame(frame: FrameType) -> str:
    """The line that a frame has reached."""
    return _text(frame, frame.f_lineno)


def of_traceback(traceback: TracebackType | None) -> str:
    """The innermost user frame that the exception passed through."""
    found = ""
    while traceback is not None:
        if _is_user(traceback.tb_frame.f_globals.get("__name__", "")):
            found = _text(traceback.tb_frame, traceback.tb_lineno)
        traceback = traceback.tb_next
    return found


def of_function(function: object) -> str:
    """The location where a function is defined."""
    code: CodeType | None = getattr(function, "__code__", None)
    if code is None:
        return ""
    return f"{getattr(function, '__module__', '?')}:{code.co_qualname}:{code.co_firstlineno}"


def described(site: str) -> str:
    """A site for people: ``shop/orders.py, line 14, in Order.run``. The path begins at the
    top-level package, so it is the same on all nodes. A module that is not imported keeps its name.
    """
    module, _, rest = site.partition(":")
    function, _, line = rest.rpartition(":")
    if not line:
        return ""
    location = module
    if file := getattr(sys.modules.get(module), "__dict__", {}).get("__file__"):
        path = PurePath(file)
        depth = module.count(".") + 1 + (path.stem == "__init__")
        location = "/".join(path.parts[-depth:])
    return f"{location}, line {line}, in {function}"
