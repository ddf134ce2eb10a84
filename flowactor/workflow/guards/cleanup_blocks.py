"""Tells cleanup from other code, by the source code of the blocks that are being executed.

An ``except`` block that does not end with ``raise`` is a fallback. ``finally`` blocks and context
managers are not, and neither is any code whose source is unavailable.

An *exit block* is cleanup whichever way it is entered. It is a ``finally`` block, an ``__aexit__``
method, or an ``except`` block that can only end with an error.

A bare ``except`` or ``except BaseException`` also catches a cancellation. If it never raises, it
may be a fallback that would charge a cancelled order, or be in a loop that would go on for minutes.
It may also be cleanup that must run, so the run is parked instead of guessing.
"""

import ast
import inspect
from collections import Counter
from types import FrameType
from typing import Final, NamedTuple

from flowactor._support.stack_frames import is_user
from flowactor.workflow.engine.call_sites import CALLERS
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.guards.sources import versions_of


class _Blocks(NamedTuple):
    """The lines of a file that are in fallbacks, those in blocks that swallow every exception, and
    the number of exit blocks by line.
    """

    fallback_lines: set[int]
    swallowing_lines: set[int]
    exit_depths: Counter[int]


_BLOCKS: Final[dict[str, _Blocks]] = {}
_GENERATOR_EXIT: Final = "_AsyncGeneratorContextManager.__aexit__"
"""It resumes a generator, which says with its own ``finally`` block which code must always run."""


def is_fallback(error: BaseException | None) -> bool:
    """True if the code that is handling ``error`` is going to recover from it."""
    if error is None:
        return True
    # ``except*`` gets a copy of the group, which may have no traceback.
    if error.__traceback__ is None:
        return True
    frame = error.__traceback__.tb_frame
    return frame.f_lineno in _blocks_of(frame).fallback_lines


def swallowing_block(cancellation: BaseException | None) -> str:
    """The location of the code that handles ``cancellation``, if that is a block that catches
    everything and never raises. Otherwise "".
    """
    if cancellation is None or cancellation.__traceback__ is None:
        return ""
    frame = cancellation.__traceback__.tb_frame
    is_swallowed = is_user(frame) and frame.f_lineno in _blocks_of(frame).swallowing_lines
    return location_of(frame, frame.f_lineno) if is_swallowed else ""


def open_exit_blocks() -> int:
    """The number of exit blocks that the running task is in, without flowactor's own."""
    count = 0
    frame = inspect.currentframe()
    while frame is not None:
        code = frame.f_code
        if frame.f_globals.get("__name__", "").startswith("flowactor."):
            if code.co_name in CALLERS:
                break
        else:
            count += _blocks_of(frame).exit_depths.get(frame.f_lineno, 0)
            count += code.co_name == "__aexit__" and code.co_qualname != _GENERATOR_EXIT
        frame = frame.f_back
    return count


def _blocks_of(frame: FrameType) -> _Blocks:
    filename = frame.f_code.co_filename
    if filename not in _BLOCKS:
        _BLOCKS[filename] = _blocks_in(next(versions_of(filename, frame.f_globals), ""))
    return _BLOCKS[filename]


def _blocks_in(source: str) -> _Blocks:
    fallback_lines, swallowing_lines, exit_depths = set[int](), set[int](), Counter[int]()
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):
        return _Blocks(fallback_lines, swallowing_lines, exit_depths)
    for node in ast.walk(tree):  # an inner block comes after the blocks around it, and so wins
        if isinstance(node, ast.Try | ast.TryStar):
            for handler in node.handlers:
                if isinstance(handler.body[-1], ast.Raise):
                    fallback_lines -= _lines_of(handler.body)
                else:
                    fallback_lines |= _lines_of(handler.body)
                if _swallows_everything(handler):
                    swallowing_lines |= _lines_of(handler.body)
                if _always_raises(handler):
                    exit_depths.update(_lines_of(handler.body))
            if node.finalbody:
                fallback_lines -= _lines_of(node.finalbody)
                exit_depths.update(_lines_of(node.finalbody))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            for line in _lines_of(node.body):  # it runs where it is called, not where it is defined
                del exit_depths[line]
    return _Blocks(fallback_lines, swallowing_lines, exit_depths)


def _swallows_everything(handler: ast.ExceptHandler) -> bool:
    """True if it catches cancellations, but neither mentions them nor has a ``raise``."""
    catches_all = handler.type is None or "BaseException" in _names_in(handler.type)
    has_raise = any(isinstance(node, ast.Raise) for node in ast.walk(handler))
    is_aware = not _names_in(handler).isdisjoint({"Cancelled", "CancelledError"})
    return catches_all and not has_raise and not is_aware


def _names_in(tree: ast.AST) -> set[str]:
    return {getattr(node, "id", "") or getattr(node, "attr", "") for node in ast.walk(tree)}


def _always_raises(handler: ast.ExceptHandler) -> bool:
    ways_out = (ast.Return, ast.Break, ast.Continue)
    has_way_out = any(isinstance(node, ways_out) for node in ast.walk(handler))
    return isinstance(handler.body[-1], ast.Raise) and not has_way_out


def _lines_of(block: list[ast.stmt]) -> set[int]:
    return set(range(block[0].lineno, (block[-1].end_lineno or block[-1].lineno) + 1))
