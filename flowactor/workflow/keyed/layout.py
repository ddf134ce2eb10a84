"""Finds the rows of an actor's attributes after its class has changed.

From level 7 on, an actor has a row that lists the attributes of the code that handled its last
message. Comparing that list with the current class shows what was renamed, by the rules of
``codec.changes.classes``. The row of an attribute that is gone stays, for a rollback.

A renamed ``Map`` or ``Log`` keeps its rows, because it may be too large to move in one message.

For example, if the map ``items`` is renamed to ``lines``, its rows stay under ``items``, which is
called its *row name*: ``row_names == {"lines": "items"}``. If the plain attribute ``count`` is
renamed to ``total``, its single row can move: ``moved == {"total": "count"}``.

A row's key begins with one byte for its kind: ``ATTRIBUTE`` for a plain value, ``HEAD`` for the
bookkeeping of a collection, and ``ENTRY`` for an item in it. The row name follows, as in
``state._keys_of``, with which this module must agree. ``LAYOUT`` is the key of the list of
attributes.
"""

from collections.abc import Mapping
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.changes.classes import Names, doubt, match_names, moved_field, names_of
from flowactor.codec.changes.defaults import emptiness
from flowactor.codec.changes.descriptions import description_of, description_of_keys, stored_types
from flowactor.codec.changes.differences import Differences
from flowactor.codec.changes.keys import changed_keys
from flowactor.codec.changes.moves import (
    Gain,
    Loss,
    Moves,
    refused_move,
    sorts_of_hint,
    sorts_of_value,
)
from flowactor.codec.changes.reader import argument_types
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context import level_in_effect
from flowactor.errors import InvalidInput
from flowactor.limits import LEVEL
from flowactor.machine.actors.rows import ATTRIBUTE, ENTRY, HEAD, LAYOUT
from flowactor.machine.actors.state_rows import StateRows

KeyHints = tuple[tuple[str, Any], ...]
"""The name of each attribute with the type of its keys, which is ``Any`` unless it is a ``Map``."""
ValueHints = tuple[Any, ...]
"""In the same order, the type of each attribute's value, or of the entries of its collection."""

_WHERE: Final = "the list of an actor's attributes"


@frozen
class ActorLayout:
    """The rows in which the attributes of an actor are stored.

    Attributes:
        row: the encoded layout, to be written with the changes of the next message.
        row_names: the name in the keys of an attribute's rows, if it is not the attribute's own
            name. A collection stays where it is, because it may be too large to move in one
            message.
        moved: the earlier name of each renamed attribute that is a single row.
        gone, new: the attributes that the class has lost and gained since the last message.
        moves: finds the fields that the classes of its attributes have gained since then. Their
            values may not tell, because an attribute has no row until it is changed.
    """

    row: bytes
    row_names: Mapping[str, str]
    moved: Mapping[str, str]
    gone: tuple[str, ...] = ()
    new: tuple[str, ...] = ()
    moves: Moves | None = None

    def lost_in_move(
        self, cls: type, found: Differences, rows: StateRows, new: Mapping[str, tuple[Any, Any]]
    ) -> str:
        """Describe a field that has moved into or out of the value of an attribute, given what
        reading those values has ``found``. Empty if there is none. ``new`` has the hint and the
        initial value of each new attribute.
        """
        for target, name in found.filled:
            if name in self.gone:
                return moved_field(name, cls, target)
        for kept in found.kept.by_class.values():
            for name in self.new:
                if name in kept.fields:
                    return moved_field(name, kept.cls, cls)
        described = [*found.moves, self.moves] if self.moves else found.moves
        losses = [_loss(cls, name, rows) for name in self.gone if described]
        losses += [loss for moves in found.moves for loss in moves.losses]
        gains = (
            Gain(cls, name, sorts_of_hint(hint), emptiness(initial))
            for name, (hint, initial) in new.items()
        )
        return refused_move(losses, chain(gains, *(moves.gains() for moves in described)))


def _loss(cls: type, name: str, rows: StateRows) -> Loss:
    """Describe the stored value of an attribute that is gone."""
    if not (data := rows.get(ATTRIBUTE + name.encode())):  # a collection has other rows
        return Loss(cls, name, frozenset({"array", "map"}))
    plain = payloads.wire_form(data)
    return Loss(cls, name, sorts_of_value(plain), emptiness(plain))


def layout_in(rows: StateRows, cls: type, keys: KeyHints, values: ValueHints) -> ActorLayout:
    """Return the layout for the class ``cls`` of the actor with these rows.

    Raises:
        InvalidInput: the class has changed in a way that has more than one meaning.
    """
    level = level_in_effect(LEVEL)
    try:
        usual = _usual_layout(cls, keys, values, level)
    except TypeError:  # a hint with metadata that cannot be hashed
        usual = _usual_layout.__wrapped__(cls, keys, values, level)
    row = rows.get(LAYOUT)
    if row == usual.row:
        return usual
    stored = payloads.decode_payload(row, dict[str, Any], _WHERE) if row else _from_keys(rows)
    if not stored["names"]:
        return usual
    # The stored layout differs, so match its names with the names in the current class.
    names = Names(stored["names"], stored["other"], stored["removed"])
    match = match_names(names, names_of(cls, dict(keys)))

    def has_rows(name: str) -> bool:
        row_name = stored["places"].get(name, name).encode()
        return bool(rows.get(ATTRIBUTE + row_name) or rows.get(HEAD + row_name))

    # A rename is only in question if the old name has data and the new name has none.
    match = match.only(has_rows, lambda name: not has_rows(name))
    if match.is_ambiguous:
        if row:
            raise InvalidInput(match.question(cls.__qualname__, "attribute"))
        # Without a layout row, the old names were inferred from the keys, so only report it.
        doubt(match.question(cls.__qualname__, "attribute"), is_unsafe=True)
    stored_names = {name: name for name, _ in keys} | {
        new: old for old, new in match.renamed.items()
    }
    # At first every attribute goes into one of these two, whether or not it was renamed.
    row_names = {}
    moved = {}
    for name, hint in keys:
        row_name = stored["places"].get(stored_names[name], stored_names[name])
        # Only a stored collection has a HEAD row.
        if not rows.get(HEAD + row_name.encode()):
            moved[name] = row_name
            continue
        problem = changed_keys(stored["keys"].get(stored_names[name], b""), hint)
        # An empty collection may change the type of its keys.
        if problem and any(rows.keys(ENTRY + row_name.encode() + b"\x00")):
            raise InvalidInput(f"the keys of {cls.__qualname__}.{name} cannot be read: {problem}")
        row_names[name] = row_name
    for name in [name for name in moved if name in row_names.values()]:
        # It is new, and a renamed collection still uses its name.
        row_names[name] = moved[name] = f"{name}'"
    # Keep only the entries that differ from the default.
    row_names = {name: row_name for name, row_name in row_names.items() if row_name != name}
    moved = {
        name: row_name for name, row_name in moved.items() if row_name != row_names.get(name, name)
    }
    gone, new = (match.gone, match.new) if row else ((), ())
    encoded = _encoded(cls, keys, values, row_names, level)
    hints = dict(zip(stored_names.values(), values, strict=False))
    return ActorLayout(encoded, row_names, moved, gone, new, _moves(stored, hints))


def _moves(stored: Mapping[str, Any], hints: Mapping[str, Any]) -> Moves | None:
    """Compare the classes that a layout row describes with the ``hints``, by the stored names."""
    if "values" not in stored:
        return None
    types = stored_types(stored["values"])
    old_types = dict(zip(stored["names"], argument_types(types), strict=False))
    moves = Moves(types)
    moves.places.extend((old_types.get(name), hint) for name, hint in hints.items())
    return moves


@lru_cache(1024)
def _usual_layout(cls: type, keys: KeyHints, values: ValueHints, level: int) -> ActorLayout:
    """The layout in which every attribute is stored under its own name."""
    return ActorLayout(_encoded(cls, keys, values, {}, level), {}, {})


def _encoded(
    cls: type, keys: KeyHints, values: ValueHints, row_names: Mapping[str, str], level: int
) -> bytes:
    """Encode the layout row.

    ``keys`` describes the key classes of each ``Map``. Later code detects renames from ``names``
    (the attributes), ``other`` (their earlier names and aliases) and ``removed`` (the names
    declared as removed). ``row_names`` has the attributes that are stored under another name.
    From level 13 on, ``values`` describes the types of the attributes, if they name users' classes.
    """
    if not keys:
        return b""  # any row would make the actor exist
    names = names_of(cls, dict(keys))
    fields: dict[str, Any] = {
        "keys": {name: tail for name, hint in keys if (tail := description_of_keys(hint, level))},
        "names": list(names.current),
        "other": dict(names.other),
        "places": dict(row_names),
        "removed": list(names.removed),
    }
    if (tail := description_of(values, level=level).tail) and stored_types(tail).is_guarded:
        fields["values"] = tail
    return payloads.encode_bare(fields, dict[str, Any], _WHERE)


def _from_keys(rows: StateRows) -> dict[str, Any]:
    """The layout of an actor that has no row for it yet."""
    names = [key[1:].decode() for kind in (ATTRIBUTE, HEAD) for key in rows.keys(kind)]
    return {"keys": {}, "names": names, "other": {}, "places": {}, "removed": []}
