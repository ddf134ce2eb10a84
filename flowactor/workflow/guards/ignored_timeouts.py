"""Warns of code that expects ``wait_condition`` to raise ``TimeoutError``, as Temporal's does.

Ours returns False instead, so this workflow would pay a claim that nobody has approved::

    try:
        await fa.wait_condition(lambda: self.approved, timeout=3600)
    except TimeoutError:
        return
    await pay()

Discarding the result is not a mistake in itself, because that is how to write a sleep that a signal
can interrupt. So a warning needs both a discarded result and a handler of ``TimeoutError`` around
the call, possibly in a calling function. Both are read from the source code, once for each file.
The warning comes when the wait begins, so a test sees it even if nothing times out.
"""

import ast
import inspect
from collections.abc import Iterator
from types import FrameType
from typing import Final, NamedTuple

from flowactor._support.stack_frames import is_user
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.guards.sources import versions_of
from flowactor.workflow.logs import is_replaying, logger


class _Lines(NamedTuple):
    """The lines of a file that discard an awaited value, and those that expect ``TimeoutError``."""

    discarding: set[int]
    guarded: set[int]


_FILES: Final[dict[str, _Lines]] = {}
_REPORTED: Final[set[str]] = set()


def warn_if_timeout_is_ignored(waiting: FrameType | None) -> None:
    """Check the callers of ``wait_condition``, whose frame is ``waiting``."""
    if is_replaying():
        return
    callers = list(_callers(waiting))
    if not callers or callers[0].f_lineno not in _lines_of(callers[0]).discarding:
        return
    if not any(caller.f_lineno in _lines_of(caller).guarded for caller in callers):
        return
    location = location_of(callers[0], callers[0].f_lineno)
    if location not in _REPORTED:
        _REPORTED.add(location)
        logger.warning(
            "%s discards the result of wait_condition inside a block that handles TimeoutError."
            " wait_condition does not raise that error. It returns False, so after a timeout the"
            " code continues as if the condition were true. Write instead: if not await"
            " fa.wait_condition(...): ... If the timeout does not matter, assign the result to _",
            location,
        )


def _callers(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield the user's coroutines in the current task of the workflow, innermost first."""
    while frame is not None and frame.f_code.co_flags & inspect.CO_COROUTINE:
        if is_user(frame):
            yield frame
        frame = frame.f_back


def _lines_of(frame: FrameType) -> _Lines:
    filename = frame.f_code.co_filename
    if filename not in _FILES:
        _FILES[filename] = _parse(next(versions_of(filename, frame.f_globals), ""))
    return _FILES[filename]


def _parse(source: str) -> _Lines:
    lines = _Lines(set(), set())
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):  # a warning must never fail the run
        return lines
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Await):
            lines.discarding.update(_span(node))
        for statement in _guarded_by(node):
            lines.guarded.update(_span(statement))
    return lines


def _guarded_by(node: ast.AST) -> list[ast.stmt]:
    """The statements of a ``try`` or a ``with suppress(...)`` that handles ``TimeoutError``."""
    match node:
        case ast.Try() | ast.TryStar():
            handlers = [x for x in node.handlers if x.type and _mentions(x.type, "TimeoutError")]
            if not handlers:
                return []
            only_suppresses = isinstance(handlers[0].body[0], ast.Pass) and not node.orelse
        case ast.With() if any(
            _mentions(item, "suppress") and _mentions(item, "TimeoutError") for item in node.items
        ):
            only_suppresses = True
        case _:
            return []
    *others, last = node.body
    # If the block ends with the wait, it makes no difference whether that returns or raises.
    ends_with_wait = isinstance(last, ast.Expr) and _mentions(last, "wait_condition")
    return others if only_suppresses and ends_with_wait else node.body


def _mentions(node: ast.AST, name: str) -> bool:
    """True if the code has this name, alone or as an attribute such as ``asyncio.TimeoutError``."""
    return any(name in (getattr(x, "id", ""), getattr(x, "attr", "")) for x in ast.walk(node))


def _span(statement: ast.stmt) -> range:
    return range(statement.lineno, (statement.end_lineno or statement.lineno) + 1)
