"""Finds the program's constants among the attributes of a run, so that queries do not copy them.

Queries and validators work on copies of the run's attributes (see ``read_only``). If they also
copied a module-level object such as ``FROZEN = State()``, a comparison with ``is`` would be false
in a query although it is true in the workflow.

Code can tell a copy from its original only if it reaches the original in another way, as in
``self.state is FROZEN``. A constant is therefore any object that the code of the workflow, or of a
value in its attributes, can reach by name: directly, or through collections and the program's own
objects.
"""

import enum
import functools
import gc
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import MappingProxyType, SimpleNamespace
from typing import Any, Final

from flowactor.workflow.guards.program_code import Program, names_in

_ATOMS: Final = frozenset({str, int, float, bool, bytes, type(None)})
_KEPT: Final = (type, enum.Enum)
"""``deepcopy`` never copies instances of these types, so they need no protection."""
_GROWING: Final = (dict, list, set, deque)
_CACHE: Final = type(functools.cache(len))
# The types whose contents are searched although they are not the program's own. ``_CACHE`` is the
# type of a cached function, whose results may be singletons.
_HOLDERS: Final = (*_GROWING, tuple, frozenset, MappingProxyType, SimpleNamespace, _CACHE)


class _Constants:
    """The objects that the code of one class can reach by name.

    Attributes:
        by_id: these objects.
        is_own: says whether a class belongs to the same program.
    """

    def __init__(self, cls: type, workflow: type) -> None:
        program = Program(cls, workflow.__mro__)
        self.is_own: Final[Callable[[type], bool]] = functools.cache(
            lambda kind: kind is not workflow and program.owns(kind.__module__)
        )
        defaults = [(each.__defaults__, each.__kwdefaults__) for each in program.functions]
        self.by_id: Final = _reachable([*program.objects, *defaults], self.is_own)
        # The search is cached. Remember enough for ``is_outdated`` to notice new constants.
        self._growing: Final = [x for x in self.by_id.values() if type(x) in _GROWING]
        self._sizes: Final = list(map(len, self._growing))
        self._unset: Final = list(self._unset_names(program))

    def _unset_names(self, program: Program) -> Iterator[tuple[Mapping[str, Any], str]]:
        """Yield the namespace and the name of each global or class attribute that is None.

        The program may assign a singleton to such a name later.
        """
        for function in program.functions:
            names = set(names_in(function.__code__))
            space = function.__globals__
            yield from ((space, name) for name in names if space.get(name, ...) is None)
        for cls in program.objects:
            if issubclass(type(cls), type) and self.is_own(cls):
                yield from ((vars(cls), name) for name, x in list(vars(cls).items()) if x is None)

    @property
    def is_outdated(self) -> bool:
        """True if a registry has grown, or a singleton has been created since the search."""
        return list(map(len, self._growing)) != self._sizes or any(
            space.get(name) is not None for space, name in self._unset
        )


# The shared cache, by (class whose code was searched, workflow class).
_FOUND: Final[dict[tuple[type, type], _Constants]] = {}


class ConstantFinder:
    """Finds the constants for one query or validator of a workflow class."""

    def __init__(self, workflow: type) -> None:
        self._workflow: Final = workflow
        self._by_class: Final[dict[type, _Constants]] = {}

    def _of(self, cls: type) -> _Constants:
        """Return the constants of a class. The shared cache is validated once for each query."""
        if cls not in self._by_class:
            found = _FOUND.get((cls, self._workflow))
            if found is None or found.is_outdated:
                found = _FOUND[cls, self._workflow] = _Constants(cls, self._workflow)
            self._by_class[cls] = found
        return self._by_class[cls]

    def inside(self, value: Any) -> tuple[dict[int, Any], list[Any]]:
        """Find the constants that a value is or contains. A bare ``object()`` always counts.

        Returns:
            All of these constants by ``id``, and a list of the outermost ones: the value itself,
            or constants that are held directly by a part that is not a constant.
        """
        is_own = self._of(self._workflow).is_own
        parts = _reachable([value], is_own)
        # The methods of the parts can name further constants. This adds them to ``_by_class``.
        for cls in filter(is_own, set(map(type, parts.values()))):
            self._of(cls)
        ids = {key for key, part in parts.items() if type(part) is object}
        for named in self._by_class.values():
            ids.update(parts.keys() & named.by_id.keys())
        constants = {key: parts[key] for key in ids if not issubclass(type(parts[key]), _KEPT)}
        if not constants:
            return {}, []
        ordinary_parts = [part for key, part in parts.items() if key not in ids]
        candidates = (value, *gc.get_referents(*ordinary_parts))
        return constants, [each for each in candidates if id(each) in constants]


def _reachable(roots: Iterable[Any], is_own: Callable[[type], bool]) -> dict[int, Any]:
    """The roots and their parts, by id. It does not look into the objects of libraries, because a
    client or a logger leads to the node and all its runs. It runs no code of users.
    """
    reached: dict[int, Any] = {}
    # A breadth-first search: the contents of one round's objects are the next round's roots.
    while new := {id(x): x for x in roots if type(x) not in _ATOMS and id(x) not in reached}:
        reached |= new
        searched_types = {
            kind
            for kind in set(map(type, new.values()))
            if issubclass(kind, _HOLDERS) or (is_own(kind) and not issubclass(kind, type))
        }
        roots = gc.get_referents(*[each for each in new.values() if type(each) in searched_types])
    return reached
