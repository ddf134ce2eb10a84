"""Gives sets one order in workflow code: the same on every node and in every replay.

Python orders a set by the hashes of its elements, and string hashes differ between processes. Code
that loops over a set would issue its steps in a different order after a failover. So the functions
that a workflow uses are compiled a second time, with a call around everything that is iterated:
``for who in team`` becomes ``for who in ordered(team)``. Lines, names and closures stay the same.

``set_rewriting`` adds these calls, and ``set_helpers`` implements them.

A function stays as it is unless its source compiles to exactly the code that was imported. For
example, pytest rewrites ``assert`` statements.

The rewrite covers loops, comprehensions, unpacking, ``pop``, formatting and builtins such as
``list`` and ``join``. It skips the standard library and other installed distributions. It applies
to runs from level 3 (``SETS_IN_ORDER``), and to installed programs and the methods of stored values
from level 6 (``SETS_IN_WHOLE_PROGRAM``).

**Rejected alternatives.** An embedded node cannot fix the hash seed of a running process, and a
fixed seed would not help with objects or ``None``. Patching bytecode would depend on the Python
version. Recompiling all dependencies would parse much of Django or pandas at every start.

**Costs.** The first ``App`` parses the workflow files, and each loop makes one extra call, which a
debugger steps into. For code that is not covered, an embedded node can only warn.

**What a change must preserve.** Ordering more or fewer functions at an existing level would break
the replay of its histories. The tests are in ``tests/workflow/guards/test_set_order.py``.
"""

import ast
import dis
import functools
import inspect
import threading
import types
import warnings
from collections.abc import Iterable, Iterator, Mapping
from typing import Final
from weakref import WeakKeyDictionary, WeakSet

from flowactor._support.stack_frames import add_to_program
from flowactor.codec.payloads.value_classes import watch_classes
from flowactor.levels import SETS_IN_ORDER, SETS_IN_WHOLE_PROGRAM
from flowactor.workflow.guards import sources
from flowactor.workflow.guards.ordered_sets import CALLS
from flowactor.workflow.guards.program_code import Program, functions_before_level_6, names_in
from flowactor.workflow.guards.set_rewriting import HELPERS, LATER, with_ordered_sets

_EARLIER: Final = {later: name for name, later in LATER.items()}
_ITERATING_INSTRUCTIONS: Final = frozenset({"GET_ITER", "LIST_EXTEND", "GET_YIELD_FROM_ITER"})


def order_sets(cls: type) -> None:
    """Compile the methods of a workflow class, and the functions and classes of the same program
    that they use, so that sets have one order in them. The classes of stored values follow when the
    codec meets them.
    """
    with _LOCK:
        if sources.read_reloaded():  # an unchanged class may use the new functions
            _DONE.clear()
        if cls not in _DONE:
            # A function that both searches find keeps the lower level.
            for function in functions_before_level_6(cls):
                _compile_again(function, SETS_IN_ORDER)
            program = Program(cls, cls.__mro__)
            # From now on, the guards treat these packages as user code. Their source is saved now,
            # because a deploy may replace the files before a value's class is compiled.
            add_to_program(program.packages)
            sources.read_program(frozenset(program.packages), program.owns)
            _UNORDERED[cls] = (
                *sorted(f"the installed package {name}" for name in program.libraries),
                *sorted({f"{name} (no usable source)" for name in _compile_all(program)}),
            )
            _DONE.add(cls)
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
"""The ``unordered_code`` of each class."""
# The workflow classes that have been processed since a module was last reloaded.
_DONE: Final[WeakSet[type]] = WeakSet()
_ORDERED_FROM: Final[WeakKeyDictionary[types.FunctionType, int]] = WeakKeyDictionary()
"""The level from which each function orders its sets; 0 if it could not be compiled."""


def _compile_all(program: Program) -> list[str]:
    """Replace the code of the program's functions in place. Return the names of the functions that
    may iterate over a set and could not be compiled.
    """
    return [
        f"{function.__module__}.{function.__qualname__}"
        for function in program.functions
        if not _compile_again(function, SETS_IN_WHOLE_PROGRAM) and _may_iterate(function.__code__)
    ]


def _may_iterate(code: types.CodeType) -> bool:
    is_generated = code.co_filename.startswith("<attrs") or "__create_fn__" in code.co_qualname
    return not is_generated and (
        not CALLS.isdisjoint(names_in(code))
        or any(step.opname in _ITERATING_INSTRUCTIONS for step in dis.get_instructions(code))
    )


def _compile_again(function: types.FunctionType, level: int) -> bool:
    """Order the sets of a function in runs from ``level`` on. Returns False if that fails."""
    known_level = _ORDERED_FROM.get(function)
    if known_level is not None and known_level <= level:
        return known_level > 0
    # Each helper has two global names, one for each level. So renaming is enough to move a compiled
    # function to the earlier level.
    code = function.__code__ if known_level else _with_ordered_sets(function)
    if code is not None:
        function.__globals__.update(HELPERS)
        if level == SETS_IN_ORDER:
            function.__code__ = _renamed(code, _EARLIER)
        elif code is not function.__code__:
            function.__code__ = _renamed(code, LATER)
    _ORDERED_FROM[function] = 0 if code is None else level
    return code is not None


def _with_ordered_sets(function: types.FunctionType) -> types.CodeType | None:
    """Return the rewritten code of a function, or None if no known version of its source file
    compiles to the code that it has now.
    """
    code = function.__code__
    if not HELPERS.keys().isdisjoint(names_in(code)):
        return code  # a copy of a function that was compiled, or a closure of one
    for source in sources.versions_of(code.co_filename, function.__globals__):
        statement = _statement_at(code.co_firstlineno, _statements(code.co_filename, source))
        if statement is None:
            continue
        for pair in _compiled(code.co_filename, source, statement).get(_key(code), []):
            # ``types.coroutine`` adds a flag, which from Python 3.15 on also changes the bytecode.
            added = code.co_flags & inspect.CO_ITERABLE_COROUTINE
            plain, changed = (each.replace(co_flags=each.co_flags | added) for each in pair)
            if sources.does_the_same(plain, code) and changed.co_freevars == code.co_freevars:
                return changed.replace(co_flags=code.co_flags)
    return None  # the file has changed, or something else has rewritten the code


def _renamed(code: types.CodeType, names: Mapping[str, str]) -> types.CodeType:
    """Replace global names in this code and in the functions inside it."""
    return code.replace(
        co_names=tuple(names.get(name, name) for name in code.co_names),
        co_consts=tuple(
            _renamed(each, names) if isinstance(each, types.CodeType) else each
            for each in code.co_consts
        ),
    )


@functools.cache
def _statements(filename: str, source: str) -> tuple[ast.stmt, ...]:
    """The statements of one version of a file; none if it is not valid."""
    try:
        return tuple(_parse(source, filename).body)
    except (SyntaxError, ValueError):
        return ()


def _statement_at(line: int, statements: tuple[ast.stmt, ...]) -> int | None:
    """The index of the first top-level statement that ends at or after this line, if any."""
    for index, statement in enumerate(statements):
        if line <= (statement.end_lineno or 0):
            return index
    return None


def _key(code: types.CodeType) -> tuple[str, int]:
    return code.co_qualname, code.co_firstlineno


Compiled = dict[tuple[str, int], list[tuple[types.CodeType, types.CodeType]]]


@functools.cache
def _compiled(filename: str, source: str, index: int) -> Compiled:
    """The functions in one statement of a file, by name and line: as they were compiled, and with
    ordered sets.
    """
    statements = _statements(filename, source)
    tree = ast.Module([*_imports_in(statements), statements[index]], [])
    # The rewrite changes the cached statement in place. So the plain version must be compiled
    # first, and the cache of this function must keep a statement from being rewritten twice.
    plain = _compile(tree, filename)
    changed = _compile(with_ordered_sets(tree), filename)
    functions: Compiled = {}
    # Several lambdas on one line have the same key.
    for original, rewritten in zip(_functions_in(plain), _functions_in(changed), strict=True):
        functions.setdefault(_key(original), []).append((original, rewritten))
    return functions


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
