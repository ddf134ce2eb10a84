"""Finds out whether another process would lose a field of some arguments.

A worker cannot tell by itself whether its class is too old, or has lost a field on purpose. So it
only lists the *gaps* between a description and its classes (``gaps_in``). The node then decides
which of them matter for a call (``gaps_that_matter``). An unknown field does not matter if:

- the node's class lacks it too, because it was removed after the call had been recorded;
- the worker's class declares it as removed;
- it has its default, and that default is empty, such as None or False. The call then says nothing
  that older code did not assume.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, repeat
from typing import Any, NamedTuple

from flowactor.codec.changes.class_pairs import ClassPair, Place, class_pairs
from flowactor.codec.changes.classes import Match
from flowactor.codec.changes.defaults import (
    NOT_EMPTY,
    emptiness,
    emptiness_of_default,
    is_required,
)
from flowactor.codec.changes.descriptions import (
    MODEL,
    TYPED_DICT,
    StoredClass,
    StoredTypes,
    stored_types,
)
from flowactor.codec.changes.envelope import split_description
from flowactor.codec.changes.reader import Reading, argument_types, read_changed, stored_arguments
from flowactor.codec.payloads.api import wire_form
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.payloads.declared_classes import classes_in
from flowactor.codec.payloads.forms import Stored
from flowactor.codec.payloads.types import (
    TypeMismatch,
    find_imported,
    is_model,
    same_name,
    type_name,
)


class FieldGap(NamedTuple):
    """A field in which a worker's class differs from the class in a description.

    Attributes:
        class_name: as in the description.
        is_fatal: the worker cannot read any such object, for example because it requires the field.
            Otherwise it would drop the field.
    """

    class_name: str
    field: str
    is_fatal: bool

    def __str__(self) -> str:
        return f"{self.class_name.rpartition('.')[2]}.{self.field}"


def description_in(arguments: bytes) -> bytes:
    """The description of the types of some arguments. Empty if they need none."""
    return split_description(without_context(arguments))[1]


def gaps_in(description: bytes, hints: Sequence[Any]) -> set[FieldGap]:
    """Compare the description of a call with the hints of this process's parameters.

    Raises:
        TypeMismatch: the description is malformed.
    """
    types = stored_types(description)
    places = [*zip(chain(argument_types(types), repeat(None)), hints, strict=False)]
    places += _named_places(types, hints)
    return {gap for pair in class_pairs(types, places) for gap in _gaps_of(pair)}


def _named_places(types: StoredTypes, hints: Sequence[Any]) -> Iterator[Place]:
    """The classes that only the value names, such as subclasses, with their local versions."""
    for name in types.by_name.keys() & types.named:
        hinted = (cls for hint in hints for cls in classes_in(hint))
        copies: list[Any] = [cls for cls in hinted if same_name(name, type_name(cls))]
        for cls in copies or [find_imported(name)]:
            yield types.by_name[name], cls


def _gaps_of(pair: ClassPair) -> Iterator[FieldGap]:
    stored, match = pair.stored, pair.match
    if stored is None:
        return
    # Stored fields become the extra fields of a model that has begun to allow them.
    config = getattr(pair.cls, "model_config", {}) if is_model(pair.cls) else {}
    if not (stored.kind == MODEL and config.get("extra") == "allow"):
        is_fatal = match.is_ambiguous and stored.kind != TYPED_DICT  # its keys may be absent
        yield from (FieldGap(stored.name, name, is_fatal) for name in match.gone)
    for name in match.new:
        if is_required(pair.cls, name):
            yield FieldGap(stored.name, name, is_fatal=True)


def gaps_that_matter(
    arguments: bytes, hints: Sequence[Any], gaps: Collection[FieldGap]
) -> frozenset[FieldGap]:
    """The ``gaps`` of a worker that affect these arguments. ``hints`` are the node's own. This
    decodes the arguments, so it runs the code of users' classes.
    """
    found = set[FieldGap]()

    def look_at(stored: StoredClass, fields: Mapping[str, Any], cls: type, match: Match) -> None:
        for gap in gaps:
            is_affected = gap.class_name == stored.name and (
                gap.is_fatal or _is_in_use(gap.field, fields, cls, match)
            )
            if is_affected:
                found.add(gap)

    types = stored_types(description_in(arguments))
    reading = Reading(types, on_object=look_at)
    for item, hint in zip(stored_arguments(wire_form(arguments), reading), hints, strict=False):
        if type(item) is Stored:
            with suppress(TypeMismatch):  # the attempt reports what is wrong
                read_changed(item, hint, strict=False)
    return frozenset(found)


def _is_in_use(name: str, fields: Mapping[str, Any], cls: type, match: Match) -> bool:
    """True if the class still has this stored field, and its value is not an empty default."""
    if name not in fields or name in match.gone or name in match.removed:
        return False
    value = emptiness(fields[name])
    return value is NOT_EMPTY or value != emptiness_of_default(cls, match.renamed.get(name, name))
