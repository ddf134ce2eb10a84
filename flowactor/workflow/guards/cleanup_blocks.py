"""Tells a fallback from cleanup, by the source code of the block that is handling an error.

An ``except`` block that does not end with ``raise`` is a fallback. ``finally`` blocks and context
managers are not, and neither is any code whose source is unavailable.
"""

import ast
from typing import Final

from flowactor.workflow.guards.sources import versions_of

_FALLBACK_LINES: Final[dict[str, set[int]]] = {}


def is_fallback(error: BaseException | None) -> bool:
    """True if the code that is handling ``error`` is going to recover from it."""
    if error is None:
        return True
    # ``except*`` gets a copy of the group, which may have no traceback.
    if error.__traceback__ is None:
        return True
    frame = error.__traceback__.tb_frame
    filename = frame.f_code.co_filename
    if filename not in _FALLBACK_LINES:
        source = next(versions_of(filename, frame.f_globals), "")
        _FALLBACK_LINES[filename] = _fallback_lines(source)
    return frame.f_lineno in _FALLBACK_LINES[filename]


def _fallback_lines(source: str) -> set[int]:
    lines = set[int]()
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):
        return lines
    for node in ast.walk(tree):  # an inner block comes after the blocks around it, and so wins
        if isinstance(node, ast.Try | ast.TryStar):
            for handler in node.handlers:
                if isinstance(handler.body[-1], ast.Raise):
                    lines -= _lines_of(handler.body)
                else:
                    lines |= _lines_of(handler.body)
            if node.finalbody:
                lines -= _lines_of(node.finalbody)
    return lines


def _lines_of(block: list[ast.stmt]) -> set[int]:
    return set(range(block[0].lineno, (block[-1].end_lineno or block[-1].lineno) + 1))
