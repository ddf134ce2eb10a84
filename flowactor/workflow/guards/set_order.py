"""Gives sets one order in workflow code: the same on every node and in every replay.

Python orders a set by the hashes of its elements, and string hashes differ between processes. Code
that loops over a set would issue its steps in a different order after a failover. So the functions
that a workflow uses are compiled a second time, with a call around everything that is iterated:
``for who in team`` becomes ``for who in ordered(team)``. Lines, names and closures stay the same.

A function stays as it is if its source is unavailable or differs from what was compiled. For
example, pytest rewrites ``assert`` statements.

The rewrite covers loops, comprehensions, unpacking, ``pop``, f-strings and builtins such as
``list`` and ``join``. It skips the standard library and other installed distributions. It applies
to runs from level 3 (``SETS_IN_ORDER``), and to installed programs and the methods of stored values
from level 6 (``SETS_IN_WHOLE_PROGRAM``).

**Rejected alternatives.** An embedded node cannot fix the hash seed of a running process, and a
fixed seed would not help with objects or ``None``. Patching bytecode would depend on the Python
version. Recompiling all dependencies would parse much of Django or pandas at every start.

**Costs.** The first ``App`` parses the workflow files, and each loop makes one extra call, which a
debugger steps into. For code that is not covered, an embedded node can only warn.
"""

import ast
import dis
import functools
import linecache
import sys
import threading
import types
import warnings
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final
from weakref import WeakKeyDictionary

from flowactor._support.stack_frames import add_to_program
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.value_classes import watch_classes
from flowactor.errors import InvalidInput
from flowactor.machine.level import SETS_IN_ORDER, SETS_IN_WHOLE_PROGRAM
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.guards.program_code import Program, functions_before_level_6, names_in

_NAME: Final = "__flowactor_ordered__"
_POP: Final = "__flowactor_pop__"
"""Globals of users' modules that the compiled functions refer to."""
_LATER: Final = {_NAME: "__flowactor_ordered_6__", _POP: "__flowactor_pop_6__"}
"""Their replacements in functions whose sets are ordered only from ``SETS_IN_WHOLE_PROGRAM`` on."""
_EARLIER: Final = {later: name for name, later in _LATER.items()}

_SETS: Final = (set, frozenset)
_ITERATING: Final = """
list tuple iter enumerate zip map filter sum min max sorted dict str repr print join extend fromkeys
chain from_iterable islice product permutations combinations accumulate starmap zip_longest cycle
pairwise groupby reduce deque
"""
_CALLS: Final = frozenset(_ITERATING.split())
"""Functions that iterate over their arguments, by the last part of their name."""
_ITERATING_INSTRUCTIONS: Final = frozenset({"GET_ITER", "LIST_EXTEND", "GET_YIELD_FROM_ITER"})
_PYTHONS: Final = (type, types.BuiltinFunctionType, types.MethodDescriptorType)
_ITERATED: Final = {"reduce": slice(1, 2), "fromkeys": slice(1), "sum": slice(1)}
"""The arguments that these functions iterate over. They may return the others, which must not be
copied.
"""


# -- at run time ----------------------------------------------------------------------------------


class _Ordered(set[Any]):
    """A copy of a set that is iterated in a fixed order."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(_in_order(set().union(self)))  # code may have changed it

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"


class _OrderedFrozen(frozenset[Any]):
    """A copy of a frozenset that is iterated in a fixed order."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(_in_order(frozenset().union(self)))

    def __repr__(self) -> str:
        return f"frozenset({{{', '.join(map(repr, self))}}})" if self else "frozenset()"


def ordered(value: Any, caller: Any = list, level: int = SETS_IN_ORDER) -> Any:
    """``value``, or a copy in a fixed order if it is a set in workflow code. ``caller`` is the
    function that receives it. A user's function may keep or change the set, so it gets the
    original, as do runs below ``level``.
    """
    if not isinstance(value, _SETS) or not isinstance(caller, _PYTHONS) or not _is_active(level):
        return value
    return _Ordered(value) if isinstance(value, set) else _OrderedFrozen(value)


def pop_of(value: Any, level: int = SETS_IN_ORDER) -> Any:
    """The method ``pop`` of ``value``. For a set, it removes the first element in order."""
    if not isinstance(value, set) or not value or not _is_active(level):
        return value.pop

    def pop() -> Any:
        first = _in_order(value)[0]
        value.remove(first)
        return first

    return pop


_HELPERS: Final = {
    _NAME: ordered,
    _POP: pop_of,
    _LATER[_NAME]: lambda value, caller=list: ordered(value, caller, SETS_IN_WHOLE_PROGRAM),
    _LATER[_POP]: lambda value: pop_of(value, SETS_IN_WHOLE_PROGRAM),
}


def _is_active(level: int) -> bool:
    scheduler = ACTIVE.scheduler
    return scheduler is not None and scheduler.level >= level


def _in_order(value: set[Any] | frozenset[Any]) -> list[Any]:
    """Sort strings and numbers naturally, and other values by their encoding. Elements that cannot
    be stored stay in the order of the set.
    """
    kinds = set(map(type, value))
    if len(kinds) < 2 and kinds <= {str, int, bytes}:
        return sorted(value)
    try:
        return sorted(value, key=lambda item: payloads.encode_bare(item, None, ""))
    except InvalidInput:
        return list(value)


# -- when the workflow is registered --------------------------------------------------------------


def order_sets(cls: type) -> None:
    """Compile the methods of a workflow class, and the functions and classes of the same program
    that they use, so that sets have one order in them. The classes of stored values follow when the
    codec meets them.
    """
    with _LOCK:
        if cls not in _UNORDERED:
            for function in functions_before_level_6(cls):
                _compile_again(function, SETS_IN_ORDER)
            program = Program(cls, cls.__mro__)
            add_to_program(program.packages)
            _UNORDERED[cls] = (
                *sorted(f"the installed package {name}" for name in program.libraries),
                *sorted({f"{name} (no usable source)" for name in _compile_all(program)}),
            )
        watch_classes(_order_value_class)


def unordered_code(cls: type) -> tuple[str, ...]:
    """Descriptions of the code that a registered workflow class uses and that was not compiled."""
    return _UNORDERED.get(cls, ())


def _order_value_class(cls: type) -> None:
    with _LOCK:
        _compile_all(Program(cls, [cls]))


_LOCK: Final = threading.RLock()
"""The codec meets classes in any thread, and compiling changes cached syntax trees."""
_UNORDERED: Final[WeakKeyDictionary[type, tuple[str, ...]]] = WeakKeyDictionary()
"""The classes that are done, each with its ``unordered_code``."""
_ORDERED_FROM: Final[WeakKeyDictionary[types.FunctionType, int]] = WeakKeyDictionary()
"""The level from which each function orders its sets; 0 if it could not be compiled."""


def _compile_all(program: Program) -> list[str]:
    """Returns the names of the functions that may iterate over a set and could not be compiled."""
    return [
        f"{function.__module__}.{function.__qualname__}"
        for function in program.functions
        if not _compile_again(function, SETS_IN_WHOLE_PROGRAM) and _may_iterate(function.__code__)
    ]


def _may_iterate(code: types.CodeType) -> bool:
    is_generated = code.co_filename.startswith("<attrs") or "__create_fn__" in code.co_qualname
    return not is_generated and (
        not _CALLS.isdisjoint(names_in(code))
        or any(step.opname in _ITERATING_INSTRUCTIONS for step in dis.get_instructions(code))
    )


def _compile_again(function: types.FunctionType, level: int) -> bool:
    """Order the sets of a function in runs from ``level`` on. Returns False if that fails."""
    before = _ORDERED_FROM.get(function)
    if before is not None and before <= level:
        return before > 0
    code = function.__code__ if before else _with_ordered_sets(function)
    if code is not None:
        function.__globals__.update(_HELPERS)
        if level == SETS_IN_ORDER:
            function.__code__ = _renamed(code, _EARLIER)
        elif code is not function.__code__:
            function.__code__ = _renamed(code, _LATER)
    _ORDERED_FROM[function] = 0 if code is None else level
    return code is not None


def _with_ordered_sets(function: types.FunctionType) -> types.CodeType | None:
    code, module = function.__code__, function.__globals__.get("__name__", "")
    if not _HELPERS.keys().isdisjoint(names_in(code)):
        return code  # a copy of a function that was compiled, or a closure of one
    statement = _statement_at(code.co_firstlineno, _statements(code.co_filename, module))
    if statement is None:
        return None
    found = _compiled(code.co_filename, module, statement).get(_key(code), [])
    if len(found) > 1:  # lambdas on one line
        found = [pair for pair in found if _is_same(pair[0], code)]
    if not found:
        return None
    # ``types.coroutine`` adds a flag, which from Python 3.15 on also changes the bytecode.
    plain, changed = (each.replace(co_flags=code.co_flags) for each in found[0])
    if plain.co_code != code.co_code or changed.co_freevars != code.co_freevars:
        return None  # the file has changed, or something else has rewritten the code
    return changed


def _renamed(code: types.CodeType, names: Mapping[str, str]) -> types.CodeType:
    return code.replace(
        co_names=tuple(names.get(name, name) for name in code.co_names),
        co_consts=tuple(
            _renamed(each, names) if isinstance(each, types.CodeType) else each
            for each in code.co_consts
        ),
    )


@functools.cache
def _statements(filename: str, module: str) -> tuple[ast.stmt, ...]:
    """The statements of a file; none if there is no source."""
    around = getattr(sys.modules.get(module), "__dict__", None)
    try:
        return tuple(_parse("".join(linecache.getlines(filename, around)), filename).body)
    except (SyntaxError, ValueError):
        return ()


def _statement_at(line: int, statements: tuple[ast.stmt, ...]) -> int | None:
    for place, statement in enumerate(statements):
        if line <= (statement.end_lineno or 0):
            return place
    return None


def _key(code: types.CodeType) -> tuple[str, int]:
    return code.co_qualname, code.co_firstlineno


def _is_same(first: types.CodeType, second: types.CodeType) -> bool:
    """Compare names, constants and columns. Flags depend on how the module was compiled."""
    return first.replace(co_flags=second.co_flags) == second


Compiled = dict[tuple[str, int], list[tuple[types.CodeType, types.CodeType]]]


@functools.cache
def _compiled(filename: str, module: str, place: int) -> Compiled:
    """The functions in one statement of a file, by name and line: as they were compiled, and with
    ordered sets.
    """
    statements = _statements(filename, module)
    tree = ast.Module([*_imports_in(statements), statements[place]], [])
    plain = _compile(tree, filename)
    changed = _compile(_Orderer().visit(tree), filename)
    found: Compiled = {}
    for pair in zip(_functions_in(plain), _functions_in(changed), strict=True):
        found.setdefault(_key(pair[0]), []).append(pair)
    return found


def _imports_in(statements: Iterable[ast.stmt]) -> Iterator[ast.stmt]:
    """The imports of a module. Python compiles calls into imported modules differently."""
    for statement in statements:
        if isinstance(statement, ast.Import | ast.ImportFrom):
            yield statement
        elif isinstance(statement, ast.If | ast.Try | ast.With):
            inner = ast.iter_child_nodes(statement)
            yield from _imports_in(item for item in inner if isinstance(item, ast.stmt))


def _parse(source: str, filename: str) -> ast.Module:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # they were shown at the import
        return ast.parse(source, filename)


def _compile(tree: ast.Module, filename: str) -> types.CodeType:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        code: types.CodeType = compile(tree, filename, "exec", dont_inherit=True)
        return code


def _functions_in(code: types.CodeType) -> Iterator[types.CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield constant
            yield from _functions_in(constant)


def _call(name: str, value: ast.expr, *more: ast.expr) -> ast.expr:
    if isinstance(value, ast.Constant | ast.List | ast.Tuple | ast.Dict | ast.ListComp):
        return value  # has an order
    function = ast.copy_location(ast.Name(name, ast.Load()), value)
    return ast.copy_location(ast.Call(function, [value, *more], []), value)


_PATH: Final = (ast.Name, ast.Attribute, ast.Constant, ast.expr_context)
"""Parts of an expression that can be evaluated twice."""


class _Orderer(ast.NodeTransformer):
    """Puts a call of ``ordered`` around everything that is iterated."""

    def visit_For(self, node: ast.For) -> ast.AST:
        self.generic_visit(node)
        node.iter = _call(_NAME, node.iter)
        return node

    def visit_comprehension(self, node: ast.comprehension) -> ast.AST:
        self.generic_visit(node)
        if not node.is_async:
            node.iter = _call(_NAME, node.iter)
        return node

    def visit_Starred(self, node: ast.Starred) -> ast.AST:
        self.generic_visit(node)
        if isinstance(node.ctx, ast.Load):
            node.value = _call(_NAME, node.value)
        return node

    def visit_YieldFrom(self, node: ast.YieldFrom) -> ast.AST:
        self.generic_visit(node)
        node.value = _call(_NAME, node.value)
        return node

    def visit_FormattedValue(self, node: ast.FormattedValue) -> ast.AST:
        self.generic_visit(node)
        node.value = _call(_NAME, node.value)
        return node

    def visit_Assign(self, node: ast.Assign) -> ast.AST:
        self.generic_visit(node)
        if any(isinstance(target, ast.Tuple | ast.List) for target in node.targets):
            node.value = _call(_NAME, node.value)
        return node

    def visit_AugAssign(self, node: ast.AugAssign) -> ast.AST:
        self.generic_visit(node)
        if isinstance(node.op, ast.Add):  # ``names += team``
            node.value = _call(_NAME, node.value)
        return node

    def visit_Call(self, node: ast.Call) -> ast.AST:
        self.generic_visit(node)
        function = node.func
        name = getattr(function, "attr", None) or getattr(function, "id", None)
        if name in ("min", "max") and len(node.args) > 1:
            return node  # returns one of its arguments
        if name in _CALLS:
            iterated = _ITERATED.get(name, slice(None))
            caller = [function] if all(isinstance(x, _PATH) for x in ast.walk(function)) else []
            node.args[iterated] = [
                item if isinstance(item, ast.Starred) else _call(_NAME, item, *caller)
                for item in node.args[iterated]
            ]
        elif isinstance(function, ast.Attribute) and name == "pop" and not node.args:
            owner = function.value
            if _call(_POP, owner) is not owner:  # otherwise it cannot be a set
                node.func = _call(_POP, owner)
        return node
