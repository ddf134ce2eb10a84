"""Tells cleanup from other code, by the source code of the blocks that are being executed.

An ``except`` block that does not end with ``raise`` is a fallback. ``finally`` blocks and context
managers are not, and neither is any code whose source is unavailable.

An *exit block* is cleanup whichever way it is entered. It is a ``finally`` block, an ``__aexit__``
method, or an ``except`` block that can only end with an error.
"""

import ast
import inspect
from collections import Counter
from types import FrameType
from typing import Final, NamedTuple

from flowactor.workflow.engine.call_sites import CALLERS
from flowactor.workflow.guards.sources import versions_of


class _Blocks(NamedTuple):
    """The lines of a file that are in fallbacks, and the number of exit blocks by line."""

    fallback_lines: set[int]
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
    fallback_lines, exit_depths = set[int](), Counter[int]()
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):
        return _Blocks(fallback_lines, exit_depths)
    for node in ast.walk(tree):  # an inner block comes after the blocks around it, and so wins
        if isinstance(node, ast.Try | ast.TryStar):
            for handler in node.handlers:
                if isinstance(handler.body[-1], ast.Raise):
                    fallback_lines -= _lines_of(handler.body)
                else:
                    fallback_lines |= _lines_of(handler.body)
                if _always_raises(handler):
                    exit_depths.update(_lines_of(handler.body))
            if node.finalbody:
                fallback_lines -= _lines_of(node.finalbody)
                exit_depths.update(_lines_of(node.finalbody))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            for line in _lines_of(node.body):  # it runs where it is called, not where it is defined
                del exit_depths[line]
    return _Blocks(fallback_lines, exit_depths)


def _always_raises(handler: ast.ExceptHandler) -> bool:
    ways_out = (ast.Return, ast.Break, ast.Continue)
    has_way_out = any(isinstance(node, ways_out) for node in ast.walk(handler))
    return isinstance(handler.body[-1], ast.Raise) and not has_way_out


def _lines_of(block: list[ast.stmt]) -> set[int]:
    return set(range(block[0].lineno, (block[-1].end_lineno or block[-1].lineno) + 1))
