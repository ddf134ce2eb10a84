"""Computes a digest of the data that a call of ``fa.compute`` receives.

An object is data if it is compared by value, or if it is a row of an ORM. Of any other object, the
public attributes count, unless it is a client, a lock or an iterator. Equal data has the same
digest in every process, whatever the order of its dicts and sets.

**Why not the codec.** Arguments are never stored, so they may have types that it refuses, and a
client may be anywhere inside them.

**Costs.** The time grows with the size of the arguments. A lambda in a loop often captures the
whole list of items, so only the beginning of a captured value counts.

Digests are stored with recorded results, so that a retry can notice a call with other data.
Changing how a value is hashed would therefore park open runs.
"""

import dataclasses
import inspect
import math
import pickle
import sys
from collections import deque
from collections.abc import ItemsView, Iterable, KeysView, Mapping, ValuesView
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from hashlib import blake2b
from itertools import islice
from pathlib import PurePath
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any, Final
from uuid import UUID

import attrs

CAPTURED_PARTS_MAX: Final = 1000
"""How many items and fields of a captured value count."""
_PART_BYTES: Final = 1024
"""The number of bytes of an array or a data frame that count as one part."""
_DEPTH_MAX: Final = 100
_RECORD_DEPTH_MAX: Final = 4
"""How deep objects without ``__eq__`` may be nested. This also ends the search in a cycle."""
_FLAT: Final = frozenset({str, int, float, bool, type(None)})
_SCALARS: Final = (float, complex, Decimal, UUID, PurePath, date, time, timedelta, type(None))
_OF_CLIENTS: Final = (
    "close",
    "aclose",
    "connect",
    "__enter__",
    "__aenter__",
    "__next__",
    "__anext__",
)
"""An object with one of these methods manages a resource, so its state is not data."""

_Seen = dict[int, tuple[object, bytes]]
"""Objects and their digests, by id."""


def inputs_of(function: object, args: tuple[Any, ...]) -> tuple[tuple[Any, ...], tuple[Any, ...]]:
    """The arguments of a call, including any bound by a partial, and the values that its function
    has captured: the object of a method, or the defaults and variables of a lambda.
    """
    if isinstance(function, partial):
        return inputs_of(function.func, (*function.args, *args, *function.keywords.values()))
    if inspect.ismethod(function):
        return args, (function.__self__,)
    if not inspect.isfunction(function):
        return args, ()
    captured = list(function.__defaults__ or ())
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            captured.append(cell.cell_contents)
    return args, tuple(captured)


def named_inputs(function: object, args: tuple[Any, ...]) -> dict[str, Any]:
    """The inputs of a call, by the names of their parameters or captured variables. The object of
    a method, or a callable object, is ``self``. The arguments that no named parameter takes are
    ``args``.
    """
    if isinstance(function, partial):
        return named_inputs(function.func, (*function.args, *args)) | function.keywords
    if inspect.ismethod(function):
        names = _parameters_of(function.__func__)[1:]
        return {"self": function.__self__} | _by_name(names, args)
    if inspect.isclass(function) or inspect.isbuiltin(function):
        return _by_name((), args)
    if not inspect.isfunction(function):
        if wrapped := getattr(function, "__wrapped__", None):  # as for Django's sync_to_async
            return named_inputs(wrapped, args)
        return {"self": function} | _by_name(_parameters_of(type(function).__call__)[1:], args)
    code = function.__code__
    inputs = dict(function.__kwdefaults__ or {})
    own_names = code.co_varnames[: code.co_argcount]
    inputs.update(zip(own_names[::-1], (function.__defaults__ or ())[::-1], strict=False))
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable has no value yet
            inputs[name] = cell.cell_contents
    return inputs | _by_name(_parameters_of(function), args)


def _parameters_of(function: Any) -> tuple[str, ...]:
    """The names of the positional parameters, which a decorator does not hide."""
    inner = inspect.unwrap(function)
    code = getattr(inner, "__code__", None)
    first = 1 if inspect.ismethod(inner) else 0
    return () if code is None else code.co_varnames[first : code.co_argcount]


def _by_name(names: tuple[str, ...], args: tuple[Any, ...]) -> dict[str, Any]:
    named = dict(zip(names, args, strict=False))
    if further := args[len(names) :]:
        named["*args" if "args" in named else "args"] = further
    return named


def data_digest(function: object, args: tuple[Any, ...], nesting: int = _RECORD_DEPTH_MAX) -> bytes:
    """Eight bytes that differ if two calls have different data. For ``nesting``, see ``_Walk``."""
    return _Walk(math.inf, {}, {}, nesting).of_call(function, args)


def digests_of(
    function: object, args: tuple[Any, ...], inputs: Mapping[str, Any]
) -> tuple[bytes, dict[str, bytes]]:
    """Return the ``data_digest`` of a call, and a digest of each of its ``named_inputs``."""
    walk = _Walk(math.inf, {}, {})
    whole = walk.of_call(function, args)
    captured = _captured_names(function, args, inputs)
    parts = {
        name: walk.of_captured(value, 1) if name in captured else walk.digest(value, 1)
        for name, value in inputs.items()
    }
    return whole, parts


def captured_objects(function: object, args: tuple[Any, ...]) -> frozenset[str]:
    """The names of the captured values that ``digest_of_arguments`` leaves out."""
    inputs = named_inputs(function, args)
    names = _captured_names(function, args, inputs)
    return frozenset(name for name in names if not _scalar_digest(inputs[name]))


def _captured_names(function: object, args: tuple[Any, ...], inputs: Mapping[str, Any]) -> set[str]:
    given_ids = {id(value) for value in inputs_of(function, args)[0]}
    return {name for name, value in inputs.items() if id(value) not in given_ids} - {
        "args",
        "*args",
    }


def digest_of_arguments(function: object, args: tuple[Any, ...]) -> bytes:
    """Like ``data_digest``, but of the captured values it covers only those that cannot change,
    such as numbers and strings.
    """
    given, captured = inputs_of(function, args)
    return data_digest(None, (*given, *filter(_scalar_digest, captured)))


def _joined(digests: Iterable[bytes]) -> bytes:
    """Ignored objects have an empty digest, so they leave no trace."""
    return _hashed(b"".join(digests), b"parts")


def _hashed(data: bytes, kind: bytes) -> bytes:
    return blake2b(data, digest_size=8, person=kind).digest()


class _Walk:
    """Hashes a value by visiting its parts.

    Args:
        room: how many more parts it may visit. It is infinite for arguments, whereas each captured
            value gets its own walk with ``CAPTURED_PARTS_MAX``.
        seen: the digests of the objects that were already visited.
        seen_captured: the same for the walks of captured values. Their digests may cover only the
            beginning of an object, so they must not be used for arguments.
        nesting: how deep it follows objects that are only partly data (``_public_data``).
    """

    def __init__(
        self, room: float, seen: _Seen, seen_captured: _Seen, nesting: int = _RECORD_DEPTH_MAX
    ) -> None:
        self._room = room
        self._nesting = nesting
        self._seen: Final = seen
        self._seen_captured: Final = seen_captured  # these digests may be incomplete

    def of_call(self, function: object, args: tuple[Any, ...]) -> bytes:
        """Hash the arguments of a call, and what its function has captured."""
        return _joined([self.digest(args, 0), self.digest(function, 0)])

    def of_captured(self, value: Any, depth: int) -> bytes:
        """Hash the beginning of a value that a function has captured."""
        seen = self._seen_captured
        return _Walk(CAPTURED_PARTS_MAX, seen, seen, self._nesting).digest(value, depth)

    def digest(self, value: Any, depth: int) -> bytes:
        """Return the digest of a value. It is empty if the value is ignored or cannot be read."""
        self._room -= 1
        try:
            if found := _scalar_digest(value):
                return found
            if id(value) not in self._seen and depth < _DEPTH_MAX:
                self._seen[id(value)] = value, b""  # a cycle ends here, and the id stays in use
                self._seen[id(value)] = value, self._of_parts(value, depth + 1)
        except Exception:  # noqa: BLE001, S110  # users' classes may raise anything
            pass
        return self._seen.get(id(value), (None, b""))[1]

    def _of_parts(self, value: Any, depth: int) -> bytes:
        """Hash a value that is not a scalar, by the first rule that applies to its class."""
        cls = type(value)  # ``isinstance`` would evaluate a lazy object
        if cls in (list, dict) and len(value) <= self._room and (found := _flat_digest(value)):
            self._room -= len(value)
            return found
        if issubclass(cls, list | tuple | deque | ValuesView):
            return _joined([self.digest(len(value), depth), *self._each(value, depth)])
        if issubclass(cls, set | frozenset | KeysView | ItemsView):
            is_whole = len(value) <= self._room  # its first items differ between processes
            items = sorted(self._each(value, depth)) if is_whole else []
            return _joined([self.digest(len(value), depth), *items])
        if issubclass(cls, partial | FunctionType | MethodType):
            return self._of_function(value, depth)
        fields = value if issubclass(cls, dict) else _fields_of(value)
        if fields is None and issubclass(cls, BaseException):
            return self.digest((cls, value.args), depth)
        if fields is None and _has_equality(cls):
            # It is compared by value, but its fields are unknown, as for an array.
            with suppress(Exception):
                return _Pickled(self._room * _PART_BYTES).digest(value)
            fields = value if issubclass(cls, Mapping) else _public(_attributes_of(value))
        if fields is None:
            return self._of_public_data(value, depth) if self._nesting else b""
        return _joined(sorted(self._each(fields.items(), depth)))

    def _of_public_data(self, value: Any, depth: int) -> bytes:
        self._nesting -= 1
        try:
            digests = self._each(_public_data(value).items(), depth)
        finally:
            self._nesting += 1
        return _joined(sorted(digests)) if digests else b""

    def _each(self, values: Iterable[Any], depth: int) -> list[bytes]:
        digests = []
        limit = None if self._room == math.inf else CAPTURED_PARTS_MAX
        for value in list(islice(values, limit)):
            if self._room <= 0:
                break
            digests.append(self.digest(value, depth))
        return digests

    def _of_function(self, function: Any, depth: int) -> bytes:
        """Hash the data that a function has captured. Its code does not count."""
        if isinstance(function, partial):
            parts = function.func, function.args, function.keywords
            return _joined(self.digest(part, depth) for part in parts)
        _, bound_values = inputs_of(function, ())
        captured = [*bound_values, *(function.__kwdefaults__ or {}).values()]
        return _joined(self.of_captured(each, depth) for each in captured)


def _flat_digest(value: list[Any] | dict[Any, Any]) -> bytes:
    """A shortcut for the rows and vectors that large arguments consist of."""
    if _FLAT.issuperset(map(type, value)):
        with suppress(ValueError):  # ``repr`` refuses long integers
            if isinstance(value, list):
                return _hashed(repr(value).encode(), b"list")
            if _FLAT.issuperset(map(type, value.values())):
                return _hashed(",".join(sorted(map(repr, value.items()))).encode(), b"dict")
    return b""


def _scalar_digest(value: Any) -> bytes:
    """The digest of a value without parts, or no bytes for any other value."""
    cls = type(value)
    if cls in (list, dict, tuple):
        return b""
    if issubclass(cls, Enum):
        return _hashed(f"{value.name or value.value}".encode(), b"enum")
    if issubclass(cls, str):
        return _hashed(str.encode(value, errors="surrogatepass"), b"str")
    if issubclass(cls, bytes | bytearray | memoryview):
        return _hashed(bytes(value), b"bytes")
    if issubclass(cls, int):
        return _hashed(hex(value).encode(), b"int")  # ``str`` refuses long integers
    if issubclass(cls, type):
        return _hashed(value.__qualname__.encode(), b"class")
    if issubclass(cls, _SCALARS):
        return _hashed(str(value).encode(errors="surrogatepass"), b"scalar")
    return b""


def _fields_of(value: Any) -> Mapping[str, Any] | None:
    """The fields that identify an object, or None if they are unknown."""
    cls: Any = type(value)
    if hasattr(cls, "_sa_class_manager"):  # SQLAlchemy; reading an attribute may send a query
        key = vars(value)["_sa_instance_state"].identity
        return _public(vars(value)) if key is None else {cls.__name__: key}
    if hasattr(cls, "_meta") and hasattr(cls, "pk"):  # Django
        return _public(vars(value)) if value.pk is None else {cls.__name__: value.pk}
    if _has_equality(cls) and dataclasses.is_dataclass(cls):
        return {x.name: getattr(value, x.name, None) for x in dataclasses.fields(cls) if x.compare}
    if attrs.has(cls) and _has_equality(cls):
        return {x.name: getattr(value, x.name, None) for x in attrs.fields(cls) if x.eq}
    if hasattr(cls, "__pydantic_fields__"):
        fields = {name: vars(value).get(name) for name in cls.__pydantic_fields__}
        return fields | (value.__pydantic_extra__ or {})
    return _attributes_of(value) if _is_record(value, _RECORD_DEPTH_MAX) else None


def _has_equality(cls: type) -> bool:
    equality: object = cls.__eq__
    return equality is not object.__eq__


def _is_record(value: object, depth: int) -> bool:
    """True for an object without ``__eq__`` that only has public data, unlike a client."""
    if not depth or _has_equality(type(value)) or inspect.ismodule(value):
        return False
    attributes = _attributes_of(value)
    return 0 < len(attributes) == len(_public(attributes)) and all(
        _has_equality(type(each)) or _scalar_digest(each) or _is_record(each, depth - 1)
        for each in attributes.values()
    )


def has_private_data(value: object) -> bool:
    """True for an object that is not a client, and has attributes that its digest leaves out."""
    return not _is_client(value) and any(name.startswith("_") for name in _attributes_of(value))


def _is_client(value: object) -> bool:
    """True if an object manages a resource, exposes a lock, or belongs to the standard library."""
    cls = type(value)
    is_standard = cls.__module__.partition(".")[0] in sys.stdlib_module_names
    if (is_standard and cls is not SimpleNamespace) or any(hasattr(cls, x) for x in _OF_CLIENTS):
        return True
    return any(hasattr(type(each), "acquire") for each in _public(_attributes_of(value)).values())


def _public_data(value: object) -> dict[str, Any]:
    """The public attributes of an object, and the private ones behind properties of their name. A
    client has none.
    """
    if _is_client(value):
        return {}
    cls, attributes = type(value), _attributes_of(value)
    public = _public(attributes)
    behind_properties = {}
    for name in attributes.keys() - public:
        # Both ``_total`` and the mangled ``_Order__total`` belong to a property ``total``.
        public_name = name.rpartition("__")[2].lstrip("_")
        if isinstance(getattr(cls, public_name, None), property):
            behind_properties[name] = attributes[name]
    return public | behind_properties


def _public(attributes: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in attributes.items() if not name.startswith("_")}


def _attributes_of(value: object) -> dict[str, Any]:
    try:
        state: Any = object.__getstate__(value)
    except TypeError:  # it is implemented in C
        return {}
    instance_dict, slots = state if isinstance(state, tuple) else (state, None)
    return {**(instance_dict or {}), **(slots or {})}


class _Pickled:
    """Hashes a value that only its class can take apart, such as an array or a data frame."""

    def __init__(self, room_bytes: float) -> None:
        self._room_bytes = max(room_bytes, _PART_BYTES)
        self._hash: Final = blake2b(digest_size=8)

    def digest(self, value: object) -> bytes:
        pickler = pickle.Pickler(self, protocol=5)
        pickler.fast = True  # otherwise the bytes depend on which parts are the same object
        with suppress(_Full):
            pickler.dump(value)
        return self._hash.digest()

    def write(self, data: Any) -> None:
        view = pickle.PickleBuffer(data).raw()
        self._hash.update(view[: int(min(len(view), self._room_bytes))])
        self._room_bytes -= len(view)
        if self._room_bytes <= 0:
            raise _Full


class _Full(Exception):
    """Stops the pickler once enough bytes have been hashed."""
