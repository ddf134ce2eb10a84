"""Looks up the defaults of fields, without calling any factory of the user."""

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any, Final

import attrs

from flowactor._support.lazy_annotations import required_keys
from flowactor.codec.payloads.fields import layout_of
from flowactor.codec.payloads.types import BUILTIN, is_fielded, is_model, is_named_tuple

NOT_EMPTY: Final = "not empty"
"""Stands for every value that is not None, False, zero, or an empty string or collection."""
_COLLECTIONS: Final = (list, tuple, set, frozenset, dict)


def default_factory_of(cls: Any, name: str) -> Callable[[], Any] | None:
    """The default factory of a field, if it has one."""
    factory: Any = None
    if is_model(cls):
        factory = (cls.model_fields | cls.__private_attributes__)[name].default_factory
    elif attrs.has(cls):
        factory = getattr(attrs.fields_dict(cls)[name].default, "factory", None)
    elif dataclasses.is_dataclass(cls):
        declared = next(each for each in dataclasses.fields(cls) if each.name == name)
        # In a Pydantic dataclass, the default may be a ``Field(...)`` that holds the factory.
        factory = getattr(declared.default, "default_factory", declared.default_factory)
    return factory if callable(factory) else None


def is_required(cls: Any, name: str) -> bool:
    """True if an object of the class cannot be read without this field."""
    if is_model(cls):
        return name in cls.model_fields and cls.model_fields[name].is_required()
    if is_fielded(cls):
        fields = layout_of(cls).fields
        return any(x.name == name and x.is_parameter and x.default is None for x in fields)
    return name not in cls._field_defaults if is_named_tuple(cls) else name in required_keys(cls)


def emptiness(value: Any) -> object:
    """Reduce a value or its wire form to None, False, 0, ``""``, ``()`` or ``NOT_EMPTY``."""
    if type(value) in BUILTIN:
        return NOT_EMPTY if value else value
    is_collection = type(value) in _COLLECTIONS or isinstance(value, Mapping)
    return () if is_collection and not value else NOT_EMPTY


def emptiness_of_default(cls: Any, name: str) -> object:
    """The ``emptiness`` of a field's default. ``NOT_EMPTY`` if it has no default."""
    if default_factory_of(cls, name) in _COLLECTIONS:
        return ()
    default: Any = NOT_EMPTY
    if is_model(cls):
        default = (cls.model_fields | cls.__private_attributes__)[name].default
    elif attrs.has(cls):
        default = attrs.fields_dict(cls)[name].default
    elif dataclasses.is_dataclass(cls):
        default = next(each.default for each in dataclasses.fields(cls) if each.name == name)
    elif is_named_tuple(cls):
        default = cls._field_defaults.get(name, NOT_EMPTY)
    return emptiness(default)
