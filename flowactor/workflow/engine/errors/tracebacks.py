"""Records a traceback where an exception is caught, and restores it where it is raised again.

A rebuilt exception gets a real ``__traceback__``. So ``traceback.print_exc()``, ``logging`` and
debuggers show where it happened, and its notes and causes stay as they were. Frames of flowactor
are left out.
"""

import functools
import linecache
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import PurePath
from traceback import FrameSummary, StackSummary, walk_tb
from types import CodeType, FrameType, FunctionType, TracebackType
from typing import Any, Final

from flowactor.errors import FlowactorError
from flowactor.limits import FRAME_TEXT_MAX, FRAMES_INNER_MAX, FRAMES_OUTER_MAX
from flowactor.machine.failures import Frame

_RECORDED: Final = "flowactor recorded frame"
"""The global name by which a rebuilt frame keeps its record."""
_DRIVERS: Final = frozenset({"trio", "outcome"})
"""Libraries that call user code on behalf of flowactor, besides the standard library."""
# The packages of event loops, whose innermost frames ``stopped_at`` removes.
_LOOPS: Final = frozenset({"trio", "outcome", "asyncio", "concurrent"})
# The demo is inside the package, but its frames count as user code.
_DEMO: Final = "flowactor.cli.demo."


# -- recording -------------------------------------------------------------------------------------


def frames_of(error: BaseException) -> tuple[Frame, ...]:
    """The frames that ``error`` passed through, from the first line of users' code on.

    The middle of a very deep stack is replaced by one frame without a file, whose line number is
    the count of omitted frames.
    Never raises.
    """
    passed = [(frame, line) for frame, line in walk_tb(error.__traceback__) if not _is_ours(frame)]
    if not passed and not isinstance(error, FlowactorError):
        passed = list(walk_tb(error.__traceback__))  # a bug of flowactor
    first = next((at for at, (frame, _) in enumerate(passed) if not _is_driver(frame)), 0)
    passed = passed[first:]
    omitted = len(passed) - FRAMES_OUTER_MAX - FRAMES_INNER_MAX
    if omitted <= 0:
        return tuple(_recorded(frame, line) for frame, line in passed)
    return (
        *(_recorded(frame, line) for frame, line in passed[:FRAMES_OUTER_MAX]),
        Frame(file="", line=omitted, function="", text=""),
        *(_recorded(frame, line) for frame, line in passed[-FRAMES_INNER_MAX:]),
    )


def stopped_at(error: BaseException) -> tuple[Frame, ...]:
    """The frames in which code was when it was cancelled with ``error``, without the event loop's
    own.
    """
    frames = frames_of(error)
    users = [at for at, frame in enumerate(frames) if frame.file.partition("/")[0] not in _LOOPS]
    return frames[: users[-1] + 1] if users else ()


def location_of(frame: FrameType, line: int) -> str:
    """File and line, for messages that must be the same on every node."""
    return f"{_relative(frame.f_code.co_filename, _module(frame))}:{line}"


def _module(frame: FrameType) -> str:
    """The name of the frame's module, also if it runs as ``__main__``."""
    names = frame.f_globals
    name = getattr(names.get("__spec__"), "name", None) or names.get("__name__")
    return name if isinstance(name, str) else ""


def _is_ours(frame: FrameType) -> bool:
    module = _module(frame)
    is_package = module == "flowactor" or module.startswith("flowactor.")
    return is_package and not module.startswith(_DEMO) and _RECORDED not in frame.f_globals


def _is_driver(frame: FrameType) -> bool:
    top = _module(frame).partition(".")[0]
    is_standard = top in sys.stdlib_module_names and top != "__main__"
    return (is_standard or top in _DRIVERS) and _RECORDED not in frame.f_globals


def _recorded(frame: FrameType, line: int | None) -> Frame:
    known = frame.f_globals.get(_RECORDED)
    if isinstance(known, Frame):
        return known
    code = frame.f_code
    line = line or 0
    text = linecache.getline(code.co_filename, line, frame.f_globals)
    return Frame(
        _printable(_relative(code.co_filename, _module(frame))),
        line,
        _printable(code.co_name),
        _printable(text.strip()),
    )


def _printable(text: str) -> str:
    return text[:FRAME_TEXT_MAX].encode(errors="replace").decode()


@functools.lru_cache(maxsize=1024)
def _relative(file: str, module: str) -> str:
    """The path of a module's file, relative to the directory that it was imported from."""
    if file.startswith("<"):
        return file
    path = PurePath(file)
    count = module.count(".") + 1
    if path.stem == "__init__":
        count += 1
    return "/".join(path.parts[-count:])


# -- showing ---------------------------------------------------------------------------------------


def frame_lines(frames: Iterable[Frame]) -> Iterator[str]:
    """The frames as Python prints them."""
    entries = [
        FrameSummary(frame.file, frame.line, frame.function, lookup_line=False, line=frame.text)
        for frame in map(_named, frames)
    ]
    for entry in StackSummary.from_list(entries).format():
        yield from entry.splitlines()


def _named(frame: Frame) -> Frame:
    """Make the placeholder for omitted frames printable. Other frames are returned unchanged."""
    if frame.file:
        return frame
    return Frame(file="...", line=0, function=f"{frame.line} more frames", text="")


def attach(
    error: BaseException,
    frames: Iterable[Frame],
    file_of: Callable[[Frame], str] = lambda frame: frame.file,
) -> None:
    """Give ``error`` the traceback that was recorded. ``file_of`` returns the name of the file in
    which Python looks for the line.
    """
    following: TracebackType | None = None
    for frame in reversed([*frames]):
        named = _named(frame)
        rebuilt = _rebuilt(frame, named, file_of(named) if frame.file else named.file)
        # The first instruction has no columns, so Python marks no part of the line. Django's error
        # reports fail without a valid instruction.
        following = TracebackType(following, rebuilt, 0, named.line)
    BaseException.with_traceback(error, following)  # it may be frozen


def file_with_line(frame: Frame) -> str:
    """For ``attach``: make Python's tracebacks show the recorded line, although this computer may
    lack the file or have another version of it.
    """
    if linecache.getline(frame.file, frame.line).strip()[:FRAME_TEXT_MAX] == frame.text:
        return frame.file
    name = f"{frame.file} (recorded)" if linecache.getline(frame.file, 1) else frame.file
    # An entry is (size, mtime, lines, path). Without an mtime, ``checkcache`` leaves it alone.
    _, _, lines, _ = linecache.cache.setdefault(name, (0, None, [], name))  # type: ignore[misc]
    lines += ["\n"] * (frame.line - len(lines))
    lines[frame.line - 1] = f"{frame.text}\n"
    return name


def _template() -> Iterator[None]:
    yield


_CODE: Final[CodeType] = _template.__code__


def _rebuilt(frame: Frame, named: Frame, file: str) -> FrameType:
    """A frame that never runs. It belongs to a generator, so it does not refer to its callers."""
    code = _CODE.replace(
        co_filename=file,
        co_name=named.function,
        co_qualname=named.function,
        co_firstlineno=max(0, named.line),
    )
    names = {"__name__": __name__, _RECORDED: frame}
    generator: Any = FunctionType(code, names)()
    rebuilt: FrameType = generator.gi_frame
    return rebuilt
