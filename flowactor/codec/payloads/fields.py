"""Takes apart and rebuilds instances of dataclasses and attrs classes.

A class whose ``__post_init__`` adds tax to ``self.price`` is not a plain class: each time that the
object was read, the tax would be added again. The same goes for attrs converters. So ``rebuild``
assigns the stored fields of such an object directly. It runs the constructor beforehand only if
that is needed to create other attributes.
"""

import copy
import dataclasses
import functools
import inspect
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any, Final, Optional, TypeVar

import attrs

from flowactor._support.lazy_annotations import read_annotations, resolvable_hints
from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.types import (
    TypeMismatch,
    bare,
    is_enum,
    is_fielded,
    is_model,
    is_named_tuple,
    is_typed_dict,
    is_union,
    origin_of,
)
from flowactor.codec.payloads.value_classes import announce

_GENERATED: Final = ("<attrs generated", "<string>")
"""The file names that the code of generated constructors has."""
_HASH: Final = "_attrs_cached_hash"
"""Where attrs caches a hash. The constructor sets it to None, so ``rebuild`` has to as well."""


@frozen
class Field:
    """A field of a class.

    Attributes:
        alias: the name of its parameter in the constructor.
        is_parameter: False for a field with ``init=False``.
        default: takes the object and returns the field's default. None if it has no default.
        allows_none: its default is None, so None is accepted even if its hint does not say so.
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
        is_plain: calling the constructor with an object's fields gives an equal object.
        has_initializer: code of the user runs in the constructor, and may set other attributes.
        has_other_parameters: the constructor takes more than the fields, such as an ``InitVar``.
    """

    fields: tuple[Field, ...]
    is_plain: bool
    has_initializer: bool
    has_other_parameters: bool

    @property
    def names(self) -> frozenset[str]:
        return frozenset(field.name for field in self.fields)


@functools.cache
def layout_of(cls: type) -> Layout:
    """The layout of an attrs class or a dataclass."""
    # Let the workflow engine make the class's methods iterate over sets in a fixed order.
    announce(cls)
    fields = _attrs_fields(cls) if attrs.has(cls) else _dataclass_fields(cls)
    hooks = ("__attrs_pre_init__", "__attrs_post_init__", "__post_init__")
    has_initializer = (
        any(hasattr(cls, hook) for hook in hooks)
        or not is_generated(cls.__init__)  # type: ignore[misc]
        or _has_own_setattr(cls)
    )
    converts = attrs.has(cls) and any(field.converter for field in attrs.fields(cls))
    is_plain = not has_initializer and not converts and all(f.is_parameter for f in fields)
    code = getattr(cls.__init__, "__code__", None)  # type: ignore[misc]
    # The local variables of a function begin with its parameters. The slice skips ``self``.
    parameters = code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount] if code else ()
    has_other_parameters = not {field.alias for field in fields}.issuperset(parameters)
    return Layout(fields, is_plain, has_initializer, has_other_parameters)


def field_names(cls: Any) -> list[str] | None:
    """The names of the fields or members of a class. None if it has none, or may get more."""
    if is_model(cls):
        return [*cls.model_fields, *cls.__private_attributes__]
    if is_enum(cls):
        return [*cls.__members__]
    if is_named_tuple(cls):
        return [*cls._fields]
    if is_typed_dict(cls):
        return [*cls.__required_keys__, *cls.__optional_keys__]
    if "__attrs_attrs__" in vars(cls):
        return [field.name for field in attrs.fields(cls)]
    is_dataclass = "__dataclass_fields__" in vars(cls)  # a subclass may not be decorated yet
    return [field.name for field in dataclasses.fields(cls)] if is_dataclass else None


def descriptor_fields(cls: type) -> list[str]:
    """The fields of a dataclass or an attrs class for which an assignment runs a descriptor."""
    kinds = (
        (field.name, type(inspect.getattr_static(cls, field.name, None)))
        for field in layout_of(cls).fields
    )
    return [
        name
        for name, kind in kinds
        if hasattr(kind, "__set__") and kind is not types.MemberDescriptorType
    ]


def has_cattrs_overrides(cls: Any) -> bool:
    """True if an annotation tells cattrs to rename or omit a field."""
    return bool(cattrs_overrides(cls))


def cattrs_overrides(cls: Any) -> dict[str, Any]:
    """The ``cattrs.override`` in the annotation of each field that has one."""
    if not is_fielded(cls):
        return {}
    try:
        hints = _declared_hints(cls)
    except Exception:  # noqa: BLE001  # a hint is an arbitrary expression
        return {}
    return {
        name: field_override
        for name, hint in hints.items()
        # Reversed, so that the first of several overrides wins.
        for field_override in reversed(getattr(hint, "__metadata__", ()))
        if type(field_override).__module__.startswith("cattrs")
    }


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


def is_generated(method: object) -> bool:
    """True for a method that attrs or ``dataclasses`` has written."""
    code = getattr(method, "__code__", None)
    return code is not None and code.co_filename.startswith(_GENERATED)


def _has_own_setattr(cls: type) -> bool:
    """True if the author has written ``__setattr__``, which may convert what it is given."""
    method = cls.__setattr__
    return (
        isinstance(method, types.FunctionType)
        and "__create_fn__" not in method.__code__.co_qualname  # generated for a frozen dataclass
        and not method.__module__.startswith("attr.")
    )


def own_state(value: Any, layout: Layout) -> dict[str, Any]:
    """The attributes that are not fields, if the constructor may have set them."""
    state = getattr(value, "__dict__", None)
    if not state or not layout.has_initializer:
        return {}
    cls = type(value)
    names = layout.names
    return {
        name: item
        for name, item in state.items()
        if name not in names
        and name not in (_HASH, "__orig_class__")
        and not isinstance(getattr(cls, name, None), functools.cached_property)
    }


def rebuild(cls: Any, values: Mapping[str, Any], *, initialize: bool) -> Any:
    """An object of ``cls`` with exactly these fields. Fields that are missing get their defaults.

    Args:
        cls: an attrs class or a dataclass.
        values: by field name. Names that are not fields are ignored: the class has lost them.
        initialize: call the constructor first, for attributes that are not fields.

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
    """A shallow copy of a mutable argument, because the constructor may modify it."""
    return copy.copy(value) if type(value) in (list, dict, set) else value


@functools.cache
def _caches_hash(cls: Any) -> bool:
    return _HASH in getattr(getattr(cls.__hash__, "__code__", None), "co_names", ())


@functools.cache
def _declared_hints(cls: Any) -> dict[str, Any]:
    return typing.get_type_hints(cls, include_extras=True)


def field_hints(hint: Any) -> dict[str, Any]:
    """The types of the fields of a class with fields, by name. ``Box[int]`` has the fields of
    ``Box`` with ``int`` in place of the type variable. If a hint cannot be resolved, the strings in
    it become ``Any`` (see ``unresolved_hints``).
    """
    cls = origin_of(hint)
    try:
        hints = dict(_declared_hints(cls))
    except Exception:  # noqa: BLE001  # not cached, because a type may be defined later
        hints = _partly_resolved_hints(cls)
    if is_named_tuple(cls):  # ``collections.namedtuple`` has no hints
        hints = dict.fromkeys(cls._fields, Any) | hints
    variables = _variables(hint)
    hints = {name: _filled_in(found, variables) for name, found in hints.items()}
    if is_fielded(cls):
        for field in layout_of(cls).fields:
            if field.allows_none:  # ``count: int = None``
                hints[field.name] = Optional[bare(hints.get(field.name, Any))]  # noqa: UP045
    return hints


def _partly_resolved_hints(cls: Any) -> dict[str, Any]:
    hints, errors = resolvable_hints(cls)
    for base in reversed(cls.__mro__):
        written = read_annotations(base)
        hints.update({name: _without_text(written[name]) for name in errors if name in written})
    return hints


def _without_text(hint: Any) -> Any:
    """Replace the forward references in a hint, so that ``list["Line"]`` becomes ``list[Any]``."""
    hint = bare(hint) if _has_text(hint) else hint
    if isinstance(hint, str | typing.ForwardRef):
        return Any
    if origin_of(hint) is typing.Literal or not _has_text(hint):
        return hint
    origin: Any = typing.Union if is_union(hint) else origin_of(hint)
    arguments = tuple(map(_without_text, typing.get_args(hint)))
    return origin[arguments if len(arguments) > 1 else arguments[0]]


@functools.cache
def unannotated_fields(cls: Any) -> dict[str, Any]:
    """The types of the fields of an attrs class that have no annotation, as in ``attr.ib()``."""
    if not attrs.has(cls):
        return {}
    annotated = {name for base in cls.__mro__ for name in read_annotations(base)}
    return {x.name: x.type or Any for x in attrs.fields(cls) if x.name not in annotated}


def text_hints(hint: Any) -> dict[str, Any]:
    """The types of the fields whose forward references cattrs does not resolve: a string inside a
    hint, such as ``Optional["Node"]``, and in a generic class also a hint that is just a string.
    """
    cls = origin_of(hint)
    is_generic = bool(typing.get_args(hint))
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
    """The values of the type variables in a generic class and its bases."""
    cls = origin_of(hint)
    bound_types: dict[Any, Any] = {}
    parameters = getattr(cls, "__parameters__", ())
    bound_types.update(zip(parameters, typing.get_args(hint), strict=False))
    for base in getattr(cls, "__orig_bases__", ()):
        if typing.get_origin(base) not in (None, typing.Generic, typing.Protocol):
            bound_types.update(_variables(_filled_in(base, bound_types)))
    return bound_types


def _filled_in(hint: Any, variables: Mapping[Any, Any]) -> Any:
    """Substitute the values of the type variables in a hint."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ())
    if not parameters or isinstance(hint, type) or not variables:
        return hint
    return hint[tuple(variables.get(parameter, parameter) for parameter in parameters)]
