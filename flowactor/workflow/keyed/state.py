"""Makes the object of an actor from its rows, and finds the rows that a message has changed.

Every message and every query gets a new object. So it makes no difference whether the actor has
been in memory, and a message that fails leaves nothing behind.

For each message:

1. ``ActorObject`` calls the user's ``__init__``, and overwrites the attributes that have rows.
2. The handler runs on ``ActorObject.instance``.
3. ``changes`` encodes the attributes again, and returns the rows that differ.
"""

import typing
from collections.abc import Mapping
from copy import deepcopy
from functools import lru_cache
from typing import Any, Final, Optional

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context import ACTIVE, blob_advice
from flowactor.codec.payloads.types import bare
from flowactor.errors import InvalidInput
from flowactor.identity import BUILT_IN_TYPES
from flowactor.levels import DESCRIBED_VALUES, NONE_ATTRIBUTES, TRACEBACKS
from flowactor.limits import PAYLOAD_BYTES_MAX
from flowactor.machine.actors.rows import ATTRIBUTE, ENTRY, HEAD, LAYOUT
from flowactor.machine.actors.state_rows import StateRows
from flowactor.workflow.engine.errors.failures import encode_failure, error_texts
from flowactor.workflow.engine.read_only import fields_of
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.keyed.collections import (
    CollectionRows,
    Log,
    Map,
    UnreadableState,
    is_unused,
    lose,
    read_value,
    write_value,
)
from flowactor.workflow.keyed.definition import ActorDefinition
from flowactor.workflow.keyed.key_types import KeyType, has_source_of_init, key_type_of
from flowactor.workflow.keyed.layout import ActorLayout, layout_in
from flowactor.workflow.starting.queues import Queue

_IMMUTABLE: Final = frozenset({str, int, float, bool, bytes, type(None), Queue})
_MISSING: Final = object()
_NO_LAYOUT: Final = ActorLayout(b"", {}, {})


@frozen(kw_only=True)
class _Attribute:
    """The stored form of an attribute.

    Attributes:
        where, loading: for error messages.
        hint: the type of the whole attribute.
        key_hint, entry_hint: the types of a collection's keys and values, or ``Any``.
        key_type: converts stored keys to their declared class. Unlike ``key_hint``, it may come
            from an annotation inside ``__init__``.
        declared: the class of its hint, or else of its initial value.
        needs_source: only the source code of ``__init__`` declares the type of its keys, or may
            declare it but is missing. The head then records the classes of the keys, so that a
            process without the source can still convert them.
        plain: the builtin counterpart of a collection: ``dict`` for a ``Map``, ``list`` for a
            ``Log``, otherwise None. It is unrelated to ``KeyType.is_plain``.
        row, head, prefix: the keys of its value, or of the head and entries of a collection.
    """

    name: str
    where: str
    loading: str
    hint: Any
    key_hint: Any
    key_type: KeyType | None
    needs_source: bool
    entry_hint: Any
    declared: Any
    plain: Any
    row: bytes
    head: bytes
    prefix: bytes

    def entries(self, rows: StateRows) -> CollectionRows:
        hints = (self.key_hint, self.entry_hint)
        return CollectionRows(
            rows, self.prefix, *hints, self.where, self.key_type, self.needs_source
        )

    def at(self, row_name: str) -> "_Attribute":
        """The same attribute, with the rows of the name ``row_name``."""
        return evolve(self, **_keys_of(row_name))


def _keys_of(name: str) -> dict[str, Any]:
    encoded = name.encode()
    return {"row": ATTRIBUTE + encoded, "head": HEAD + encoded, "prefix": ENTRY + encoded + b"\x00"}


def _attribute(definition: ActorDefinition, name: str, initial: object = None) -> _Attribute:
    """Work out how an attribute is stored, from its annotation or else its initial value."""
    annotation = definition.hints.get(name)
    # ``fa.Map[str, Order]()`` remembers its types.
    hint = annotation or getattr(initial, "__orig_class__", Any)
    declared = annotation or type(initial)
    declared = getattr(declared, "__origin__", declared)
    types = typing.get_args(hint) if declared in (Map, Log, dict, list) else ()
    key_type = key_type_of(hint)
    # Keys are stored as basic values, such as strings. A key type ``is_plain`` if they need no
    # conversion back, unlike the enum in ``self.stock: Map[Color, int] = Map()``. Such an
    # annotation inside ``__init__`` exists only in the source code. So if the source is missing,
    # assume that there may be one.
    in_init = key_type_of(definition.init_hints.get(name))
    init_may_convert = not in_init.is_plain if in_init else not has_source_of_init(definition.cls)
    plain: type[Any] | None = None
    if declared is Map:
        plain = dict
    elif declared is Log:
        plain = list
    return _Attribute(
        name=name,
        where=f"{definition.name}.{name}",
        loading=f"loading {definition.name}.{name}",
        hint=hint,
        key_hint=types[0] if len(types) == 2 else Any,
        key_type=key_type or in_init,
        needs_source=key_type is None and init_may_convert,
        entry_hint=types[-1] if types else Any,
        declared=declared,
        plain=plain,
        **_keys_of(name),
    )


# Only an annotated attribute is cached, because its form does not depend on its initial value.
_annotated: Final = lru_cache(1024)(_attribute)


class ActorObject:
    """An object of the user's class with the stored attributes. Those without a row are as
    ``__init__`` has set them.

    Raises:
        UnreadableState: ``__init__`` raised, or a stored value does not fit its attribute. No
            message is to blame for that, so the rows count as lost, which parks the actor.
    """

    def __init__(self, definition: ActorDefinition, key: str, rows: StateRows) -> None:
        self._definition: Final = definition
        self._rows: Final = rows
        # The loaded immutable values and collections. ``changes`` need not encode an attribute that
        # still has this object, unless entries of the collection were used.
        self._as_stored: Final[dict[str, Any]] = {}
        self._doing = f"{definition.name}.__init__"  # the current phase, for the error message
        try:
            self._construct(key)
        except (Exception, SystemExit) as error:
            # ``rows.lost`` has the error that made the state unreadable. Once it is set, the code's
            # work is discarded, even if the code catches the error. Keep the first cause.
            if rows.lost is not None:
                raise
            line, more = error_texts(encode_failure(error, level=TRACEBACKS))
            text = f"this code cannot construct the actor: {self._doing} raises {line}\n{more}"
            rows.lost = UnreadableState(text.rstrip())
            raise rows.lost from error

    def _construct(self, key: str) -> None:
        definition = self._definition
        self.instance = definition.cls(key) if definition.takes_key else definition.cls()
        initial = fields_of(self.instance)
        for name in sorted(definition.hints.keys() - initial.keys()):
            if hasattr(self.instance, name):  # all keys would share the default of the class
                object.__setattr__(self.instance, name, deepcopy(getattr(self.instance, name)))
        # Rows of other attributes stay as they are: newer code may have written them.
        self._attributes = {
            name: _annotated(definition, name)
            if name in definition.hints
            else _attribute(definition, name, initial[name])
            for name in sorted({*initial, *definition.hints})
        }
        # The annotated attributes whose initial value is None (see ``_hint``).
        self._optional = {
            name for name in definition.hints if getattr(self.instance, name, _MISSING) is None
        }
        self._layout = layout = self._find_layout()
        # A renamed collection (``row_names``) stays under its old name, since it may be too large
        # to move. A renamed single row (``moved``) is read under the old name and written under the
        # new.
        for name, row_name in layout.row_names.items():
            self._attributes[name] = self._attributes[name].at(row_name)
        with noting_differences() as found:
            self._load_all(layout)
        if found.moves or layout.gone or layout.new:
            new = {x: (self._type_of(x), getattr(self.instance, x, None)) for x in layout.new}
            if problem := layout.lost_in_move(definition.cls, found, self._rows, new):
                raise lose(self._rows, problem)

    def _type_of(self, name: str) -> Any:
        """The hint of an attribute, or else the type of its value."""
        hint = self._attributes[name].hint
        initial = getattr(self.instance, name, None) if hint is Any else None
        return hint if initial is None else type(initial)

    def _load_all(self, layout: ActorLayout) -> None:
        for name, attribute in self._attributes.items():
            self._doing = attribute.loading
            self._load(attribute.at(layout.moved[name]) if name in layout.moved else attribute)
        for name in layout.moved:
            self._as_stored.pop(name, None)  # it must be written under its new name

    def _find_layout(self) -> ActorLayout:
        """Find out under which names the attributes are stored, in case any were renamed."""
        if self._definition.name in BUILT_IN_TYPES:
            return _NO_LAYOUT
        # The layout records the key type of each ``Map``, to detect incompatible changes. ``Any``
        # records none. A dict gets that too, because its keys are encoded inside its single row.
        keys = tuple(
            (name, Any if each.key_type is None or each.declared is dict else each.key_type.hint)
            for name, each in self._attributes.items()
        )
        values = tuple(
            self._type_of(name) if each.entry_hint is Any else each.entry_hint
            for name, each in self._attributes.items()
        )
        try:
            return layout_in(self._rows, self._definition.cls, keys, values)
        except InvalidInput as error:
            raise lose(self._rows, error) from None

    def _hint(self, attribute: _Attribute, hint: Any) -> Any:
        """``customer: Customer = None`` also accepts None."""
        return Optional[bare(hint)] if attribute.name in self._optional else hint  # noqa: UP045

    def _load(self, attribute: _Attribute) -> None:
        """Set an attribute from its rows. If it has none, it keeps its initial value."""
        rows = self._rows
        key = attribute.row
        where = attribute.where
        value: Any
        # Messages share ``rows.decoded`` until a row changes. It must hold only immutable values,
        # or the changes of a failed handler would reach the next message.
        if key in rows.decoded:
            value = self._as_stored[attribute.name] = rows.decoded[key]
        elif head := rows.get(attribute.head):
            value = attribute.entries(rows).load(_read_head(head))
            if attribute.declared is dict or attribute.declared is list:  # the code was rolled back
                value = attribute.declared(value)
            else:
                self._as_stored[attribute.name] = value
        elif not rows.get(key):
            if attribute.key_type:
                self._declare_keys(attribute, getattr(self.instance, attribute.name, None))
            return
        elif plain := attribute.plain:  # earlier code had a dict or list here
            arguments = typing.get_args(attribute.hint)
            hint = plain[arguments] if arguments else plain
            value = read_value(rows, key, self._hint(attribute, hint), where)
            value = None if value is None else attribute.declared(value)
            self._declare_keys(attribute, value)
        else:
            value = read_value(rows, key, self._hint(attribute, attribute.hint), where)
            if type(value) in _IMMUTABLE:
                self._as_stored[attribute.name] = rows.decoded[key] = value
        object.__setattr__(self.instance, attribute.name, value)

    def _declare_keys(self, attribute: _Attribute, value: object) -> None:
        """Give a ``Map`` that is not stored yet its key type, so that it returns keys of the same
        class before and after it is stored.
        """
        if isinstance(value, Map):
            attribute.entries(self._rows).declare_keys(value)

    def read_entries(self) -> None:
        """Decode every stored entry of its collections. Raises ``UnreadableState``."""
        for attribute in self._attributes.values():
            attribute.entries(self._rows).read_all()

    def changes(self) -> tuple[dict[bytes, bytes], list[bytes]]:
        """The rows to write, and the prefixes of rows to delete before.

        Raises:
            InvalidInput: an attribute cannot be stored; names its path.
        """
        fields = fields_of(self.instance)
        for name in sorted(fields.keys() - self._attributes.keys()):
            raise InvalidInput(
                f"{self._definition.name}.{name} would not be read back: annotate it in the class,"
                " or set it in __init__"
            )
        writes: dict[bytes, bytes] = {}
        cleared: list[bytes] = []
        # ``kept`` has the stored fields that their classes now lack. No write may lose them.
        if kept := ACTIVE.scheduler and ACTIVE.scheduler.kept:
            kept.begin()
        for name, attribute in self._attributes.items():
            value = fields.get(name, _MISSING)
            is_same = name in self._as_stored and value is self._as_stored[name]
            if is_same and (type(value) in _IMMUTABLE or is_unused(value)):
                continue
            replaces_entries = self._store(attribute, value, writes)
            if replaces_entries and self._rows.get(attribute.head):
                cleared.append(attribute.prefix)
        if kept:
            # This raises ``FieldWouldBeLost`` if an object with such fields may have been replaced
            # by a copy, which lacks them.
            kept.check(self._definition.name)
        # Delete the old rows of renamed attributes. An empty value deletes a row.
        for row_name in self._layout.moved.values():
            writes.setdefault(ATTRIBUTE + row_name.encode(), b"")
        row = self._layout.row
        if row and row != self._rows.get(LAYOUT) and has_level(DESCRIBED_VALUES):
            writes[LAYOUT] = row
        size = sum(len(key) + len(value) for key, value in writes.items())
        if size > PAYLOAD_BYTES_MAX:
            raise InvalidInput(
                f"one message changes {size} bytes of {self._definition.name}, {PAYLOAD_BYTES_MAX}"
                " are allowed: keep large collections in a fa.Map, and fill it in several messages"
                + blob_advice()
            )
        return writes, cleared

    def _store(self, attribute: _Attribute, value: Any, writes: dict[bytes, bytes]) -> bool:
        """Add the changed rows of an attribute. Return True if its old entries are obsolete."""
        if attribute.plain and isinstance(value, attribute.plain):
            value = attribute.declared(value)
        # An attribute has either a plain row or a head. The other stays empty, which deletes it.
        encoded = b""
        head = b""
        replaces = True
        if isinstance(value, Map | Log):
            head_fields, replaces = attribute.entries(self._rows).store(value, writes)
            head = _write_head(*head_fields.items())
        elif value is not _MISSING:
            hint = attribute.hint
            if value is None and attribute.name in self._optional and has_level(NONE_ATTRIBUTES):
                hint = Any
            # ``write_value`` only encodes. It reads the old row for the fields that must be kept.
            row_name = self._layout.moved.get(attribute.name)
            key = attribute.row if row_name is None else ATTRIBUTE + row_name.encode()
            encoded = write_value(self._rows, key, value, hint, attribute.where)
        rows = ((attribute.row, encoded), (attribute.head, head))
        writes.update((key, data) for key, data in rows if data != self._rows.get(key))
        return replaces


# Each message reads the heads of all collections, and most have not changed.
@lru_cache(1024)
def _read_head(row: bytes) -> Mapping[str, Any]:
    return dict(payloads.decode_payload(row, dict[str, Any], "head"))


@lru_cache(1024)
def _write_head(*head_fields: tuple[str, Any]) -> bytes:
    return payloads.encode_exact(dict(head_fields), dict[str, Any], "head")
