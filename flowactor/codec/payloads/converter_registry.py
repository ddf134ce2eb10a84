"""The converters that a program has registered for its own classes.

The wire form of a converted object is ``27([class name, undefined, {"$value": stored}])``, whatever
its type hint is. Its first form is undefined (``NO_FIRST_FORM``). No other value looks like this,
so a reader never has to guess whether a converter wrote it. A reader without the converter can
still show it as JSON.

Converters belong to the process, not to an ``App``, because clients and the processes of steps
encode values without an app. To keep that safe, a class can have only one converter, and built-in
formats cannot be replaced. Any cache of hooks or generated code must be cleared in
``use_new_converters``.
"""

import functools
import inspect
import pathlib
import typing
from collections.abc import Callable, Mapping
from types import FrameType
from typing import Any, Final

from cbor2 import CBORTag

from flowactor._support.lazy_classes import frozen
from flowactor._support.stack_frames import frames_from
from flowactor.codec.json.untyped import VALUE_KEY
from flowactor.codec.payloads.forms import NO_FIRST_FORM, annotated
from flowactor.codec.payloads.kinds import KINDS, base_of
from flowactor.codec.payloads.types import (
    BUILTIN,
    TEXTS,
    find_imported,
    is_enum,
    is_fielded,
    is_model,
    is_url,
    origin_of,
    same_name,
    type_name,
)
from flowactor.errors import ConfigurationError

_BUILT_IN: Final[tuple[Any, ...]] = (*BUILTIN, *TEXTS, *KINDS, pathlib.PurePath)
CONVERTER_ADVICE: Final = "Make sure that this converter's result depends only on its argument."


@frozen(slots=False)
class Converter:
    """Converts objects of ``cls`` to values that can be stored, and back."""

    cls: type
    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]

    @functools.cached_property
    def name(self) -> str:
        return type_name(self.cls)

    @functools.cached_property
    def stored_type(self) -> Any:
        """The return annotation of ``encode``. It is resolved at the first use, because it may name
        a class that is defined later.
        """
        try:
            return typing.get_type_hints(self.encode).get("return", Any)
        except Exception:  # noqa: BLE001  # a hint is only for type checkers, or this is a class
            return Any

    @functools.cached_property
    def has_typed_output(self) -> bool:
        """False if the wire form of what ``encode`` returns never needs a description."""
        return not any(self.stored_type is each for each in (Any, *BUILTIN))

    def wrap(self, stored: Any) -> CBORTag:
        """The wire form of an object, given the wire form of what ``encode`` returned."""
        return annotated(self.name, NO_FIRST_FORM, {VALUE_KEY: stored})


def call_converter(function: Callable[[Any], Any], value: Any) -> Any:
    """Call a converter's ``encode`` or ``decode``, so that ``is_in_converter`` can tell."""
    return function(value)


def is_in_converter(frame: FrameType) -> bool:
    """True if the frame runs a converter, or code that a converter has called."""
    return any(each.f_code is call_converter.__code__ for each in frames_from(frame))


CONVERTERS: Final[dict[type, Converter]] = {}
_BY_NAME: Final[dict[str, Converter]] = {}


def add_converter(converter: Converter) -> None:
    """Check a converter and add it to the table.

    Raises:
        ConfigurationError: see ``register_converter``.
    """
    cls: Any = converter.cls
    if not isinstance(cls, type) or cls is object or getattr(cls, "_is_protocol", False):
        raise ConfigurationError(
            f"register_converter: the first argument must be a concrete class, not {cls!r:.80}"
        )
    where = f"register_converter({converter.name})"
    functions: dict[str, object] = {"encode": converter.encode, "decode": converter.decode}
    for role, function in functions.items():
        if not callable(function) or inspect.iscoroutinefunction(function):
            raise ConfigurationError(
                f"{where}: {role} must be a plain function of one argument, not {function!r:.80}"
            )
    if _has_fixed_form(cls):
        raise ConfigurationError(
            f"{where}: flowactor already stores this class, and a converter would change that for"
            " the whole process. To store it differently, wrap it in a class of your own"
        )
    known = CONVERTERS.get(cls)
    if known is not None and _code_of(known) != _code_of(converter):
        raise ConfigurationError(
            f"{where}: the class already has a different converter, whose encode function is"
            f" {known.encode!r}. A class can have only one converter in a process"
        )
    CONVERTERS[cls] = _BY_NAME[converter.name] = converter
    _converter_of_class.cache_clear()


def _code_of(converter: Converter) -> list[object]:
    """Equal for two converters that the same source code has created, as a module that is imported
    twice or a notebook cell that runs again does.
    """
    return [getattr(each, "__code__", each) for each in (converter.encode, converter.decode)]


def _has_fixed_form(cls: type) -> bool:
    return issubclass(cls, _BUILT_IN) or base_of(cls) is not None or is_enum(cls) or is_url(cls)


def converter_of(hint: Any) -> Converter | None:
    """The converter of a class, if it has one. A class inherits the converter of its nearest base,
    unless it can be stored without one.
    """
    if not CONVERTERS:
        return None
    cls = origin_of(hint)
    return _converter_of_class(cls) if isinstance(cls, type) else None


@functools.lru_cache(1024)
def _converter_of_class(cls: type) -> Converter | None:
    if _has_fixed_form(cls) or is_fielded(cls) or is_model(cls):
        return CONVERTERS.get(cls)
    return next((CONVERTERS[base] for base in cls.__mro__ if base in CONVERTERS), None)


def has_converter(hint: Any) -> bool:
    return converter_of(hint) is not None


def converter_named(name: str, hint: Any) -> Converter | None:
    """The converter that has written a value with this class name. The hint finds it even if its
    class has moved to another module.
    """
    declared = converter_of(hint)
    if declared is not None and declared.name == name:
        return declared
    if found := _BY_NAME.get(name) or converter_of(find_imported(name)):
        return found
    return declared if declared is not None and same_name(name, declared.name) else None


def is_converted(value: CBORTag) -> bool:
    """True if a converter has written this annotated value."""
    _, first, rest = value.value
    return first is NO_FIRST_FORM and isinstance(rest, Mapping) and VALUE_KEY in rest
