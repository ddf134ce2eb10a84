"""Describes the source code around a wait, for ``ignored_timeouts``.

Each file is parsed once, and each line is described once. A line whose source is missing or unclear
gets an empty description, so it is never taken for a mistake.
"""

import ast
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from types import FrameType
from typing import Final, NamedTuple

from flowactor.workflow.guards.sources import versions_of

_WAITS: Final = frozenset({"wait_condition", "wait", "acquire", "sleep", "sleep_forever"})
"""The calls that raise no timeout of their own."""


class Block(NamedTuple):
    """What the statements around a wait do.

    Attributes:
        awaits_nothing_else: they have no other ``await``, and no ``raise``.
        polls: the wait is in a loop that repeats it, as opposed to a loop over items.
        has_deadline: they use ``fail_after`` or ``fail_at``.
        names: the names in their calls and ``raise`` statements.
    """

    awaits_nothing_else: bool = False
    polls: bool = False
    has_deadline: bool = True
    names: frozenset[str] = frozenset()


class Handler(NamedTuple):
    """An ``except`` clause or a ``with suppress(...)`` around a wait.

    Attributes:
        only_suppresses: it at most logs, and the wait is the last statement of its block.
        raises_again: it ends by raising the error that it has caught.
    """

    errors: Sequence[ast.expr]
    block: Block
    has_one_statement: bool
    only_suppresses: bool
    raises_again: bool = False


class Site(NamedTuple):
    """The statement that a frame is executing.

    Attributes:
        tests_condition: it calls ``wait_condition``, and the function later tests that condition.
        handlers: the handlers around it in its function, innermost first.
        handlers_of_scope: if it is a ``with`` statement that ignores its scope, the handlers whose
            blocks only wait.
    """

    discards_result: bool = False
    returns_result: bool = False
    tests_condition: bool = False
    handlers: Sequence[Handler] = ()
    handlers_of_scope: Sequence[Handler] = ()
    function: Block = Block()


_FILES: Final[dict[str, ast.Module]] = {}
_SITES: Final[dict[tuple[str, int], Site]] = {}


def site_of(frame: FrameType) -> Site:
    """Describe the line that a frame has reached."""
    filename = frame.f_code.co_filename
    key = (filename, frame.f_lineno)
    if key not in _SITES:
        _SITES[key] = Site()
        with suppress(SyntaxError, ValueError, RecursionError):
            if filename not in _FILES:
                _FILES[filename] = ast.parse(next(versions_of(filename, frame.f_globals), ""))
            _SITES[key] = _describe(_FILES[filename], frame.f_lineno, frame.f_code.co_name)
    return _SITES[key]


def _describe(module: ast.Module, line: int, function_name: str) -> Site:
    path = list(_statements_at(module, line))
    functions = [each for each in path if isinstance(each, ast.AsyncFunctionDef)]
    # Another name means that the file has changed since it was imported.
    if not functions or functions[-1].name != function_name or path[-1] is functions[-1]:
        return Site()
    function = functions[-1]
    *enclosing, statement = path[path.index(function) :]
    guarded = [
        (block, handler)
        for block in reversed(enclosing)
        for handler in _handlers(block, path[path.index(block) + 1 :])
    ]
    call = _awaited_call(statement)
    ignores_scope = isinstance(statement, ast.With) and not _names([function]) & {
        "cancelled_caught",
        "cancel_called",
    }
    return Site(
        discards_result=call is not None and isinstance(statement, ast.Expr),
        returns_result=call is not None and isinstance(statement, ast.Return),
        tests_condition=call is not None and _is_tested(call, function, enclosing),
        handlers=[handler for _, handler in guarded],
        handlers_of_scope=[
            handler
            for block, handler in guarded
            if ignores_scope and not handler.only_suppresses and _only_waits(_body(block))
        ],
        function=_block(function.body, [*enclosing[1:], statement]),
    )


def _statements_at(parent: ast.AST, line: int) -> Iterator[ast.stmt]:
    """Yield the statements that contain a line, outermost first."""
    for child in ast.iter_child_nodes(parent):
        if isinstance(child, ast.ExceptHandler | ast.match_case):
            yield from _statements_at(child, line)
        elif isinstance(child, ast.stmt) and child.lineno <= line <= (child.end_lineno or 0):
            yield child
            yield from _statements_at(child, line)
            return


def _awaited_call(statement: ast.stmt) -> ast.Call | None:
    """The call in ``await call()`` or ``return await call()``, unless its arguments await too."""
    match statement:
        case ast.Expr(ast.Await(ast.Call() as call)) | ast.Return(ast.Await(ast.Call() as call)):
            return None if any(isinstance(x, ast.Await) for x in ast.walk(call)) else call
        case _:
            return None


def _handlers(block: ast.stmt, inside: list[ast.stmt]) -> Iterator[Handler]:
    """Yield the handlers of a statement. ``inside`` leads from its body to the wait."""
    body = _body(block)
    if inside[0] not in body:
        return
    described = _block(body, inside)
    has_one_statement = body == inside
    ends_with_wait = inside[0] is body[-1] and not described.polls
    ends_with_wait &= all(_body(outer)[-1:] == [inner] for outer, inner in pairwise(inside))
    if isinstance(block, ast.Try | ast.TryStar):
        for clause in block.handlers:
            caught = clause.type or ast.Name("Exception")  # what a bare ``except`` usually means
            last = clause.body[-1]
            does_nothing = all(map(_has_no_effect, clause.body)) and not block.orelse
            yield Handler(
                caught.elts if isinstance(caught, ast.Tuple) else [caught],
                described,
                has_one_statement,
                only_suppresses=does_nothing and ends_with_wait,
                raises_again=isinstance(last, ast.Raise)
                and (last.exc is None or _name(last.exc) == clause.name),
            )
    elif isinstance(block, ast.With):
        for item in block.items:
            if isinstance(call := item.context_expr, ast.Call) and _name(call.func) == "suppress":
                yield Handler(call.args, described, has_one_statement, ends_with_wait)


def _has_no_effect(statement: ast.stmt) -> bool:
    match statement:
        case ast.Pass():
            return True
        case ast.Expr(ast.Call(ast.Attribute(logger))):
            return _name(logger) in ("logger", "log", "logging")
        case _:
            return False


def _body(statement: ast.stmt) -> list[ast.stmt]:
    """The block of a statement that is neither a loop nor a function."""
    has_block = isinstance(statement, ast.Try | ast.TryStar | ast.With | ast.If)
    return getattr(statement, "body", []) if has_block else []


def _block(body: list[ast.stmt], inside: list[ast.stmt]) -> Block:
    """Describe the statements ``body``. ``inside`` leads from one of them to the wait."""
    exits = (ast.Await, ast.AsyncWith, ast.AsyncFor, ast.Raise)
    return Block(
        awaits_nothing_else=sum(isinstance(node, exits) for node in _nodes(body)) <= 1,
        polls=any(_repeats(statement) for statement in inside),
        has_deadline=bool(_names(body) & {"fail_after", "fail_at", "TooSlowError"}),
        names=frozenset(name for node in _nodes(body) for name in _names_of_origin(node)),
    )


def _names_of_origin(node: ast.AST) -> set[str]:
    """The names of what a call or a ``raise`` statement could raise, or get an error from."""
    match node:
        case ast.Call(function) if _name(function) in ("wait_condition", "suppress"):
            return set()
        case ast.Call() | ast.Raise():
            return set(map(_name, ast.walk(node)))
        case _:
            return set()


def _repeats(statement: ast.stmt) -> bool:
    match statement:
        case ast.While():
            return True
        case ast.For(iter=ast.Call(function)):
            return _name(function) in ("range", "count")
        case _:
            return False


def _only_waits(body: list[ast.stmt]) -> bool:
    for node in _nodes(body):
        match node:
            case ast.Await(ast.Call(function)) if _name(function) in _WAITS:
                pass
            case ast.Await() | ast.AsyncWith() | ast.AsyncFor() | ast.Raise():
                return False
    return True


def _is_tested(call: ast.Call, function: ast.stmt, enclosing: list[ast.stmt]) -> bool:
    """True if a later statement, or a loop around the call, tests the condition of the wait."""
    given = (keyword.value for keyword in call.keywords if keyword.arg == "predicate")
    predicate = next(iter((*call.args, *given)), None)
    if predicate is None:
        return False
    condition = predicate.body if isinstance(predicate, ast.Lambda) else ast.Call(predicate, [], [])
    tests = [loop.test for loop in enclosing if isinstance(loop, ast.While)]
    tests += [
        node.test
        for node in ast.walk(function)
        if isinstance(node, ast.If | ast.IfExp | ast.While) and node.lineno > call.lineno
    ]
    return not set(_terms(condition)).isdisjoint(term for test in tests for term in _terms(test))


def _terms(test: ast.expr) -> Iterator[str]:
    """Split a test at ``and`` and ``or``. A term is the same as its negation."""
    match test:
        case ast.BoolOp(values=values):
            for value in values:
                yield from _terms(value)
        case ast.UnaryOp(ast.Not(), operand) | ast.Compare(operand, _, [ast.Constant(None)]):
            yield from _terms(operand)
        case ast.Compare(left, _, others):
            yield " ".join(map(ast.dump, (left, *others)))
        case _:
            yield ast.dump(test)


def _nodes(body: Iterable[ast.stmt]) -> Iterator[ast.AST]:
    return (node for statement in body for node in ast.walk(statement))


def _names(body: Iterable[ast.stmt]) -> set[str]:
    return set(map(_name, _nodes(body)))


def _name(node: ast.AST) -> str:
    """The name of a variable, or the last part of a name such as ``asyncio.TimeoutError``."""
    return str(getattr(node, "id", "") or getattr(node, "attr", ""))
