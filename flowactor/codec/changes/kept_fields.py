"""Preserves stored fields that the current class lacks, so that a rollback loses no data.

1. A deploy adds the field ``note`` to ``Wallet``, and an actor stores a wallet with a note.
2. The deploy is rolled back. The old code reads the wallet, and its class has no field for
   ``note``. The reader puts the field into a ``Kept``, which is associated with that object.
3. The old code changes the balance and stores the wallet. ``KeptFields.encoded`` adds ``note``
   back.
4. The new code is deployed again, and finds the note intact.

A removed field cannot be told from a field of newer code that was rolled back. So it stays in the
stored value until its class declares it as removed. The description lists it both as a field and as
removed: code that has the field reads it as usual, and for other code it does not look renamed.

A field follows its object by identity, wherever the object moves, and is deleted with it. A copy,
as from ``dataclasses.replace``, cannot be told from an unrelated new object. So if such an object
is gone and a new one of its class is stored, nothing is guessed, and the write is refused.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.changes.descriptions import (
    StoredClass,
    StoredTypes,
    stored_types,
    tail_with_fields,
)
from flowactor.codec.changes.envelope import HEAD, split_description
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.types import TypeMismatch, is_model, is_named_tuple, type_name
from flowactor.errors import InvalidInput


class FieldWouldBeLost(InvalidInput):
    """Writing a value would erase a stored field that its class lacks."""


@frozen
class Kept:
    """The fields of one object that its class lacks.

    Attributes:
        fields: their wire forms. It is empty if only other objects of the class have such fields.
        given: the fields that were set explicitly in a Pydantic model (``model_fields_set``).
        old, types: the stored class, if the value had one, and the description that contains it.
    """

    cls: type
    fields: Mapping[str, Any]
    given: Collection[str]
    old: StoredClass | None
    types: StoredTypes

    @property
    def is_frozen(self) -> bool:
        """True if code can change such an object only by making a copy."""
        cls: Any = self.cls
        return bool(
            is_named_tuple(cls)
            or (is_model(cls) and cls.model_config.get("frozen"))
            or getattr(getattr(cls, "__dataclass_params__", None), "frozen", False)
            or cls.__setattr__.__name__ == "_frozen_setattrs"  # attrs
        )

    @property
    def loss(self) -> str:
        """The error message for a write that would erase these fields."""
        listed = ", ".join(f'"{name}"' for name in self.fields)
        return (
            f"{self.cls.__qualname__} was stored with the field {next(iter(self.fields))!r}, which"
            " the class does not have, so storing a copy or a new object in its place would erase"
            " that field. Deploy code that has the field. To drop it, decorate the class with"
            f" @fa.changed(removed=[{listed}])"
        )


class KeptFields:
    """The kept fields of all objects that one run, message or update has read.

    Call ``begin``, encode all values that replace the stored ones with ``encoded``, and ``check``.

    Attributes:
        by_class: one object's fields for each class that lacks some, by the class's name.
        new: the classes of which a new object was written.
    """

    def __init__(self) -> None:
        self.by_class: Final[dict[str, Kept]] = {}
        self.new: set[str] = set()
        # Each object that was read and its kept fields, by the object's ``id``.
        self._objects: Final[dict[int, tuple[object, Kept]]] = {}
        self._written: set[int] = set()  # the keys of ``_objects`` that the current write contains
        self._in_value: list[Kept] = []  # the fields that were added to the value being encoded
        self._is_open = True  # False inside ``ignoring``

    def add(self, value: object, kept: Kept) -> None:
        """Associate an object that was just read with the fields that its class lacks."""
        if not self._is_open:
            return
        self._objects[id(value)] = value, kept  # this reference keeps the id in use
        if kept.fields:
            self.by_class.setdefault(type_name(kept.cls), kept)

    def update(self, other: "KeptFields") -> None:
        for value, kept in other._objects.values():  # noqa: SLF001
            self.add(value, kept)

    def losses(self, *, frozen: bool) -> dict[str, str]:
        """Why a copy would be refused, for the frozen classes or for the others."""
        return {name: x.loss for name, x in self.by_class.items() if x.is_frozen == frozen}

    def concerns(self, data: bytes) -> bool:
        """True if a payload may contain an object of a class that lacks fields."""
        tail = split_description(data)[1]
        return bool(tail) and not self.by_class.keys().isdisjoint(stored_types(tail).by_name)

    @contextmanager
    def ignoring(self) -> Iterator[None]:
        """Ignore the objects that the block reads."""
        self._is_open = False
        try:
            yield
        finally:
            self._is_open = True

    def begin(self) -> None:
        """Start a new write, and forget which objects the previous one contained."""
        self.new, self._written = set(), set()

    def encoded(self, encode: Callable[[], bytes], where: str) -> bytes:
        """Return the payload that ``encode`` makes, with the kept fields of its objects.

        Raises:
            FieldWouldBeLost: these objects come from different versions of their class.
        """
        data = encode()
        if not self.concerns(data):
            return data
        # Encode again. With ``CALL.kept`` set, the encoder calls ``of`` for each object.
        CALL.kept = self
        self._in_value = []
        try:
            data = encode()
            value, tail = split_description(data)
        finally:
            CALL.kept = None
        # The description must list the added fields too, once for each stored version of a class.
        versions = {(id(x.old), x.cls, *x.fields): x for x in self._in_value}
        for kept in versions.values():
            try:
                if not tail or kept.old is None:
                    raise TypeMismatch("its fields cannot be described")  # noqa: TRY301
                tail = tail_with_fields(
                    tail, type_name(kept.cls), kept.fields, kept.old, kept.types
                )
            except TypeMismatch:
                raise FieldWouldBeLost(f"{where}: {kept.loss}") from None
        return HEAD + value + tail if versions else data

    def of(self, value: object, cls: type) -> Kept | None:
        """For the encoder: the fields to add to an object that it is writing."""
        if id(value) not in self._objects:
            self.new.add(type_name(cls))
            return None
        self._written.add(id(value))
        _, kept = self._objects[id(value)]
        if kept.fields:
            self._in_value.append(kept)
        return kept

    def check(self, where: str) -> None:
        """Raise ``FieldWouldBeLost`` if a new object may be the copy of one that is gone."""
        for key, (_, kept) in self._objects.items():
            if kept.fields and key not in self._written and type_name(kept.cls) in self.new:
                raise FieldWouldBeLost(f"{where}: {kept.loss}")
