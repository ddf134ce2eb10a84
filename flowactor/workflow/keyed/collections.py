"""``Map`` and ``Log``: collections of an actor with a row for each entry.

Heads and packed keys are a stored format.

For each message, ``CollectionRows.load`` makes a new ``Map`` from the head alone. ``self.stock["a"]
+= 1`` then reads one row into ``Map._used``. After the handler, ``store`` encodes everything in
``_used``, since values may be changed in place, and writes the rows that differ.

Packing loses the class of a key: a ``StrEnum`` member becomes a string. Iteration restores the
class from the first of these sources that applies, and otherwise yields the plain key:

1. ``_key_type``, the type that the attribute's annotation declares.
2. ``_given``, the original objects of the keys that were added since loading.
3. ``_type_of_shapes``, a type that is rebuilt from the head. An annotation inside ``__init__``
   exists only in source code, which a node may lack. So the head of such a map lists the shapes of
   its keys.

The three checks of the level are independent, and must stay: ``TYPED_MAP_KEYS`` restores the
classes of keys, ``DESCRIBED_VALUES`` adds ``_classes`` to the head, and ``NAMED_VALUES`` adds
``_shapes``.
"""

from collections.abc import Iterable, Iterator, Mapping, MutableMapping, Sequence
from functools import partial
from heapq import merge
from itertools import groupby, islice
from typing import Any, Final, Generic, TypeVar, overload

from attrs import frozen

from flowactor.codec.changes.classes import with_alias_advice
from flowactor.codec.changes.keys import changed_classes, classes_of_keys
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context import level_in_effect
from flowactor.errors import InvalidInput
from flowactor.levels import DESCRIBED_VALUES, NAMED_VALUES, TYPED_MAP_KEYS
from flowactor.limits import LEVEL
from flowactor.machine.actors.map_keys import key_mismatch, pack_key, unpack_key
from flowactor.machine.actors.state_rows import StateRows
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.keyed.key_types import KeyType, key_type_from, with_shapes_of
from flowactor.workflow.keyed.sorted_keys import SortedKeys

# ruff: noqa: SLF001  # CollectionRows stores the collections of this module

K = TypeVar("K")
T = TypeVar("T")
V = TypeVar("V")

_DELETED: Final = object()
_SHOWN_MAX: Final = 10
# A field of the head. The space keeps it apart from the class names beside it.
_SHAPES: Final = "key shapes"


class UnreadableState(InvalidInput):
    """The object of an actor cannot be constructed, or its stored state does not fit its class."""


def read_value(rows: StateRows, key: bytes, hint: Any, where: str) -> Any:
    """Decode a row. If it does not fit its type, raise ``UnreadableState`` (see ``lose``)."""
    data = rows.get(key)
    try:
        return payloads.decode_payload(data, hint, where, keeps_type=True)
    except InvalidInput as error:
        raise lose(rows, error) from None


def write_value(rows: StateRows, key: bytes, value: Any, hint: Any, where: str) -> bytes:
    """Encode the value that replaces a row. Raises like ``payloads.replacement_of``."""
    # ``kept`` has the stored fields that their classes now lack. A write must not lose them.
    if (scheduler := ACTIVE.scheduler) is None or scheduler.kept is None:
        return payloads.encode_exact(value, hint, where)
    encode = partial(payloads.encode_exact, value, hint, where)
    return payloads.replacement_of(rows.get(key), encode, hint, where, scheduler.kept)


def lose(rows: StateRows, why: object) -> UnreadableState:
    """Record that the rows cannot be used with this code, and return the error to raise.

    No data is deleted. The message is not consumed, even if its handler catches the error, and the
    actor is parked until its code is fixed.
    """
    rows.lost = UnreadableState(
        f"the stored state does not fit this code: {with_alias_advice(str(why))}"
    )
    return rows.lost


def _keeps_key_types() -> bool:
    return ACTIVE.scheduler is None or ACTIVE.scheduler.level >= TYPED_MAP_KEYS


class Map(MutableMapping[K, V], Generic[K, V]):
    """A dict that is sorted by key. When it is an attribute of an actor, each entry is stored in
    its own row, and a message reads and writes only the entries it uses. Anywhere else, it is kept
    in memory.

    Keys are ``str``, ``int``, ``bytes``, ``UUID`` or tuples of these. Subclasses such as
    ``StrEnum`` and ``NamedTuple`` work too: stored keys come back as the declared type. Values may
    be changed in place, and entries may be deleted during an iteration.

    With keys like ``(priority, number)``, a map works as a priority queue, because ``popitem()``
    takes the first entry. Python does not keep annotations that are inside ``__init__``, so if you
    ship your program without source files, annotate the map in the class body.
    """

    @overload
    def __init__(self, /) -> None: ...
    @overload
    def __init__(self, entries: Mapping[K, V] | Iterable[tuple[K, V]], /) -> None: ...
    def __init__(self, entries: Mapping[K, V] | Iterable[tuple[K, V]] = (), /) -> None:
        # None if all entries are in memory. Storing such a map replaces all stored entries.
        self._stored: CollectionRows | None = None
        # The entries that were read, set or deleted, by packed key. They override stored rows.
        self._used: dict[bytes, Any] = {}
        # These two keep repeated iterations cheap. The first has every key that exists and was not
        # merely loaded, and is built by the first iteration. The second says, for the key at which
        # an iteration has begun, up to which key it has found all stored entries deleted.
        self._in_order: SortedKeys | None = None
        self._deleted_until: dict[bytes, bytes] = {}
        self._length = 0
        self._key_type: KeyType | None = None
        self._given: dict[bytes, K] = {}  # the keys as they were added, if no type is declared
        # From the loaded head: descriptions of the classes of undeclared keys, by class name. They
        # only serve to detect a changed class. ``_about_keys`` must carry them and the shapes over
        # to the next head, because it does not read the stored keys.
        self._classes: Mapping[str, bytes] = {}
        self._shapes = ""  # the shapes in the loaded head, as JSON
        self._type_of_shapes: KeyType | None = None
        if entries:
            self.update(entries)

    def _has(self, packed: bytes) -> bool:
        if packed in self._used:
            return self._used[packed] is not _DELETED
        return self._stored is not None and self._stored.has(packed)

    def __contains__(self, key: object, /) -> bool:
        return self._has(pack_key(key))

    def __getitem__(self, key: K, /) -> V:
        packed = pack_key(key)
        if not self._has(packed):
            raise KeyError(key)
        if packed not in self._used and self._stored is not None:
            self._used[packed] = self._stored.value(packed)
        value: V = self._used[packed]
        return value

    def __setitem__(self, key: K, value: V, /) -> None:
        packed = pack_key(key)
        if not self._has(packed):
            self._length += 1
            if self._key_type is None:
                self._given[packed] = key
            if self._in_order is not None:
                self._in_order.add(packed)
        self._used[packed] = value

    def __delitem__(self, key: K, /) -> None:
        packed = pack_key(key)
        if not self._has(packed):
            raise KeyError(key)
        self._length -= 1
        self._given.pop(packed, None)
        if self._in_order is not None:
            self._in_order.discard(packed)
        if self._stored is None:
            del self._used[packed]
        else:
            self._used[packed] = _DELETED

    def __iter__(self) -> Iterator[K]:
        return self._keys(b"")

    def keys_from(self, first: object, /) -> Iterator[K]:
        """Iterate over the keys, starting at ``first``. A tuple sorts before all longer tuples that
        begin with it.
        """
        return self._keys(pack_key(first))

    def _keys(self, first: bytes) -> Iterator[K]:
        if self._in_order is None:
            self._in_order = SortedKeys(filter(self._has, self._used))
        start = self._deleted_until.get(first, first)
        if (added := self._in_order.first_from(first)) is not None:
            start = min(start, added)
        stored = () if self._stored is None else self._stored.keys(start)
        key_of = self._typed_key if _keeps_key_types() else unpack_key
        is_at_start = True
        # ``groupby`` drops the duplicate of a key that is both used and stored.
        for packed, _ in groupby(merge(self._in_order.all_from(first), stored)):
            if self._has(packed):
                is_at_start = False
                yield key_of(packed)
            elif is_at_start:
                self._deleted_until[first] = packed

    def _typed_key(self, packed: bytes) -> Any:
        if self._key_type is not None:
            return self._key_type.restore(unpack_key(packed))
        if packed in self._given:
            return self._given[packed]
        key = unpack_key(packed)
        return key if self._type_of_shapes is None else self._type_of_shapes.restore(key)

    def __len__(self) -> int:
        return self._length

    def __repr__(self) -> str:
        shown = [f"{key!r}: {value!r}" for key, value in islice(self.items(), _SHOWN_MAX)]
        if len(self) > _SHOWN_MAX:
            shown.append("...")
        return f"Map({{{', '.join(shown)}}})"

    def __reduce__(self) -> tuple[Any, ...]:
        return Map, (dict(self),)  # a copy is in memory, and shares nothing with this one

    def clear(self) -> None:
        """Remove all entries, without reading them."""
        # The key type and the shapes stay, since they stand for the attribute's annotation.
        self._stored = None
        self._used = {}
        self._in_order = None
        self._deleted_until = {}
        self._given = {}
        self._length = 0
        self._classes = {}


class Log(Sequence[T], Generic[T]):
    """An append-only list whose oldest values can be dropped. It is stored like a ``Map``."""

    @overload
    def __init__(self, /) -> None: ...
    @overload
    def __init__(self, values: Iterable[T], /) -> None: ...
    def __init__(self, values: Iterable[T] = (), /) -> None:
        self._map: Map[int, T] = Map(enumerate(values))
        self._first = 0  # the key of the oldest value; the keys in ``_map`` are consecutive

    @overload
    def __getitem__(self, index: int, /) -> T: ...
    @overload
    def __getitem__(self, index: slice, /) -> list[T]: ...
    def __getitem__(self, index: int | slice, /) -> T | list[T]:
        keys = range(self._first, self._first + len(self))
        if isinstance(index, slice):
            return [self._map[key] for key in keys[index]]
        if not -len(self) <= index < len(self):
            raise IndexError("Log index out of range")
        return self._map[keys[index]]

    def __len__(self) -> int:
        return len(self._map)

    def __repr__(self) -> str:
        shown = list(map(repr, self[:_SHOWN_MAX]))
        if len(self) > _SHOWN_MAX:
            shown.append("...")
        return f"Log([{', '.join(shown)}])"

    def __reduce__(self) -> tuple[Any, ...]:
        return Log, (list(self),)

    def append(self, value: T, /) -> None:
        """Add a value at the end."""
        self._map[self._first + len(self)] = value

    def extend(self, values: Iterable[T], /) -> None:
        """Add values at the end."""
        for value in list(values):  # they may come from this log
            self.append(value)

    def clear(self) -> None:
        """Remove all values, without reading them."""
        self._map.clear()

    def drop(self, count: int, /) -> None:
        """Remove the oldest ``count`` values, or all if there are fewer."""
        for _ in range(min(count, len(self))):
            del self._map[self._first]
            self._first += 1


def is_unused(collection: Map[Any, Any] | Log[Any]) -> bool:
    """True if no value of a stored collection was read, set or deleted."""
    entries = collection._map if isinstance(collection, Log) else collection
    return entries._stored is not None and not entries._used


@frozen
class CollectionRows:
    """The rows of the collection in one attribute. Its head is ``{"entries": n}``, and for a
    ``Log`` also has ``"first"``. If the type of the keys is not declared, the head also describes
    the enums and named tuples among them, under the names of these classes. If that type
    depends on source code, the head has the shapes of the keys (see ``key_types``).

    Attributes:
        prefix: the beginning of their keys.
        key_hint, hint: the types of the keys and of the values.
        where: the attribute, for error messages.
        key_type: what the keys are converted to, if a type is declared.
        needs_source: the head must keep the shapes. Either only ``__init__`` declares a class for
            the keys, or its source is missing, so that it is unknown whether it does.
    """

    rows: StateRows
    prefix: bytes
    key_hint: Any
    hint: Any
    where: str
    key_type: KeyType | None
    needs_source: bool

    def has(self, packed: bytes) -> bool:
        return bool(self.rows.get(self.prefix + packed))

    def value(self, packed: bytes) -> Any:
        return read_value(self.rows, self.prefix + packed, self.hint, self._describe_item(packed))

    def keys(self, first: bytes) -> Iterator[bytes]:
        return (key.removeprefix(self.prefix) for key in self.rows.keys(self.prefix, first))

    def read_all(self) -> None:
        """Check every stored key and value. Raises ``UnreadableState``."""
        for packed in self.keys(b""):
            if mismatch := self._key_mismatch(packed):
                raise lose(self.rows, f"{self._describe_item(packed)}: {mismatch}")
            self.value(packed)

    def _key_mismatch(self, packed: bytes) -> str:
        mismatch = key_mismatch(packed, self.key_hint)
        declared = self.key_type
        if mismatch or declared is None or declared.is_plain or not _keeps_key_types():
            return mismatch
        return declared.mismatch(unpack_key(packed))

    def declare_keys(self, entries: Map[Any, Any]) -> None:
        """Let a ``Map`` that is not stored yet return its keys as it will once it is stored."""
        entries._key_type = self.key_type

    def load(self, head: Mapping[str, Any]) -> Map[Any, Any] | Log[Any]:
        """The stored collection. Reads no entry."""
        entries: Map[Any, Any] = Map()
        entries._stored, entries._length = self, head["entries"]
        if "first" in head:
            log: Log[Any] = Log()
            log._map, log._first = entries, head["first"]
            return log
        entries._key_type = self.key_type
        describes_keys = len(head) > 1  # it has more than the number of entries
        if describes_keys and entries._length:
            # Only the descriptions of classes are bytes, so no other field of a head may be.
            entries._classes = {name: x for name, x in head.items() if type(x) is bytes}
            entries._shapes = shapes = head.get(_SHAPES, "")
            if shapes and self.needs_source and self.key_type is None:
                entries._type_of_shapes = key_type_from(shapes, self.where)
            if problem := changed_classes(entries._classes):
                raise lose(self.rows, f"the keys of {self.where} cannot be read: {problem}")
        return entries

    def store(
        self, collection: Map[Any, Any] | Log[Any], writes: dict[bytes, bytes]
    ) -> tuple[dict[str, Any], bool]:
        """Add the entries that have changed to ``writes``. Return the head, and whether the
        collection replaces all stored entries.
        """
        head: dict[str, Any] = {"entries": len(collection)}
        if isinstance(collection, Log):
            head["first"], collection = collection._first, collection._map
        else:
            head |= self._about_keys(collection)
        # A new or cleared collection, or one from another attribute, is written in full.
        replaces = collection._stored != self
        # Copying it reads all its entries into ``_used``.
        for packed, value in (Map(collection) if replaces else collection)._used.items():
            data = b""
            key = self.prefix + packed
            if value is not _DELETED:
                # Only a new key must fit the declared type. A stored key may be older than that
                # type.
                if (mismatch := self._key_mismatch(packed)) and not self.has(packed):
                    raise InvalidInput(f"{self._describe_item(packed)}: {mismatch}")
                data = write_value(self.rows, key, value, self.hint, self._describe_item(packed))
            if replaces or data != self.rows.get(key):
                writes[key] = data
        return head, replaces

    def _about_keys(self, entries: Map[Any, Any]) -> dict[str, Any]:
        """The part of the head that describes the keys."""
        description: dict[str, Any] = {}
        if (entries._given or entries._classes) and has_level(DESCRIBED_VALUES):
            added = classes_of_keys(entries._given.values(), level_in_effect(LEVEL))
            description = {**entries._classes, **added}
        if self.needs_source and has_level(NAMED_VALUES):
            keys: Iterable[Any] = entries._given.values()
            if self.key_type is not None:
                keys = map(self.key_type.restore, map(unpack_key, entries._used))
            if shapes := with_shapes_of(keys, entries._shapes):
                description[_SHAPES] = shapes
        return description

    def _describe_item(self, packed: bytes) -> str:
        return f"{self.where}[{unpack_key(packed)!r:.80}]"
