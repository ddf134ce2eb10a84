"""Keeps queries and validators from changing the objects of a workflow.

Their code only ever gets real copies, so it behaves as in plain Python. To keep the usual reads
cheap, an expression such as ``len(self.orders)`` or ``self.by_id[key].total`` is evaluated on the
run's own objects, and only its result is copied (``next_uses``).

The program's ``constants`` are not copied, because code compares them by identity. If a query
changes one through an attribute, the change is undone and reported.

For example, when a query evaluates ``self.by_id[key].lines``:

1. ``self`` is an empty instance of a subclass that intercepts reads (``_view_class``).
2. ``_Copies.for_reader`` sees that a subscript comes next, and returns a ``_Lookup`` for the dict.
3. The ``_Lookup`` finds the real item, and returns a placeholder with a copy of only its ``lines``.
4. After the query, that copy is compared with its original to detect a change.

A replay does not repeat queries or validators, so any change that reached the run would make it
diverge. ``tests/workflow/engine/test_read_only.py`` tests this protection.
"""

import copy
import inspect
import sys
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from types import FrameType, MemberDescriptorType, SimpleNamespace
from typing import Any, Final

from flowactor.codec.old_wording import worded
from flowactor.codec.payloads.kinds import set_attributes
from flowactor.errors import ReadOnlyViolation
from flowactor.workflow.engine.constants import ConstantFinder
from flowactor.workflow.engine.next_uses import CONTAINS, GET, ITEM, SIZE, next_uses

_MAPPINGS: Final = frozenset({dict, defaultdict, OrderedDict, Counter})
_COLLECTIONS: Final = _MAPPINGS | {list, tuple, deque, set, frozenset}
_MUTABLE: Final = _COLLECTIONS - {tuple, frozenset}
_ATOMS: Final = frozenset({str, int, float, bool, bytes, type(None)})
_COPIES: Final[dict[int, "_Copies"]] = {}
"""The copies of each live view, by its id. The view itself has only the user's attributes."""


@contextmanager
def read_only_view(instance: Any, caller: str) -> Iterator[Any]:
    """A read-only view of the workflow object. An attribute is copied when it is first read, and
    setting one raises an error. Changes made in place are detected afterwards. The run never sees
    any of them.

    Raises:
        ReadOnlyViolation: on leaving the block, if an attribute was changed in place.
    """
    view: Any = object.__new__(_view_class(instance.__class__, _kind_of(caller)))
    copies = _COPIES[id(view)] = _Copies(instance, view)
    weakref.finalize(view, _COPIES.pop, id(view))
    try:
        yield view
        changed = [name for name, copied, value in copies.comparable if not _equal(copied, value)]
    finally:
        restored = [each.name for each in copies.shared.values() if each.restore()]
        copies.forget()
    if names := changed + restored:
        raise ReadOnlyViolation(
            f"{caller} changed {names[0]!r}; {_kind_of(caller)} {worded('must be read-only')}"
        )


class _Shared:
    """A constant inside the attribute ``name``, with the content that it had when it was read."""

    def __init__(self, name: str, value: Any) -> None:
        self.name: Final = name
        self._value: Final = value
        is_collection = type(value) in _MUTABLE
        self._before: Final = value.copy() if is_collection else _public_fields(value)

    @property
    def parts(self) -> Iterable[Any]:
        if type(self._value) is tuple:
            return self._value
        return self._before.values() if isinstance(self._before, dict) else self._before

    def restore(self) -> bool:
        """Undo a change. Returns False if there was none."""
        value = self._value
        before = self._before
        if type(value) not in _MUTABLE:
            # New attributes stay, because they may be caches. ``self`` stands for a deleted value.
            now = _public_fields(value)
            changed = {name: x for name, x in before.items() if now.get(name, self) is not x}
            set_attributes(value, changed)
            return bool(changed)
        if _equal(value, before):
            return False
        value.clear()
        refill = value.extend if type(value) in (list, deque) else value.update
        refill(before)
        return True


def _public_fields(value: Any) -> dict[str, Any]:
    with suppress(Exception):  # users' code
        if not callable(value):  # classes and functions were never copied
            return {name: x for name, x in fields_of(value).items() if not name.startswith("_")}
    return {}


class _Copies:
    """Copies attributes into one view on demand.

    Attributes:
        shared: the constants that were handed out without copying, by ``id``.
        comparable: the attribute name, the copy and the original of each value to check afterwards.
    """

    def __init__(self, instance: Any, view: Any) -> None:
        self._instance: Final = instance
        # The run's real attributes that have not been copied into the view yet.
        self._unread: Final = fields_of(instance)
        # The memo of ``deepcopy``: each copy by the id of its original. A constant maps to itself.
        self._memo: Final[dict[int, Any]] = {id(instance): view}
        self._constants: Final = ConstantFinder(type(instance))
        self.shared: Final[dict[int, _Shared]] = {}
        self._given: Final[set[int]] = set()  # the parts that were copied and compared already
        self.comparable: Final[list[tuple[str, Any, Any]]] = []

    def provide(self, view: Any, name: str) -> None:
        """Copy an attribute into the view on its first read. ``vars`` and pickling need all."""
        if name in self._unread:
            object.__setattr__(view, name, self._copied(name, self._unread.pop(name)))
        elif name in {"__dict__", "__getstate__", "__reduce_ex__"}:
            for each in list(self._unread):
                self.provide(view, each)

    def for_reader(self, name: str, reader: FrameType) -> tuple[Any, ...]:
        """Return a value that supports only the next operations of the frame ``reader``.

        The value is wrapped in a tuple. An empty tuple means that the attribute must be copied.
        """
        # None is an atom, so this also skips a name that is unknown or has already been copied.
        if type(value := self._unread.get(name)) not in _ATOMS:
            uses = next_uses(reader, name)
            if uses and _has_plain_attribute(self._instance, name):
                return (self.part(name, value, uses),)
        return ()

    def part(self, name: str, value: Any, uses: tuple[str, ...]) -> Any:
        """The object that the reader gets for a part of an attribute, given its next uses."""
        # Once a value has been copied, all further reads must see that copy.
        use = uses[0] if uses and id(value) not in self._memo else ""
        kind = type(value)
        if use == SIZE and kind in _COLLECTIONS:
            return value
        is_lookup = use in (ITEM, CONTAINS) and kind in _COLLECTIONS
        is_get = use == GET and kind in _MAPPINGS
        if is_lookup or is_get:
            return _Lookup(value, partial(self.part, name), uses[1:])
        is_attribute = use.isidentifier() and use != CONTAINS  # "in" looks like a name too
        if is_attribute and _has_plain_attribute(value, use):
            return SimpleNamespace(**{use: self.part(name, getattr(value, use), uses[1:])})
        return self._copied(name, value)

    def _copied(self, name: str, value: Any) -> Any:
        """A copy of an attribute, or of a part of it."""
        if type(value) in _ATOMS:
            return value
        memo = self._memo
        if id(value) in self._given:
            return memo.get(id(value), value)
        constants, outermost = self._constants.inside(value)
        memo.update(constants)
        self._guard(name, outermost, constants)
        memo_size = len(memo)
        try:
            # A shallow copy is much faster, and ``deepcopy`` then finds it in the memo.
            if id(value) not in memo and _is_flat(value):
                memo[id(value)] = value.copy()
            copied = copy.deepcopy(value, memo)
        except Exception:  # noqa: BLE001  # scopes, nurseries and the like are shared
            while len(memo) > memo_size:
                memo.popitem()  # another attribute must not get a half-built copy
            return value
        self._given.add(id(value))
        # A later comparison can reveal a change only if the fresh copy equals its original.
        if copied is not value and _equal(copied, value):
            self.comparable.append((name, copied, value))
        return copied

    def _guard(self, name: str, waiting: list[Any], constants: dict[int, Any]) -> None:
        """Remember the content of the constants in ``waiting``, and of their public parts.

        This empties ``waiting``. ``constants`` has all constants of the attribute, by ``id``.
        """
        while waiting:
            value = waiting.pop()
            if id(value) in constants and id(value) not in self.shared:
                shared = self.shared[id(value)] = _Shared(name, value)
                waiting += shared.parts

    def forget(self) -> None:
        """Drop the copies, because a copy that refers to the view would keep it alive forever."""
        self._memo.clear()
        self._given.clear()
        self.shared.clear()
        self.comparable.clear()


class _Lookup:
    """Performs one lookup in ``real``, a collection of the run.

    ``uses`` says how the item is used next. ``part(value, uses)`` is ``_Copies.part`` for the
    attribute that is being read, so ``part(value, ())`` returns a full copy.
    """

    def __init__(self, real: Any, part: Any, uses: tuple[str, ...]) -> None:
        self._real = real
        self._part = part
        self._uses = uses

    def _for_key(self, key: Any) -> Any:
        """Return the collection in which to look up the key: the real one, or else a copy.

        The query's key may itself be a copy. If it compares by identity, only a copy of the
        collection can contain it.
        """
        with suppress(Exception):  # users' code
            if type(key) in _ATOMS or [key] == [copy.deepcopy(key)]:
                return self._real
        return self._part(self._real, ())

    def __contains__(self, key: Any) -> bool:
        return key in self._for_key(key)

    def __getitem__(self, key: Any) -> Any:
        source = self._for_key(key)
        if type(source) is defaultdict and key not in source:  # it would add the key
            source = self._part(self._real, ())
        if source is not self._real:
            return source[key]
        if type(key) is slice and type(source) not in _MAPPINGS:
            return type(source)(self._part(each, ()) for each in source[key])
        return self._part(source[key], self._uses)

    def get(self, *args: Any, **options: Any) -> Any:
        source = self._for_key(args[0] if args else None)
        found = source.get(*args, **options)
        return self._part(found, ()) if source is self._real and args[0] in source else found


def _has_plain_attribute(value: Any, name: str) -> bool:
    """True if reading this attribute runs no code."""
    cls: Any = type(value)
    if cls.__getattribute__ is not object.__getattribute__ and cls is not SimpleNamespace:
        return False
    declared = inspect.getattr_static(cls, name, None)
    if type(declared) is MemberDescriptorType:
        return hasattr(value, name)
    return not hasattr(type(declared), "__get__") and name in getattr(value, "__dict__", ())


def fields_of(instance: Any) -> dict[str, Any]:
    """The attributes of an object, by name."""
    slots = [name for cls in type(instance).__mro__ for name in getattr(cls, "__slots__", ())]
    values = {
        name: getattr(instance, name)
        for name in slots
        if hasattr(instance, name) and name[:2] != "__"
    }
    return values | dict(getattr(instance, "__dict__", {}))


def _kind_of(caller: str) -> str:
    return "a query" if caller.startswith("query") else "a validator"


def _is_flat(value: Any) -> bool:
    """True for a dict or list of immutable scalars, for which a shallow copy is enough."""
    if type(value) is dict:
        return _ATOMS.issuperset(map(type, value)) and _ATOMS.issuperset(map(type, value.values()))
    return type(value) is list and _ATOMS.issuperset(map(type, value))


def _equal(left: Any, right: Any) -> bool:
    try:
        return bool(left == right)
    except Exception:  # noqa: BLE001  # a user's __eq__ failed; such values are not checked
        return False


@cache
def _view_class(cls: type, kind: str) -> type:
    """Return a subclass that copies attributes when they are read, and refuses to set them."""

    def refuse(_self: Any, name: str, _value: Any = None) -> None:
        raise ReadOnlyViolation(f"{kind} set {name!r}; it {worded('must be read-only')}")

    def read(view: Any, name: str) -> Any:
        if copies := _COPIES.get(id(view)):
            # Frame 1 must be the code that reads the attribute, so do not move this into a helper.
            if found := copies.for_reader(name, sys._getframe(1)):  # noqa: SLF001
                return found[0]
            copies.provide(view, name)
        return inherited(view, name)

    inherited: Callable[..., Any] = cls.__getattribute__
    namespace = {"__setattr__": refuse, "__delattr__": refuse, "__getattribute__": read}
    return type(cls.__name__, (cls,), namespace)
