"""How instances of classes with fields are taken apart and rebuilt: attrs classes, dataclasses and
Pydantic models.

A class is *plain* if its constructor, called with the fields, gives an equal object. Objects of
other classes are rebuilt from all their fields, without the constructor: converters would convert a
second time, and ``__post_init__`` would compute again what was changed since.
"""

import copy
import dataclasses
import functools
import typing
from collections.abc import Callable, Mapping
from typing import Any, Final, Optional, TypeVar

import attrs
from attrs import frozen

from flowactor.codec.payload_types import TypeMismatch, is_fielded, origin_of
from flowactor.codec.value_classes import announce
from flowactor.lazy_annotations import read_annotations

_GENERATED: Final = ("<attrs generated", "<string>")
"""Where the code of generated constructors claims to be."""
_HASH: Final = "_attrs_cached_hash"


@frozen
class Field:
    """A field of a class. ``alias`` is its parameter. ``default`` computes the value of a field
    that a payload lacks; None if there is no default.
    """

    name: str
    alias: str
    is_parameter: bool
    default: Callable[[Any], Any] | None
    allows_none: bool


@frozen
class Layout:
    """The fields of a class.

    Attributes:
        is_plain: see above.
        has_initializer: code of the user runs in the constructor, and may set other attributes.
    """

    fields: tuple[Field, ...]
    is_plain: bool
    has_initializer: bool

    @property
    def names(self) -> frozenset[str]:
        return frozenset(field.name for field in self.fields)


@functools.cache
def layout_of(cls: type) -> Layout:
    """The layout of an attrs class or a dataclass."""
    announce(cls)
    fields = _attrs_fields(cls) if attrs.has(cls) else _dataclass_fields(cls)
    hooks = ("__attrs_pre_init__", "__attrs_post_init__", "__post_init__")
    has_initializer = any(hasattr(cls, hook) for hook in hooks) or not _is_generated(cls)
    converts = attrs.has(cls) and any(field.converter for field in attrs.fields(cls))
    is_plain = not has_initializer and not converts and all(f.is_parameter for f in fields)
    return Layout(fields, is_plain, has_initializer)


def _attrs_fields(cls: Any) -> tuple[Field, ...]:
    return tuple(
        Field(a.name, a.alias or a.name, a.init, _attrs_default(a.default), a.default is None)
        for a in attrs.fields(cls)
    )


def _attrs_default(default: Any) -> Callable[[Any], Any] | None:
    if default is attrs.NOTHING:
        return None
    if isinstance(default, attrs.Factory):  # type: ignore[arg-type]  # a class, typed as a function
        make = typing.cast("Any", default)
        return make.factory if make.takes_self else lambda _: make.factory()
    return lambda _: default


def _dataclass_fields(cls: Any) -> tuple[Field, ...]:
    return tuple(
        Field(f.name, f.name, f.init, _dataclass_default(f), f.default is None)
        for f in dataclasses.fields(cls)
    )


def _dataclass_default(field: dataclasses.Field[Any]) -> Callable[[Any], Any] | None:
    if field.default is not dataclasses.MISSING:
        return lambda _: field.default
    if field.default_factory is not dataclasses.MISSING:
        factory = field.default_factory
        return lambda _: factory()
    return None


def _is_generated(cls: type) -> bool:
    code = getattr(cls.__init__, "__code__", None)  # type: ignore[misc]
    return code is not None and code.co_filename.startswith(_GENERATED)


def has_own_state(value: Any, layout: Layout) -> bool:
    """True if the constructor set attributes that are no fields, such as a cache."""
    state = getattr(value, "__dict__", None)
    if not state or not layout.has_initializer:
        return False
    cls, names = type(value), layout.names
    return any(
        name not in names
        and name != _HASH
        and not isinstance(getattr(cls, name, None), functools.cached_property)
        for name in state
    )


def rebuild(cls: Any, values: Mapping[str, Any], *, initialize: bool) -> Any:
    """An object of ``cls`` with exactly these fields. Fields that are missing get their defaults.

    Args:
        cls: an attrs class or a dataclass.
        values: by field name. Names that are no fields are ignored: the class has lost them.
        initialize: call the constructor first, for attributes that are no fields.

    Raises:
        TypeMismatch: a field without a default is missing.
    """
    layout = layout_of(cls)
    missing = [field for field in layout.fields if field.name not in values]
    # Fields without a parameter and a default are computed by the constructor.
    initialize = initialize or any(f.default is None and not f.is_parameter for f in missing)
    if initialize:
        made = cls(
            **{
                field.alias: _copied(values[field.name])
                for field in layout.fields
                if field.is_parameter and field.name in values
            }
        )
        missing = []
    else:
        made = cls.__new__(cls)
        if _caches_hash(cls):
            object.__setattr__(made, _HASH, None)
    for field in layout.fields:
        if field.name in values:
            object.__setattr__(made, field.name, values[field.name])
    for field in missing:
        if field.default is None:
            raise TypeMismatch(f"the field {field.name!r} is missing")
        object.__setattr__(made, field.name, field.default(made))
    return made


def _copied(value: Any) -> Any:
    """The constructor may change what it is given."""
    return copy.copy(value) if type(value) in (list, dict, set) else value


@functools.cache
def _caches_hash(cls: Any) -> bool:
    return _HASH in getattr(getattr(cls.__hash__, "__code__", None), "co_names", ())


@functools.cache
def _declared_hints(cls: Any) -> dict[str, Any]:
    return typing.get_type_hints(cls, include_extras=True)


def field_hints(hint: Any) -> dict[str, Any]:
    """The types of the fields of a class with fields, by name. ``Box[int]`` has the fields of
    ``Box`` with ``int`` in place of the type variable.
    """
    cls = origin_of(hint)
    try:
        hints = dict(_declared_hints(cls))
    except NameError:  # a class inside a function, with its hints as texts
        hints = {}
        for base in reversed(cls.__mro__):
            own = read_annotations(base)
            hints.update({name: Any if isinstance(x, str) else x for name, x in own.items()})
    variables = _variables(hint)
    hints = {name: _filled_in(found, variables) for name, found in hints.items()}
    if is_fielded(cls):
        for field in layout_of(cls).fields:
            if field.allows_none:  # ``count: int = None``
                hints[field.name] = Optional[hints.get(field.name, Any)]  # noqa: UP045
    return hints


def text_hints(hint: Any) -> dict[str, Any]:
    """The types of the fields whose declaration contains a type as text, such as
    ``Optional["Node"]``. cattrs does not resolve them.
    """
    cls, is_generic = origin_of(hint), bool(typing.get_args(hint))
    fields: Any = attrs.fields(cls) if attrs.has(cls) else dataclasses.fields(cls)
    hints = field_hints(hint)
    return {
        field.name: hints[field.name]
        for field in fields
        if (is_generic if isinstance(field.type, str) else _has_text(field.type))
    }


def _has_text(hint: Any) -> bool:
    return isinstance(hint, str | typing.ForwardRef) or any(map(_has_text, typing.get_args(hint)))


def _variables(hint: Any) -> dict[Any, Any]:
    """What the type variables stand for in a generic class and its bases."""
    cls = origin_of(hint)
    found: dict[Any, Any] = {}
    parameters = getattr(cls, "__parameters__", ())
    found.update(zip(parameters, typing.get_args(hint), strict=False))
    for base in getattr(cls, "__orig_bases__", ()):
        if typing.get_origin(base) not in (None, typing.Generic, typing.Protocol):
            found.update(_variables(_filled_in(base, found)))
    return found


def _filled_in(hint: Any, variables: Mapping[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ())
    if not parameters or isinstance(hint, type) or not variables:
        return hint
    return hint[tuple(variables.get(parameter, parameter) for parameter in parameters)]
