"""Reads values that their writer regards as JSON, such as the arguments of a Django task.

Such a value may contain subclasses of ``str``, ``int`` and ``float``, usually enums. They are
stored with the names of their classes, like any other value, and the codec normally refuses a class
that the process has not imported. But JSON must always be readable. So if decoding fails and the
hint is ``Annotated[..., JSON_LIKE]``, the codec calls ``without_missing_classes`` and tries again.

Suppose that a view passes ``Color.RED`` from a module that the node has not imported:

1. The node validates the request. That must not run any code, so it checks the plain ``"red"``. It
   stores the bytes as they came.
2. The run decodes its input. This imports the module, and the task gets ``Color.RED``.
3. If the node or a worker has older code without this class or member, the task waits for a deploy
   (``MissingCode``). Only a class from the writer's ``__main__`` is left out, because no deploy
   could provide it.
4. A process that only looks at the task's arguments or result gets ``"red"`` if it lacks the class.

The writer thus chooses a module that the reader imports. Use the marker only where the writer can
do that anyway, as it can with the import path of a task.
"""

import enum
import pkgutil
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from attrs import evolve
from cbor2 import CBORTag

from flowactor._support.import_decimals import noting_decimals
from flowactor.codec.payloads.context import ACTIVE, STEP_INFO
from flowactor.codec.payloads.forms import ARRAYS, OBJECT_TAG, Stored
from flowactor.codec.payloads.ordinary_code import call_as_ordinary_code
from flowactor.codec.payloads.types import find_imported
from flowactor.errors import InvalidInput

JSON_LIKE: Final = "flowactor.json_like"
"""In ``Annotated``, marks a value whose subclasses of ``str``, ``int`` and ``float`` are imported
on demand. If that fails, they are read as plain values, except that a workflow or step with such an
argument waits for a deploy. Whoever writes the value can make its reader import any module.
"""
_SCRIPT_PREFIXES: Final = ("__main__.", "__mp_main__.")


class MissingCode(InvalidInput):
    """A function cannot be called yet, because this process lacks the class of an argument."""


def is_json_like(hint: Any) -> bool:
    """True if the hint itself has the marker. A marker on a nested hint does not count."""
    return any(marker is JSON_LIKE for marker in getattr(hint, "__metadata__", ()))


def without_missing_classes(wire: Any, *, may_import: bool, is_argument: bool) -> Any:
    """Copy a parsed payload, leaving out the unknown class names of its strings and numbers.

    Raises:
        MissingCode: a workflow or a step would be called with such a value.
    """
    is_executing = ACTIVE.scheduler is not None or STEP_INFO.get(None) is not None
    needs_classes = may_import and is_argument and is_executing

    def copy(part: Any) -> Any:
        if isinstance(part, ARRAYS):
            return type(part)(map(copy, part))
        if isinstance(part, Mapping):
            return {_hashable(copy(key), key): copy(item) for key, item in part.items()}
        if not (isinstance(part, CBORTag) and part.tag == OBJECT_TAG):
            return part
        match part.value:
            case [str(name), *_] if may_import and "." in name and find_imported(name) is None:
                _try_import(name)
        match part.value:
            case [str(name), value, *_] if needs_classes and _awaits_deploy(name, value):
                raise _missing_code(name, value)
            # Tags among the attributes would escape the validation if they were dropped here.
            case [str(name), str() | int() | float() as value, *attributes] if (
                "." in name and not _has_tags(attributes)
            ):
                return value if _is_missing(name, value) else part
        return CBORTag(OBJECT_TAG, copy(part.value))

    if type(wire) is not Stored:
        return copy(wire)
    # The payload comes with its stored types, and with the problem that the first attempt found.
    return evolve(wire, plain=copy(wire.plain), reading=evolve(wire.reading, problem=""))


def _hashable(changed: Any, original: Any) -> Any:
    """Return a map's changed key if it has become plain. Other copies may not be hashable."""
    return changed if isinstance(changed, str | int | float) else original


def _has_tags(part: Any) -> bool:
    if isinstance(part, Mapping):
        return _has_tags(list(part.items()))
    return any(map(_has_tags, part)) if isinstance(part, ARRAYS) else isinstance(part, CBORTag)


def _is_missing(name: str, value: object) -> bool:
    """True if this process lacks the class, or if it is an enum that cannot have this value."""
    cls = find_imported(name)
    if not isinstance(cls, enum.EnumType):
        return cls is None
    creates_members = any(
        "_missing_" in vars(base) for base in cls.__mro__ if base is not enum.Enum
    )
    members: Mapping[str, enum.Enum] = cls.__members__
    return not creates_members and all(member._value_ != value for member in members.values())


def _awaits_deploy(name: str, value: object) -> bool:
    if "." not in name or name.startswith(_SCRIPT_PREFIXES):
        return False
    return isinstance(value, str | int | float) and _is_missing(name, value)


def _missing_code(name: str, value: object) -> MissingCode:
    if find_imported(name) is None:
        return MissingCode(f"an argument has the class {name}, which cannot be imported")
    return MissingCode(f"an argument has the value {value!r}, which the enum {name} lacks")


def _try_import(name: str) -> None:
    def resolve() -> None:
        with noting_decimals():  # the module may also have tasks
            pkgutil.resolve_name(name)

    with suppress(Exception):  # a module may raise anything
        call_as_ordinary_code(resolve)
