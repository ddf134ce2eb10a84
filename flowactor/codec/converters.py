"""``register_converter``: how a program stores objects of classes that flowactor does not know."""

import sys
from collections.abc import Callable
from typing import TypeVar

from flowactor.codec.changes import descriptions
from flowactor.codec.payloads import decoder as payload_decoder
from flowactor.codec.payloads import encoder as payload_encoder
from flowactor.codec.payloads.converter_registry import Converter, add_converter
from flowactor.codec.payloads.declared_classes import declare
from flowactor.codec.payloads.value_classes import announce
from flowactor.codec.shortcuts import readers as payload_readers
from flowactor.codec.shortcuts import writers as payload_writers

T = TypeVar("T")
S = TypeVar("S")


def register_converter(cls: type[T], *, encode: Callable[[T], S], decode: Callable[[S], T]) -> None:
    """Make objects of a class storable, wherever values are allowed and however they are nested::

        fa.register_converter(Money, encode=str, decode=Money.parse)

    Call it at module level, next to the class or the workflows, so that every process that imports
    them has the converter. It applies to that class in the whole process. It also applies to
    subclasses that could not be stored otherwise, if ``decode`` restores their exact type.

    Both functions also run in workflow code and in replays, so they must be deterministic and free
    of side effects. ``decode`` also receives JSON from callers. It should raise an exception, such
    as ``ValueError``, for invalid input.

    Args:
        cls: an ordinary class, a dataclass, an attrs class or a Pydantic model.
        encode: returns a value that can be stored. If it has a return annotation, that value is
            checked against it, and JSON input is converted to it before ``decode`` is called.
        decode: rebuilds the object from that value.

    Raises:
        ConfigurationError: the class already has a different converter. Or flowactor has a fixed
            format for it, as for enums, ``datetime`` and subclasses of ``str`` or ``dict``.
    """
    converter = Converter(cls, encode, decode)
    add_converter(converter)
    # These modules cache their work for each type, which the new converter may make obsolete.
    for module in (
        descriptions,
        payload_encoder,
        payload_decoder,
        payload_writers,
        payload_readers,
    ):
        module.use_new_converters()
    declare(cls)
    if _belongs_to_program(cls, sys._getframe(1).f_globals.get("__name__", "")):  # noqa: SLF001
        announce(converter.cls)


def _belongs_to_program(cls: type, caller: str) -> bool:
    """False for a class of a library such as pandas, whose methods are not recompiled to give sets
    a fixed order. ``caller`` is the module that registers the converter.
    """
    package = cls.__module__.partition(".")[0]
    file = getattr(sys.modules.get(cls.__module__), "__file__", None) or ""
    is_library = "-packages" in file or package in sys.stdlib_module_names
    return not is_library or package == caller.partition(".")[0]
