"""Finds the functions of the user's program that a workflow class or a stored value may run.

The search starts at a class and follows references: to its methods, to the globals and closure
variables that they name, and so on. If ``Order.run`` mentions ``pricing.total``, that function is
included, whether or not it is ever called. The search does not enter the functions of libraries.

The result says in which functions sets need a deterministic order, and which objects are constants
that a query must not copy.

Finding more or fewer functions changes which sets are ordered, and so can break the replay of open
runs. ``tests/workflow/guards/test_installed_sets.py`` tests installed programs.
"""

import functools
import gc
import sys
import types
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from flowactor.codec.cbor import FrozenMap
from flowactor.workflow.functions import WorkflowFunction

_INSTALLED: Final = "site-packages"
_NEVER_PROGRAM: Final = frozenset({"flowactor", "pydantic", "trio"})
_TABLE_ITEMS_MAX: Final = 1000
"""A table of functions is short. Longer collections are data, so their tail is not searched."""


class Program:
    """The code that a class uses. The program consists of all code that is not installed, and of
    the installed distributions that define the classes in ``owners``, such as a workflow's bases.

    Attributes:
        packages: the installed top-level packages of the program.
        functions: the functions of the program that the class may call.
        objects: everything that the class and these functions refer to.
        libraries: the other installed packages whose functions or classes these name.
    """

    def __init__(self, cls: type, owners: Iterable[type]) -> None:
        self.packages: Final = {name for each in owners for name in _distribution(each.__module__)}
        self.functions: Final[list[types.FunctionType]] = []
        self.libraries: Final[set[str]] = set()
        waiting: list[Any] = [cls]
        seen: dict[int, Any] = {}
        while waiting:
            item = waiting.pop()
            if id(item) not in seen:
                seen[id(item)] = item
                waiting.extend(self._visit(item))
        self.objects: Final = list(seen.values())

    def _visit(self, item: Any) -> Iterator[Any]:
        """Yield the objects to which the search continues from ``item``."""
        if _is(item, type):
            for base in item.__mro__:
                if self.owns(base.__module__):
                    yield from vars(base).values()
        elif _is(item, types.FunctionType):
            yield vars(item).get("__wrapped__")
            if self.owns(item.__globals__.get("__name__") or item.__module__):
                yield from self._visit_function(item)
        elif _is(item, WorkflowFunction):
            yield item.function
        elif _is(item, staticmethod, classmethod):
            yield item.__func__
        elif _is(item, types.MethodType):
            yield from (item.__func__, item.__self__)
        elif _is(item, property):
            yield from (item.fget, item.fset, item.fdel)
        elif type(item).__module__ == "functools":  # cache, partial, cached_property
            yield getattr(item, "__wrapped__", None) or getattr(item, "func", None)
        elif _is_declaration(item):
            yield from _parts_of(item)
        elif type(item) in (dict, FrozenMap):
            yield from list(islice(item.values(), _TABLE_ITEMS_MAX))
        elif type(item) in (list, tuple):
            yield from item[:_TABLE_ITEMS_MAX]
        else:
            yield type(item)

    def _visit_function(self, function: types.FunctionType) -> Iterator[Any]:
        """Record a function and the libraries that it uses, and yield the objects that it names."""
        self.functions.append(function)
        for used in _through_modules(_used_by(function), set(names_in(function.__code__))):
            yield used
            is_class = _is(used, type) and not issubclass(used, BaseException)
            if is_class or _is(used, types.FunctionType, types.BuiltinFunctionType):
                top = _top(used.__module__)
                if top != "flowactor" and top not in self.packages and _folder(used.__module__):
                    self.libraries.add(top)

    def owns(self, module: str | None) -> bool:
        """True if the module with this name belongs to the program."""
        top = _top(module)
        if top in _NEVER_PROGRAM or _is_standard(top):
            return False
        return top in self.packages or not _folder(module)


def _is(item: object, *kinds: type) -> bool:
    """Like ``isinstance``, but does not evaluate lazy objects such as Django's settings."""
    return issubclass(type(item), kinds)


def _top(module: object) -> str:
    return module.partition(".")[0] if isinstance(module, str) else ""


def _is_standard(top: str) -> bool:
    return top != "__main__" and top in sys.stdlib_module_names


def _folder(module: str | None) -> str:
    """The ``site-packages`` directory that contains a module; empty if it is not installed."""
    file = getattr(sys.modules.get(module or ""), "__dict__", {}).get("__file__") or ""
    before, found, _ = file.rpartition(_INSTALLED)
    return f"{before}{found}"


def _distribution(module: str) -> frozenset[str]:
    """The top-level packages and modules that were installed together with ``module``."""
    top = _top(module)
    folder = _folder(module)
    if not folder or top in _NEVER_PROGRAM:
        return frozenset()
    return frozenset({top}).union(*(tops for tops in _distributions(folder) if top in tops))


@functools.cache
def _distributions(folder: str) -> list[frozenset[str]]:
    """The top-level names of each distribution in a directory."""
    from importlib import metadata

    # RECORD has a line for each installed file, such as ``shop/rules.py,sha256=...,120``.
    records = (each.read_text("RECORD") or "" for each in metadata.distributions(path=[folder]))
    return [
        frozenset(
            line.partition("/")[0].partition(".")[0]
            for line in record.splitlines()
            if ".py," in line and not line.startswith(".")
        )
        for record in records
    ]


# -- older runs -----------------------------------------------------------------------------------


def functions_before_level_6(cls: type) -> Iterator[types.FunctionType]:
    """The functions whose sets are ordered in runs of levels 3 to 5. All other functions used
    the process's own order in those histories, so the result of this search must never change.
    """
    waiting: list[Any] = [cls]
    seen: set[object] = set()
    while waiting:
        item = waiting.pop()
        if _is(item, WorkflowFunction):
            item = item.function
        elif type(item).__module__ == "functools":
            item = getattr(item, "__wrapped__", None) or getattr(item, "func", None)
        if not _is(item, type, types.FunctionType) or item in seen:
            continue
        seen.add(item)
        if _is(item, type):
            waiting.extend(_members(item))
        elif _is_outside_packages(item):
            waiting.extend(_used_by(item))
            yield item


def _members(cls: type) -> Iterator[Any]:
    """Yield the attributes of a class and its bases, with descriptors replaced by functions."""
    for base in cls.__mro__:
        if base.__module__ in sys.stdlib_module_names:
            continue
        for member in vars(base).values():
            if _is(member, staticmethod, classmethod):
                yield member.__func__
            elif _is(member, property):
                yield member.fget
            elif _is_declaration(member):
                yield from (part for part in _parts_of(member) if _is(part, types.FunctionType))
            else:
                yield member


def _is_outside_packages(function: types.FunctionType) -> bool:
    top = _top(function.__module__)
    is_library = top == "flowactor" or _INSTALLED in function.__code__.co_filename
    return not is_library and not _is_standard(top)


# -- what code refers to --------------------------------------------------------------------------


def _is_declaration(value: Any) -> bool:
    """True for graphs and flows, which contain the functions that run in the workflow."""
    module: object = type(value).__module__
    return isinstance(module, str) and module.startswith("flowactor.library.")


def _parts_of(declaration: Any) -> Iterator[Any]:
    """Yield the functions and other objects that a graph or flow contains."""
    waiting = [declaration]
    seen = set()
    while waiting:
        item = waiting.pop()
        if id(item) in seen:
            continue
        seen.add(id(item))
        if _is(item, types.FunctionType):
            yield item
            waiting.extend(_enclosed_by(item))
        elif _is_declaration(item) or _is(item, tuple, list, dict):
            waiting.extend(gc.get_referents(item))
        else:
            yield item


def _used_by(function: types.FunctionType) -> Iterator[Any]:
    """The objects that a function names, and those that it wraps."""
    names = set(names_in(function.__code__))
    for name in names & function.__globals__.keys():
        value = _resolved(function.__globals__[name])
        if _is(value, types.ModuleType):
            yield from (_attribute(value, inner) for inner in names)
        else:
            yield value
    yield from _enclosed_by(function)


def _through_modules(used: Iterable[Any], names: set[str]) -> Iterator[Any]:
    """Follows paths of any length, as in ``shop.rules.recipients(order)``."""
    waiting = list(used)
    seen = set()
    while waiting:
        item = waiting.pop()
        if not _is(item, types.ModuleType):
            yield item
        elif item not in seen:
            seen.add(item)
            waiting.extend(_attribute(item, name) for name in names)


def _attribute(module: types.ModuleType, name: str) -> Any:
    """An attribute of a module, or None. It does not call the module's ``__getattr__``."""
    namespace = vars(module)
    if name not in namespace and f"{namespace.get('__name__')}.{name}" in getattr(
        sys, "lazy_modules", ()
    ):
        with suppress(Exception):  # as in ``_resolved``
            return getattr(module, name)  # after ``lazy import package.module``
    return _resolved(namespace.get(name))


def _resolved(value: Any) -> Any:
    """The value of a global. If it is a lazy import of Python 3.15, it is imported now."""
    if type(value) is getattr(types, "LazyImportType", None):
        with suppress(Exception):  # the code that uses the name gets the error
            return value.resolve()
    return value


def _enclosed_by(function: types.FunctionType) -> Iterator[Any]:
    """Yield the values of a function's closure variables."""
    for cell in function.__closure__ or ():
        try:
            yield cell.cell_contents
        except ValueError:  # not assigned yet
            continue


def names_in(code: types.CodeType) -> Iterator[str]:
    """The global names and attributes in a function and the functions inside it."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from names_in(constant)
