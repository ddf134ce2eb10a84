"""Copies a value, and tells whether it has changed, at a fraction of the cost of the codec.

``recent_values`` hands a reader a copy instead of decoding a payload. That is correct only if the
value has exactly the types that decoding would produce. So callers use a copy only if the value
came from the decoder, or if the generated writers have accepted it.

``snapshot_of`` picks the fastest of three methods:

- ``_Rows`` for a list of flat dicts, which needs one ``dict.copy`` per row.
- ``_Marshaled`` for a plain tree.
- ``_Copied`` for the rest, including models and dataclasses. It copies each mutable part, and
  shares the immutable *leaves*, such as strings and dates, with the original.

A snapshot can also *watch* a value, which means detecting later modifications. It is always the
run's own object that is watched. If a run passes an argument to a step, that is the original. If a
run receives a result, it is the copy, and the snapshot is taken ``for_reader``.

**A change must preserve** two rules (``tests/codec/shortcuts/test_recent_values.py``). A copy
shares no mutable part with the original or with another reader's copy. And each copier adds every
mutable part to ``_Parts``: a missed modification would make a run send outdated bytes, whereas a
false alarm only costs time.
"""

import enum
import marshal
from collections.abc import Callable
from itertools import chain
from operator import attrgetter, is_
from typing import Any, Final, Protocol

from flowactor.codec.payloads.fields import layout_of
from flowactor.codec.payloads.guard import constructor_code
from flowactor.codec.payloads.models import uses_enum_values
from flowactor.codec.payloads.types import TEXTS
from flowactor.codec.payloads.value_classes import announce
from flowactor.codec.shortcuts.common import (
    ATOMS,
    Functions,
    HintShape,
    Unusual,
    model_hints,
    referents,
    shape_of,
    slot_of,
    tree_parts,
)

_LEAVES: Final = frozenset({*ATOMS, *TEXTS})
_LONG: Final = 16
"""From this length on, it pays to check all items of a list at once."""


Test = Callable[[], bool]


class ValueSnapshot(Protocol):
    """The state of a value at one moment, from which a reader can get a private copy."""

    is_reusable: bool
    """``value`` may be called more than once."""

    def value(self) -> Any:
        """Return a value that nobody else has."""

    def peek(self) -> Any:
        """Return the equivalent of ``value``, which the caller must only read."""

    def watch(self, items: list[Any], /) -> Test | None:
        """Return a function that tells whether ``items`` are still unchanged.

        ``items`` are the items of a list, or ``[value]`` for any other value. They belong to the
        original, or to the result of ``value()`` if the snapshot was taken ``for_reader``.
        """


def snapshot_of(value: Any, tree: list[Any] | None, *, for_reader: bool) -> ValueSnapshot | None:
    """Take a snapshot, or return None if a copy might differ from the decoded value.

    Args:
        value: the value to copy.
        tree: the result of ``tree_parts(value)``, if the caller already has it.
        for_reader: the copy will be watched instead of the original.
    """
    if type(value) is list and (rows := _flat_rows([*value])):
        return _Rows(rows)
    if for_reader and tree is None:
        tree = tree_parts(value)
    # marshal keeps shared parts shared, and cannot tell bytes from other buffers.
    if tree:
        has_shared_parts = len({*map(id, tree)}) < len(tree)
        if not has_shared_parts and bytes not in map(type, tree):
            return _Marshaled(value)
    try:
        return _Copied(value, _Parts(of_copy=for_reader))
    except (Unusual, RecursionError):  # a validator may have made a cycle
        return None


class _Marshaled:
    """A plain tree, kept as ``marshal`` bytes. The copy that ``peek`` loads is saved for the next
    call of ``value``.
    """

    is_reusable = True

    def __init__(self, value: Any) -> None:
        self._data: Final = marshal.dumps(value)
        self._next: Final[list[Any]] = []

    def value(self) -> Any:
        if self._next:
            return self._next.pop()
        return marshal.loads(self._data)  # noqa: S302  # our own bytes

    def peek(self) -> Any:
        self._next.append(value := self.value())
        return value

    def watch(self, items: list[Any]) -> Test:
        def is_unchanged() -> bool:
            try:
                return marshal.dumps(items) == before
            except ValueError:
                return False

        before = marshal.dumps(items)
        return is_unchanged


class _Rows:
    """A list of flat dicts, such as the result of a query."""

    is_reusable = True

    def __init__(self, rows: list[dict[Any, Any]]) -> None:
        self._rows: Final = rows

    def value(self) -> Any:
        return [*map(dict.copy, self._rows)]

    def peek(self) -> Any:
        return self._rows

    def watch(self, items: list[Any]) -> Test | None:
        parts = _Parts(of_copy=False)
        parts.dicts.extend(items)
        return parts.watch()


class _Copied:
    """A single deep copy, which only one reader can have."""

    is_reusable = False

    def __init__(self, value: Any, parts: "_Parts") -> None:
        self._value: Final = _copy(value, parts)
        self._parts: Final = parts
        if type(value) is list:
            # ``recent_values`` compares the items of the outermost list itself.
            parts.collections.pop()  # the list itself, which may grow

    def value(self) -> Any:
        self._parts.finish_models()
        return self._value

    def peek(self) -> Any:
        return self._value

    def watch(self, _items: list[Any], /) -> Test | None:
        # Copying has already collected the parts of these items.
        return self._parts.watch()


class _Parts:
    """The mutable parts of a value. Copying collects them.

    Args:
        of_copy: collect the parts of the copy instead of the original.

    Attributes:
        dicts: all dicts, including the ``__dict__`` of each object.
        collections: lists, and each model's set of explicitly given fields. A list comes after the
            collections inside it.
        objects: models, dataclasses and attrs objects.
        unfinished: the copied models that still need ``finish_models``.
    """

    def __init__(self, *, of_copy: bool) -> None:
        self.of_copy: Final = of_copy
        self.dicts: Final[list[Any]] = []
        self.collections: Final[list[Any]] = []
        self.objects: Final[list[Any]] = []
        self.unfinished: Final[list[Any]] = []

    def finish_models(self) -> None:
        """Give each copied model its own set of the fields that were set. These sets are most of a
        model's memory, so the copies share them while they wait for their reader.
        """
        if models := self.unfinished:
            set_given = slot_of(type(models[0]), "__pydantic_fields_set__").__set__
            sets = [{*model.__pydantic_fields_set__} for model in models]
            for model, given in zip(models, sets, strict=True):
                set_given(model, given)
            if self.of_copy:
                self.collections.extend(sets)
            models.clear()

    def watch(self) -> Test:
        """Return a function that tells whether the parts are still unchanged. It compares their
        contents by identity, because equality confuses 1, 1.0 and True.
        """
        sized = self.dicts + self.collections
        parts = sized + self.objects

        def layout() -> list[Any]:
            """Return the sizes and the keys, which the flat list of referents does not show."""
            return [*map(len, sized), *chain.from_iterable(self.dicts)]

        def is_unchanged() -> bool:
            now = referents(*parts)
            if len(now) != len(contents_before) or not all(map(is_, now, contents_before)):
                return False
            return layout() == layout_before

        layout_before = layout()
        contents_before = referents(*parts)
        return is_unchanged


def _copy(value: Any, parts: _Parts) -> Any:
    return value if type(value) in _LEAVES else _COPIERS[type(value)](value, parts)


def _dict(value: dict[Any, Any], parts: _Parts) -> dict[Any, Any]:
    made = value.copy()
    for key, item in made.items():  # another thread may change ``value``
        if type(item) not in _LEAVES:
            made[key] = _COPIERS[type(item)](item, parts)
    parts.dicts.append(made if parts.of_copy else value)
    return made


def _list(value: list[Any], parts: _Parts) -> list[Any]:
    made = _items(value, parts)
    parts.collections.append(made if parts.of_copy else value)
    return made


def _flat_rows(items: list[Any]) -> list[dict[Any, Any]] | None:
    """Copies of the items, if they are all dicts that contain only leaves."""
    if not {dict}.issuperset(map(type, items)):
        return None
    made = [*map(dict.copy, items)]
    cells = chain.from_iterable(map(dict.values, made))
    return made if _LEAVES.issuperset(map(type, cells)) else None


def _items(value: Any, parts: _Parts) -> list[Any]:
    if len(value) >= _LONG:
        items = [*value]
        if _LEAVES.issuperset(map(type, items)):
            return items
        if rows := _flat_rows(items):
            parts.dicts.extend(rows if parts.of_copy else items)
            return rows
    made = []
    for item in value:  # faster than a comprehension for a few items
        made.append(item if type(item) in _LEAVES else _COPIERS[type(item)](item, parts))  # noqa: PERF401
    return made


def _tuple(value: tuple[Any, ...], parts: _Parts) -> tuple[Any, ...]:
    return value if _LEAVES.issuperset(map(type, value)) else tuple(_items(value, parts))


def _model_copier(cls: Any) -> Callable[[Any, _Parts], Any]:
    """Return a function that copies a Pydantic model without running any code of its class. It
    raises ``Unusual`` if the object's attributes differ from what the class declares.
    """
    names = [*model_hints(cls)]
    private_names = cls.__private_attributes__.keys()
    declared = set(names)
    allows_extra = cls.model_config.get("extra") == "allow"
    is_plain = not (allows_extra or private_names)
    latest = set[str]()
    set_fields, set_given, set_extra, set_private = (
        slot_of(cls, f"__{name}__").__set__
        for name in ("dict", "pydantic_fields_set", "pydantic_extra", "pydantic_private")
    )

    def copy(model: Any, parts: _Parts) -> Any:
        nonlocal latest
        fields = model.__dict__
        given = model.__pydantic_fields_set__
        extra = model.__pydantic_extra__
        private = model.__pydantic_private__
        if [*fields] != names:
            raise Unusual
        if not (is_plain and extra is None and private is None and given <= declared):
            has_extra = extra is not None
            if has_extra != allows_extra or (private or {}).keys() != private_names:
                raise Unusual
            if not given <= declared.union(extra or ()):
                raise Unusual
            extra, private = _copy(extra, parts), _copy(private, parts)
        # Consecutive copies share an equal set of given fields until ``finish_models``.
        made = object.__new__(cls)
        shared = latest
        if given != shared:
            shared = latest = {*given}
        set_fields(made, _dict(fields, parts))
        set_given(made, shared)
        set_extra(made, extra)
        set_private(made, private)
        parts.unfinished.append(made)
        if not parts.of_copy:
            parts.collections.append(given)
        parts.objects.append(made if parts.of_copy else model)
        return made

    return copy


def _object_copier(cls: Any) -> Callable[[Any, _Parts], Any]:
    """Return a function that copies a dataclass or attrs object through its generated
    constructor.
    """
    layout = layout_of(cls)
    getters = [(field.alias, attrgetter(field.name)) for field in layout.fields]

    def copy(value: Any, parts: _Parts) -> Any:
        made = cls(**{alias: _copy(get(value), parts) for alias, get in getters})
        watched = made if parts.of_copy else value
        parts.objects.append(watched)
        if hasattr(watched, "__dict__"):
            parts.dicts.append(vars(watched))
        return made

    return copy


def _copier(cls: Any) -> Callable[[Any, _Parts], Any]:
    """Return the copier for a class, or raise ``Unusual``. ``announce`` lets the workflow
    engine make the class's methods iterate over sets in a fixed order.
    """
    shape = shape_of(cls)
    if isinstance(cls, enum.EnumType):
        announce(cls)  # as decoding would
        return lambda member, _parts: member
    if shape is HintShape.MODEL and not uses_enum_values(cls):
        announce(cls)
        return _model_copier(cls)
    if shape is HintShape.OBJECT and constructor_code(cls) is None:
        return _object_copier(cls)
    raise Unusual


_COPIERS: Final = Functions(_copier)
_COPIERS.update({dict: _dict, list: _list, tuple: _tuple})
