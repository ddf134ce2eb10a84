"""Gives the keys of a ``Map`` their declared type.

A key is stored as a plain ``str``, ``int``, ``bytes``, ``UUID`` or tuple, so that equal keys share
a row. The declared type turns it back into an enum member, a named tuple, a ``bool`` or an object
of another subclass.

An annotation inside ``__init__`` exists only in the source code. So such a ``Map`` also records the
shapes of its keys, which take the place of the annotation where the source is missing.
"""

import ast
import inspect
import json
import logging
import textwrap
import types
import typing
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import Annotated, Any, Final, Literal, get_args, get_origin
from uuid import UUID

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.fields import is_generated
from flowactor.codec.payloads.types import find_imported, type_name

_PLAIN: Final = (str, int, bytes, UUID, tuple)
_UNIONS: Final = (typing.Union, types.UnionType)
# Shapes beyond this number are not recorded, which bounds the size of a map's head row.
_SHAPES_MAX: Final = 16
_LOGGER: Final = logging.getLogger("flowactor")


@frozen
class KeyType:
    """The declared type of the keys of a ``Map``. ``is_plain`` means that there is nothing to
    convert.
    """

    hint: Any
    is_plain: bool

    def restore(self, key: Any) -> Any:
        """Convert a plain key. A stored key that does not fit the type stays as it is."""
        if not self.is_plain:
            with suppress(ValueError):
                return _typed(key, self.hint)
        return key

    def mismatch(self, key: Any) -> str:
        """The reason why a plain key cannot be converted; empty if it can."""
        try:
            if not self.is_plain:
                _typed(key, self.hint)
        except ValueError as error:
            return str(error)
        return ""


def key_type_of(hint: Any) -> KeyType | None:
    """The key type in an attribute's annotation, such as ``Map[Color, int] | None``, if any."""
    hint = _unwrapped(hint)
    origin = get_origin(hint)
    arguments = get_args(hint)
    if origin in _UNIONS:
        return next(filter(None, map(key_type_of, arguments)), None)
    if isinstance(origin, type) and issubclass(origin, Mapping) and len(arguments) == 2:
        key_hint, _ = arguments
        return None if key_hint is Any else KeyType(key_hint, _is_plain(key_hint))
    return None


def _unwrapped(hint: Any) -> Any:
    """The type behind ``Annotated``, ``Final``, a ``NewType`` or a ``type`` statement."""
    if get_origin(hint) in (Annotated, Final):
        return _unwrapped(get_args(hint)[0])
    if isinstance(hint, typing.NewType):
        return _unwrapped(hint.__supertype__)
    return _unwrapped(hint.__value__) if _is_alias(hint) else hint


def _is_alias(hint: Any) -> bool:
    return type(hint).__name__ == "TypeAliasType"


def _is_plain(hint: Any) -> bool:
    """True if stored keys already have this type, and need no conversion."""
    if _is_alias(hint):
        return False  # it may refer to itself
    hint = _unwrapped(hint)
    origin = get_origin(hint)
    if origin is Literal:
        return all(_is_plain(type(value)) for value in get_args(hint))
    if origin is tuple or origin in _UNIONS:
        return all(map(_is_plain, get_args(hint)))
    cls = origin or hint
    return cls in _PLAIN or not (isinstance(cls, type) and issubclass(cls, _PLAIN))


def _typed(key: Any, hint: Any) -> Any:
    """The key as an object of the type. Raises ``ValueError`` if there is no equal one."""
    hint = _unwrapped(hint)
    origin = get_origin(hint)
    arguments = get_args(hint)
    if origin in _UNIONS:
        # An enum member also passes for a str or an int, so enums are tried first.
        for option in sorted(arguments, key=lambda each: not isinstance(each, type(Enum))):
            with suppress(ValueError):
                return _typed(key, option)
    elif origin is Literal:
        if key in arguments:
            # Return the literal itself, which may be an enum member that equals the key.
            return arguments[arguments.index(key)]
    elif origin is tuple and arguments:
        if _is_tuple(key):
            has_any_length = ... in arguments  # as in ``tuple[int, ...]``
            hints = arguments[:1] * len(key) if has_any_length else arguments
            if len(key) == len(hints):
                return tuple(map(_typed, key, hints))
    else:
        return _instance(key, origin or hint)
    raise ValueError(f"{key!r:.80} is not a valid {hint}")


def _is_tuple(key: Any) -> bool:
    return type(key) is tuple


def _instance(key: Any, cls: Any) -> Any:
    """Convert a plain key to ``cls``, or raise ``ValueError``.

    The result must equal the key, or it would refer to another row.
    """
    if cls is Any or not isinstance(cls, type) or isinstance(key, cls):
        return key
    message = f"{key!r:.80} is not a valid {cls.__name__}"
    if type(key) not in cls.__mro__:
        raise ValueError(message)
    try:
        if _is_tuple(key) and hasattr(cls, "_fields"):
            typed = cls(*(_typed(*each) for each in zip(key, _field_hints(cls), strict=True)))
        else:
            typed = cls(int=key.int) if isinstance(key, UUID) else cls(key)
    except Exception as error:  # the constructor is user code
        raise ValueError(message) from error
    if typed != key:
        raise ValueError(message)
    return typed


@lru_cache(256)
def _field_hints(cls: Any) -> tuple[Any, ...]:
    try:
        hints = typing.get_type_hints(cls)
    except NameError:
        hints = {}
    return tuple(hints.get(name, Any) for name in cls._fields)


def with_shapes_of(keys: Iterable[Any], shapes: str) -> str:
    """Add the shapes of those keys that are not plain to ``shapes``, which is JSON or empty."""
    known = json.loads(shapes or "[]")
    for shape in filter(None, map(_shape_of, keys)):
        if shape not in known and len(known) < _SHAPES_MAX:
            known.append(shape)
    return json.dumps(known) if known else ""


def _shape_of(key: Any) -> Any:
    """Return the shape of a key. For ``(Color.RED, 7)``, it lists the enum's name and ``""``."""
    if _is_tuple(key):
        shapes = list(map(_shape_of, key))
        return shapes if any(shapes) else ""
    return "" if type(key) in _PLAIN else type_name(type(key))


def key_type_from(shapes: str, where: str) -> KeyType:
    """The type of keys with the shapes that ``with_shapes_of`` has recorded."""
    hints = tuple(_hint_of(shape, where) for shape in json.loads(shapes))
    return KeyType(typing.Union[hints], is_plain=False)  # noqa: UP007  # it has any number of members


def _hint_of(shape: Any, where: str) -> Any:
    """The type for a shape. A plain shape or a missing class gives ``Any``: no conversion."""
    if isinstance(shape, list):
        return tuple[tuple(_hint_of(each, where) for each in shape)]  # type: ignore[misc]
    cls = find_imported(shape) if shape else Any
    if cls is None:
        _warn_of_class(where, shape)
    return cls or Any


@lru_cache(256)
def _warn_of_class(where: str, name: str) -> None:
    """Warn about a missing key class. The cache suppresses repeated warnings."""
    _LOGGER.warning(
        "The keys of %s come back as plain values, because the source code of the actor is missing"
        " and their class %s cannot be found. Annotate the attribute in the class body",
        *(where, name),
    )


@lru_cache(1024)
def has_source_of_init(cls: type) -> bool:
    """False if a constructor of the class may have annotations that cannot be read."""
    for base in cls.__mro__:
        init = _init_of(base)
        # Generated constructors have no source either, but they set only annotated attributes.
        if inspect.isfunction(init) and not is_generated(init):
            try:
                inspect.getsource(init)
            except (OSError, TypeError):
                return False
    return True


def _init_of(cls: type) -> Any:
    return inspect.unwrap(vars(cls).get("__init__", object.__init__))


def annotations_in_init(cls: type) -> dict[str, Any]:
    """The types in lines such as ``self.stock: fa.Map[Color, int] = fa.Map()``. Python does not
    keep these annotations, so they are read from the source code, if that is available.
    """
    found: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        init = _init_of(base)
        for name, text in _annotated_attributes(init):
            # ``get_type_hints`` evaluates the string if it is the annotation of some object.
            holder = types.SimpleNamespace(__annotations__={name: text})
            with suppress(Exception):  # Python never evaluates it, so it may name anything
                found |= typing.get_type_hints(holder, init.__globals__)
    return found


def _annotated_attributes(init: Any) -> Iterator[tuple[str, str]]:
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(init)))
    except (OSError, TypeError, SyntaxError):
        return
    for node in ast.walk(tree):
        match node:
            case ast.AnnAssign(ast.Attribute(ast.Name(owner), name), annotation):
                # Only attributes of the first parameter count, which is normally ``self``.
                if (owner,) == init.__code__.co_varnames[:1]:
                    yield name, ast.unparse(annotation)
