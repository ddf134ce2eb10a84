"""Iterates over sets in a fixed order, on behalf of the code that ``set_order`` has rewritten.

These functions replace a built-in set with a stand-in, such as a sorted iterator, which only ever
goes to Python's own functions. Rewritten code calls them through ``set_helpers``, which describes
their arguments.

The tests are in ``tests/workflow/guards/test_set_order.py``.
"""

import array
import operator
import types
import weakref
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Self

from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.guards.element_order import in_order

_ITERATING: Final = """
list tuple iter enumerate zip map filter sum min max sorted dict str repr print join extend fromkeys
chain from_iterable islice product permutations combinations accumulate starmap zip_longest cycle
pairwise groupby reduce deque
"""
CALLS: Final = frozenset(_ITERATING.split())
"""Functions that iterate over their arguments, by the last part of their name."""
FORMATTING: Final = frozenset({"str", "repr", "print"})

SETS: Final = (set, frozenset)
_OWN_ITERATORS: Final = (set.__iter__, frozenset.__iter__)
PYTHONS: Final = (type, types.BuiltinFunctionType, types.MethodDescriptorType)
"""The kinds of callables that may be Python's own: classes, and functions written in C."""
_MODULES: Final = frozenset({"builtins", "itertools", "_functools", "collections"})
_SEQUENCES: Final = (list, deque, bytearray, array.array)
_MAPPINGS: Final = frozenset({dict, defaultdict, OrderedDict})
SHOWN: Final = frozenset({list, tuple, deque, *SETS, *_MAPPINGS})
_YIELDING_TUPLES: Final = frozenset({enumerate, zip, type({}.items())})
"""Iterables whose items are never sets, so they can be unpacked as they are."""


def _is_standard(function: Any) -> bool:
    """True for one of Python's own iterating functions, and not just something with its name."""
    if not issubclass(type(function), PYTHONS) or function.__name__ not in CALLS:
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


def ordered(value: Any, caller: Any = list) -> Any:
    """The object that ``caller`` iterates over in place of ``value``."""
    kind: Any = type(value)
    if not issubclass(kind, SETS) or kind.__iter__ not in _OWN_ITERATORS:
        return value
    if not _is_standard(caller):
        return value
    return shown(value, str) if caller.__name__ in FORMATTING else _SetIterator(value)


def method(function: Any, iterated: tuple[int, ...], is_path: bool) -> Any:  # noqa: ARG001
    """``function``, with the sets at the positions in ``iterated`` ordered if it is Python's."""
    if not _is_standard(function):
        return function
    return partial(call_with_order, function, iterated, partial(ordered, caller=function))


def call_with_order(
    function: Any,
    iterated: tuple[int, ...],
    order: Callable[[Any], Any],
    /,
    *args: Any,
    **named: Any,
) -> Any:
    """Call ``function`` after applying ``order`` to the arguments at the given positions."""
    given = list(args)
    for position in iterated:
        given[position] = order(given[position])
    return function(*given, **named)


def added(value: Any, target: Any) -> Any:
    """The right side of ``target += value``."""
    iterates = getattr(type(target), "__iadd__", None) in (list.__iadd__, deque.__iadd__)
    return ordered(value) if iterates else value


Pattern = tuple["Pattern | None", ...]
"""The nested targets of an assignment, such as ``((), None)`` for ``(a, b), c``."""


def unpacked(value: Any, pattern: Pattern) -> Any:
    """The object to unpack into targets, of which some are unpacked further."""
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
    if not pattern and type(items) in _YIELDING_TUPLES:
        return items
    return map(partial(unpacked, pattern=pattern) if pattern else ordered, items)


# -- formatting -----------------------------------------------------------------------------------


class _SetText:
    """Is formatted like a set whose elements are in a fixed order."""

    __slots__ = ("_set",)

    def __init__(self, value: Any) -> None:
        self._set = value

    def __repr__(self) -> str:
        text = ", ".join(repr(shown(each, repr)) for each in in_order(list(self._set)))
        return (
            f"{{{text}}}" if type(self._set) is set else f"{type(self._set).__name__}({{{text}}})"
        )


def shown(value: Any, caller: Any) -> Any:
    """The object that ``caller`` formats in place of ``value``."""
    if caller is str or caller is repr or caller is print:
        with suppress(RecursionError):  # it contains itself
            return _with_texts(value)
    return value


def _with_texts(value: Any) -> Any:
    """Replace the sets in built-in collections. Only collections that have sets are copied."""
    kind: Any = type(value)
    if issubclass(kind, SETS):
        base = set if issubclass(kind, set) else frozenset
        methods = ("__iter__", "__repr__", "__str__", "__format__")
        is_plain = all(getattr(kind, name) is getattr(base, name) for name in methods)
        return _SetText(value) if is_plain and value else value
    if kind not in SHOWN:
        return value
    before = list(value.items() if kind in _MAPPINGS else value)
    after = list(map(_with_texts, before))
    if all(map(operator.is_, before, after)):
        return value
    if kind is defaultdict:
        return defaultdict(value.default_factory, after)
    return deque(after, value.maxlen) if kind is deque else kind(after)


# -- pop ------------------------------------------------------------------------------------------


def pop_of(value: set[Any]) -> Callable[..., Any]:
    """The method ``pop`` of a set that is not empty."""
    return partial(_pop_next, value) if type(value).pop is set.pop else value.pop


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
