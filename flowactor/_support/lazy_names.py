"""Lets a package import each of its names on first use.

Importing all of flowactor takes about a second, and most processes need only a small part of it.
A package that re-exports names therefore lists its imports for type checkers only::

    if TYPE_CHECKING:
        from flowactor.raft.core import Raft
    else:
        import_on_first_use()

Anything that runs workflow code calls ``import_everything`` first.
"""

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache, cached_property
from importlib import import_module
from importlib.util import find_spec
from threading import RLock
from types import CodeType
from typing import Any, Final, NamedTuple

FIRST_USE: Final = RLock()
"""Held while a public name is imported. Two threads that enter a package through different modules
can deadlock on Python's import locks, and one of them then fails. A fork waits for this lock too,
so that the child does not inherit half of an import.
"""
_MANY_OBJECTS: Final = 10_000


def _release_in_child() -> None:
    with suppress(RuntimeError):  # uWSGI calls only the child's handlers
        FIRST_USE.release()


os.register_at_fork(
    before=FIRST_USE.acquire, after_in_parent=FIRST_USE.release, after_in_child=_release_in_child
)


@contextmanager
def _importing() -> Iterator[None]:
    """Take ``FIRST_USE``, and postpone garbage collection. Imports create many objects that stay,
    and the collector would scan them again and again.
    """
    with FIRST_USE:
        thresholds = gc.get_threshold()
        gc.set_threshold(0)
        try:
            yield
        finally:
            new_objects, _, _ = gc.get_count()
            if new_objects > _MANY_OBJECTS and not gc.get_freeze_count():
                # This moves all objects to the oldest generation without scanning them.
                gc.freeze()
                gc.unfreeze()
            if not gc.get_threshold()[0]:  # otherwise another thread has chosen new thresholds
                gc.set_threshold(*thresholds)


class Extra(NamedTuple):
    """An extra of flowactor's distribution, and the packages that it installs."""

    name: str
    packages: frozenset[str]


class _Package:
    """The names of one package."""

    def __init__(
        self, namespace: dict[str, Any], code: CodeType, extra: Extra | None, *, public: bool
    ) -> None:
        self._extra: Final = extra
        self._namespace: Final = namespace
        self._name: Final[str] = namespace["__name__"]
        self._code: Final = code
        self._public: Final = public

    @cached_property
    def sources(self) -> dict[str, str]:
        """The module that each name comes from. The import statements that were skipped are still
        in the package's bytecode, so there is no second list to keep up to date.

        Imports from other libraries do not count. Pytest adds some to every module of an installed
        plugin, and so to every module of flowactor.
        """
        import dis

        sources = {}
        module = ""
        for instruction in dis.get_instructions(self._code):
            if instruction.opname == "IMPORT_NAME":
                module = instruction.argval
            elif instruction.opname == "IMPORT_FROM":
                sources[instruction.argval] = module
        # ``module != __name__`` leaves out the package's import of ``import_on_first_use`` itself.
        root = self._name.partition(".")[0]
        return {
            name: module
            for name, module in sources.items()
            if module.partition(".")[0] == root and module != __name__
        }

    def get(self, name: str) -> object:
        """The package's ``__getattr__``. Submodules are attributes too, as in ``fa.errors``."""
        if not name.startswith("_"):
            if name in self.sources:
                if not self._public:  # the caller is being imported, and must not wait for the lock
                    return self._import(name)
                with _importing():
                    return self._import(name)
            is_package = "__path__" in self._namespace
            if is_package and name.isidentifier() and find_spec(f"{self._name}.{name}"):
                return import_module(f"{self._name}.{name}")
        raise AttributeError(f"module {self._name!r} has no attribute {name!r}")

    def _import(self, name: str) -> object:
        source = self.sources[name]
        # The package says ``from package import submodule``. ``getattr`` would recurse into
        # ``get``.
        if source == self._name:
            return import_module(f"{source}.{name}")
        try:
            module = import_module(source)
        except ModuleNotFoundError as error:
            if self._extra is None or error.name not in self._extra.packages:
                raise
            raise ModuleNotFoundError(
                f"{name} needs {error.name}: pip install 'flowactor[{self._extra.name}]'",
                name=error.name,
            ) from error
        return self._namespace.setdefault(name, getattr(module, name))

    def names(self) -> list[str]:
        """The package's ``__dir__``."""
        return sorted({*self._namespace, *self.sources})

    def import_all(self) -> None:
        for name in self.sources:
            if name not in self._namespace:
                self.get(name)


_PACKAGES: Final[list[_Package]] = []


def import_on_first_use(*, public: bool = False, extra: Extra | None = None) -> None:
    """Make the calling package import the names in its ``TYPE_CHECKING`` block when they are used.

    Args:
        public: users' code reads these names, possibly from several threads at once.
        extra: some names need this extra, so ``import_everything`` leaves the package out.
    """
    caller = sys._getframe(1)  # noqa: SLF001  # documented, and needs no import of inspect
    package = _Package(caller.f_globals, caller.f_code, extra, public=public)
    caller.f_globals.update(__getattr__=package.get, __dir__=package.names)
    if extra is None:
        _PACKAGES.append(package)


def hide_subpackage(package_name: str, name: str) -> None:
    """Keep a subpackage from replacing the package's attribute with the same name."""
    package = sys.modules[package_name]
    subpackage = f"{package_name}.{name}"
    # Only Pythons with lazy imports have ``sys.lazy_modules``, the imports that are pending.
    is_requested = subpackage in getattr(sys, "lazy_modules", ())
    # Importing a subpackage sets that attribute. Python does it only once, so get it over with.
    import_module(subpackage)
    vars(package).pop(name, None)
    if is_requested:  # by ``lazy from package import name``, which prefers a subpackage
        package.__getattr__(name)


@cache
def import_everything() -> None:
    """Import all names of all packages. This also registers every record, table and built-in
    workflow type.

    Afterwards no use of a name starts an import. In workflow code an import would be reported as
    blocking or as file access, and on a node's event loop it would delay heartbeats.
    """
    with _importing():
        for package in _PACKAGES:  # the list grows as more packages are imported
            package.import_all()
