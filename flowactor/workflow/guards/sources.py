"""Keeps the source code of the program, because a deploy may replace files under a running node.

``set_order`` recompiles functions from these saved versions. It uses ``does_the_same`` to find the
version from which a function was imported.
"""

import inspect
import linecache
import sys
from collections.abc import Callable, Iterator
from types import CodeType, ModuleType
from typing import Any, Final

_KINDS: Final = inspect.CO_VARARGS | inspect.CO_VARKEYWORDS | inspect.CO_COROUTINE
"""The flags that change what code does, but not always its instructions."""
_VERSIONS: Final[dict[str, list[str]]] = {}
"""The contents that each file has had, newest first."""
_SPECS: Final[dict[str, object]] = {}
"""The spec of each module that was read. A reload gives the module a new spec."""
_EXAMINED: Final[dict[frozenset[str], set[str]]] = {}
"""The names of the modules that were examined, by the installed packages of the program."""


def versions_of(filename: str, namespace: dict[str, Any]) -> Iterator[str]:
    """Yield the known contents of a module's file, and then its current content if that is new."""
    known = _VERSIONS.setdefault(filename, [])
    yield from tuple(known)
    linecache.checkcache(filename)
    if (source := "".join(linecache.getlines(filename, namespace))) and source not in known:
        known.insert(0, source)
        yield source


def is_saved(filename: str) -> bool:
    """True if the source of this file was saved, as it is for the user's program."""
    return bool(_VERSIONS.get(filename))


def read_program(packages: frozenset[str], owns: Callable[[str], bool]) -> None:
    """Save the source of newly imported modules, whose classes may be compiled much later.

    ``owns`` tells whether a module's name belongs to the user's program. ``packages`` are the
    installed packages that count as part of that program.
    """
    examined = _EXAMINED.setdefault(packages, set())
    for name in sys.modules.copy().keys() - examined:
        examined.add(name)
        if type(module := sys.modules.get(name)) is ModuleType and owns(name):
            _read(name, module)


def read_reloaded() -> bool:
    """Read the modules that have been reloaded. Returns False if there are none."""
    has_reloaded = False
    for name, spec in list(_SPECS.items()):
        module = sys.modules.get(name)
        if type(module) is ModuleType and vars(module).get("__spec__") is not spec:
            _read(name, module)
            has_reloaded = True
    return has_reloaded


def _read(name: str, module: ModuleType) -> None:
    namespace = vars(module)
    _SPECS[name] = namespace.get("__spec__")
    if (filename := str(namespace.get("__file__"))).endswith(".py"):
        list(versions_of(filename, namespace))  # exhausting it saves the current content


def does_the_same(first: CodeType, second: CodeType) -> bool:
    """True if two functions differ at most in their positions, and in flags that depend on how
    their module was compiled.
    """
    return bool(_content(first) == _content(second))


def _content(value: Any) -> Any:
    """Reduce a code object or a constant to a comparable value without source positions."""
    if type(value) is CodeType:
        names = (value.co_name, value.co_names, value.co_varnames)
        cells = (value.co_cellvars, value.co_freevars)
        counts = (value.co_argcount, value.co_posonlyargcount, value.co_kwonlyargcount)
        kind = value.co_flags & _KINDS
        instructions = (value.co_code, value.co_exceptiontable, _content(value.co_consts))
        return names, cells, counts, kind, instructions
    if type(value) in (tuple, frozenset):
        return type(value)(map(_content, value))
    return value if type(value) is int else repr(value)  # unlike ``==``, this tells 1 from 1.0
