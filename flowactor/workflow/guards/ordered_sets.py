"""Iterates over sets in a fixed order, on behalf of the code that ``set_order`` has rewritten.

Python's order of a set differs between processes, which would break replays. So workflow code is
recompiled: ``for x in team`` becomes ``for x in ordered(team)``, ``f"{team}"`` uses
``shown(team)``, and ``team.pop()`` becomes ``pop_of(team)()``.

These helpers affect only built-in sets in workflow code. They replace a set with a stand-in, such
as a sorted iterator, which only ever goes to Python's own functions. Their parameter ``level`` is
the level from which the calling function orders its sets.

Runs below ``ONLY_SET_ORDER`` get a sorted copy in more places, as their histories expect.

The tests are in ``tests/workflow/guards/test_set_order.py``.
"""

import array
import operator
import types
import weakref
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, Self

from flowactor.levels import ONLY_SET_ORDER, SETS_IN_ORDER
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.guards.element_order import in_order, in_order_before_level_10

_ITERATING: Final = """
list tuple iter enumerate zip map filter sum min max sorted dict str repr print join extend fromkeys
chain from_iterable islice product permutations combinations accumulate starmap zip_longest cycle
pairwise groupby reduce deque
"""
CALLS: Final = frozenset(_ITERATING.split())
"""Functions that iterate over their arguments, by the last part of their name."""
FORMATTING: Final = frozenset({"str", "repr", "print"})

_SETS: Final = (set, frozenset)
_OWN_ITERATORS: Final = (set.__iter__, frozenset.__iter__)
_PYTHONS: Final = (type, types.BuiltinFunctionType, types.MethodDescriptorType)
"""The kinds of callables that may be Python's own: classes, and functions written in C."""
_MODULES: Final = frozenset({"builtins", "itertools", "_functools", "collections"})
_SEQUENCES: Final = (list, deque, bytearray, array.array)
_MAPPINGS: Final = frozenset({dict, defaultdict, OrderedDict})
_SHOWN: Final = frozenset({list, tuple, deque, *_SETS, *_MAPPINGS})
_YIELDING_TUPLES: Final = frozenset({enumerate, zip, type({}.items())})
"""Iterables whose items are never sets, so they can be unpacked as they are."""


def _level() -> int:
    """The level of the calling run. It is 0 outside workflow code, where no set is ordered."""
    scheduler = ACTIVE.scheduler
    return 0 if scheduler is None else scheduler.level


def _is_standard(function: Any) -> bool:
    """True for one of Python's own iterating functions, and not just something with its name."""
    if not issubclass(type(function), _PYTHONS) or function.__name__ not in CALLS:
        return False
    if (module := getattr(function, "__module__", None)) is not None:
        return module in _MODULES
    owner = function.__self__ if hasattr(function, "__self__") else function.__objclass__
    cls = owner if isinstance(owner, type) else type(owner)
    return cls.__module__ in _MODULES or issubclass(cls, (str, bytes, dict, *_SEQUENCES))


# -- iterating ------------------------------------------------------------------------------------


class _SetIterator:
    """Like the iterator of a set, in a fixed order."""

    __slots__ = ("_rest", "_set", "_size")

    def __init__(self, value: Any) -> None:
        self._set = value
        self._size = len(value)
        self._rest = iter(in_order(list(value)))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        if len(self._set) != self._size:
            raise RuntimeError("Set changed size during iteration")
        for element in self._rest:
            return element
        self._set, self._size = (), 0  # the set may change from now on
        raise StopIteration


def ordered(value: Any, caller: Any = list, level: int = SETS_IN_ORDER) -> Any:
    """Return the object to iterate over.

    ``caller`` is the function that receives it. ``list`` also stands for syntax such as ``for``,
    which certainly iterates. ``level`` belongs to the rewritten function: runs that started below
    it keep Python's order there.
    """
    if not issubclass(type(value), _SETS) or (run_level := _level()) < level:
        return value
    if run_level < ONLY_SET_ORDER:
        return _sorted_copy(value) if isinstance(caller, _PYTHONS) else value
    if type(value).__iter__ not in _OWN_ITERATORS or not _is_standard(caller):
        return value
    return shown(value) if caller.__name__ in FORMATTING else _SetIterator(value)


def method(
    function: Any, iterated: tuple[int, ...], is_path: bool, level: int = SETS_IN_ORDER
) -> Any:
    """The function to call for ``names.extend(team)``, given ``names.extend``.

    Args:
        function: what the code calls.
        iterated: the positions of the arguments that it may iterate over. Those after a starred
            argument count from the end.
        is_path: the code names it without a call or a subscript. Older runs checked only these.
        level: runs that started below this level keep Python's order.
    """
    if (run_level := _level()) < level:
        return function
    if run_level >= ONLY_SET_ORDER:
        return partial(_call, function, iterated, function) if _is_standard(function) else function
    caller = function if is_path else list
    return partial(_call, function, iterated, caller) if isinstance(caller, _PYTHONS) else function


def _call(
    function: Any, iterated: tuple[int, ...], caller: Any, /, *args: Any, **named: Any
) -> Any:
    """Call ``function``, and order the sets at the positions in ``iterated`` (see ``method``)."""
    given = list(args)
    for position in iterated:
        given[position] = ordered(given[position], caller)
    return function(*given, **named)


def added(value: Any, target: Any, level: int = SETS_IN_ORDER) -> Any:
    """The right side of ``target += value``."""
    if not issubclass(type(value), _SETS):
        return value
    iterates = getattr(type(target), "__iadd__", None) in (list.__iadd__, deque.__iadd__)
    return ordered(value, list, level) if iterates or _level() < ONLY_SET_ORDER else value


Pattern = tuple["Pattern | None", ...]
"""The nested targets of an assignment, such as ``((), None)`` for ``(a, b), c``."""


def unpacked(value: Any, pattern: Pattern) -> Any:
    """The object to unpack into targets, of which some are unpacked further."""
    if _level() < ONLY_SET_ORDER:
        return value
    value = ordered(value)
    if not pattern or type(value) not in (tuple, list, _SetIterator):
        return value
    items = list(value)
    for position, inner in enumerate(pattern[: len(items)]):
        if inner is not None:
            items[position] = unpacked(items[position], inner)
    return items


def each_unpacked(items: Any, pattern: Pattern) -> Any:
    """The object to iterate over in ``for a, b in items``."""
    if (not pattern and type(items) in _YIELDING_TUPLES) or _level() < ONLY_SET_ORDER:
        return items
    return map(partial(unpacked, pattern=pattern) if pattern else ordered, items)


# -- formatting -----------------------------------------------------------------------------------


class _SetText:
    """Is formatted like a set whose elements are in a fixed order."""

    __slots__ = ("_set",)

    def __init__(self, value: Any) -> None:
        self._set = value

    def __repr__(self) -> str:
        text = ", ".join(repr(shown(each)) for each in in_order(list(self._set)))
        return (
            f"{{{text}}}" if type(self._set) is set else f"{type(self._set).__name__}({{{text}}})"
        )


def shown(value: Any, caller: Any = str, level: int = SETS_IN_ORDER) -> Any:
    """The object to format. ``caller`` is the function that receives it."""
    if type(value) not in _SHOWN and not issubclass(type(value), _SETS):
        return value
    if _level() < ONLY_SET_ORDER:
        return ordered(value, caller, level)
    if caller is str or caller is repr or caller is print:
        with suppress(RecursionError):  # it contains itself
            return _with_texts(value)
    return value


def interpolated(value: Any) -> Any:
    """The right side of ``"..." % value``."""
    return shown(value, str, ONLY_SET_ORDER)


def _with_texts(value: Any) -> Any:
    """Replace the sets in built-in collections. Only collections that have sets are copied."""
    kind: Any = type(value)
    if issubclass(kind, _SETS):
        base = set if issubclass(kind, set) else frozenset
        methods = ("__iter__", "__repr__", "__str__", "__format__")
        is_plain = all(getattr(kind, name) is getattr(base, name) for name in methods)
        return _SetText(value) if is_plain and value else value
    if kind not in _SHOWN:
        return value
    before = list(value.items() if kind in _MAPPINGS else value)
    after = list(map(_with_texts, before))
    if all(map(operator.is_, before, after)):
        return value
    if kind is defaultdict:
        return defaultdict(value.default_factory, after)
    return deque(after, value.maxlen) if kind is deque else kind(after)


# -- pop ------------------------------------------------------------------------------------------


def pop_of(value: Any, level: int = SETS_IN_ORDER) -> Callable[..., Any]:
    """The method ``pop`` of ``value``. For a set, it removes the elements in a fixed order."""
    pop: Callable[..., Any] = value.pop
    if not issubclass(type(value), set) or (run_level := _level()) < level or not value:
        return pop
    if run_level < ONLY_SET_ORDER:
        return partial(_pop_first, value)
    return partial(_pop_next, value) if type(value).pop is set.pop else pop


def _pop_next(value: set[Any]) -> Any:
    """Remove and return the next element of a set, in a fixed order.

    The set is sorted once, and these elements are popped before any that are added meanwhile.
    Nothing reports additions, so finding the smallest element would mean searching the whole set
    every time.
    """
    scheduler = ACTIVE.scheduler
    key = id(value)
    assert scheduler is not None, "only workflow code gets this function"
    if scheduler.popping is None:
        scheduler.popping = {}
    popping = scheduler.popping
    if key not in popping:
        # The list has the next elements, last first. The entry is removed when the set is freed.
        popping[key] = (weakref.ref(value, lambda _: popping.pop(key, None)), [])
    _, waiting = popping[key]
    # Skip the elements that the code has removed since the set was sorted.
    while waiting and not set.__contains__(value, waiting[-1]):
        waiting.pop()
    if waiting:
        element = _stored_element(value, waiting.pop())
    else:
        waiting += reversed(in_order(list(set.__iter__(value))))
        element = waiting.pop()
    set.remove(value, element)
    return element


class _Probe:
    """Finds the element of a set that equals an object, by taking part in the comparison."""

    def __init__(self, wanted: Any) -> None:
        self._wanted = wanted
        self.found: list[Any] = []

    def __hash__(self) -> int:
        return hash(self._wanted)

    def __eq__(self, other: object) -> bool:
        if other is self._wanted or other == self._wanted:
            self.found.append(other)
        return bool(self.found)


def _stored_element(value: set[Any], candidate: Any) -> Any:
    """Return the set's own object that equals ``candidate``. The code may have replaced the
    candidate with an equal object, such as 1 with 1.0.
    """
    probe = _Probe(candidate)
    with suppress(Exception):  # a user's ``__eq__`` may expect its own class
        set.__contains__(value, probe)
    if probe.found:
        return probe.found[0]
    # The element's ``__eq__`` did not defer to the probe, so search the whole set.
    if id(candidate) in map(id, set.__iter__(value)):
        return candidate
    return next(each for each in set.__iter__(value) if each in {candidate})  # noqa: FURB171


# -- older runs -----------------------------------------------------------------------------------


class _Ordered(set[Any]):
    """A copy of a set that is iterated in a fixed order."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(in_order_before_level_10(set().union(self)))  # code may have changed it

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"


class _OrderedFrozen(frozenset[Any]):
    """A copy of a frozenset that is iterated in a fixed order."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(in_order_before_level_10(frozenset().union(self)))

    def __repr__(self) -> str:
        return f"frozenset({{{', '.join(map(repr, self))}}})" if self else "frozenset()"


def _sorted_copy(value: Any) -> Any:
    return _Ordered(value) if isinstance(value, set) else _OrderedFrozen(value)


def _pop_first(value: set[Any]) -> Any:
    first = in_order_before_level_10(value)[0]
    value.remove(first)
    return first
