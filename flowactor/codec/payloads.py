"""The codec of user values: inputs, results, signals, variables, fields of exceptions.

``payload_types`` defines the wire form; ``payload_encoder`` and ``payload_decoder`` convert to and
from it, and ``payload_writers`` and ``payload_readers`` do the same faster for ordinary values. The
functions here add error messages that name the place. Equal values of one type have equal bytes on
every node, whatever its hash seed (rule *canonical_bytes*), because standbys compare bytes.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar, TypeVarTuple

import cbor2

from flowactor.codec import numpy_values
from flowactor.codec.blob_ids import BLOB_KEY_PREFIX, without_blob_keys
from flowactor.codec.cbor import count_opening_bytes, has_too_many_collections, load_one
from flowactor.codec.compact_form import expanded, may_have_short_models
from flowactor.codec.context_envelope import context_of, without_context
from flowactor.codec.declared_classes import declare
from flowactor.codec.payload_context import (
    ACTIVE,
    CALL,
    COMPACT_VALUES,
    FAITHFUL_VALUES,
    NUMPY_VALUES,
    blob_advice,
)
from flowactor.codec.payload_decoder import from_wire
from flowactor.codec.payload_encoder import locate, to_wire
from flowactor.codec.payload_forms import (
    DEPTH_MAX,
    EXACT_VALUES,
    NO_FIRST_FORM,
    annotated,
    first_form_of,
    in_first_form,
    is_annotated,
    with_payloads,
)
from flowactor.codec.payload_guard import from_caller
from flowactor.codec.payload_json import from_json_form, to_json_form
from flowactor.codec.payload_readers import reader_of
from flowactor.codec.payload_types import TypeMismatch
from flowactor.codec.payload_writers import head, writer_of
from flowactor.codec.truncation import shown
from flowactor.errors import InvalidInput, UnencodableValue, WorkflowMisuse
from flowactor.limits import COLLECTIONS_MAX, LEVEL, PAYLOAD_BYTES_MAX

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

LEFT_OUT: Final = object()
"""An argument that was left out, although a later one is given."""
_ARRAY: Final = 0x80
_TAG: Final = b"\xd8"
_DEFAULT: Final = "default"
_LEFT_OUT_BYTES: Final = cbor2.dumps(annotated(_DEFAULT, NO_FIRST_FORM))
_TOO_DEEP: Final = f"it is nested more than {DEPTH_MAX} levels deep, which cannot be stored"
_TOO_MANY: Final = (
    f"it has more than {COLLECTIONS_MAX} lists, maps and objects: pass it as bytes, or store it"
    " with fa.Blobs and pass the reference"
)
_JSON_STRING: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
_FLAT: Final = frozenset({str, int, bool, bytes, type(None)})


def encode_payload(
    value: Any, hint: Any, where: str, *, level: int = LEVEL, compact: bool = True
) -> bytes:
    """Encode ``value`` in the cheapest form that ``level`` allows. Use ``encode_exact`` for
    anything but the arguments and results of steps, and the result of a run.

    Args:
        value: any type in the table of ``payload_types``.
        hint: the declared type. With None or ``Any``, type names are written where they are needed.
        where: describes the value in error messages: ``"result of step charge_card"``.
        level: that at which the run started. Below ``EXACT_VALUES`` the payload has the form of the
            first release.
        compact: use the form of ``compact_form`` if the level allows it. A request never has it.

    Raises:
        UnencodableValue: a part of it cannot be stored; names the type and the path.
        InvalidInput: it does not match the hint, or is larger than ``PAYLOAD_BYTES_MAX``.
    """
    kind = type(value)
    if kind in _FLAT and (hint is kind or hint is None or hint is Any):
        return _write(value, where, level)
    if hint is None:
        hint = Any
    if data := _write_quickly(b"", ((value, hint),), level, compact):
        return data
    return _write(_encode_value(value, hint, "$", where, level), where, level)


def encode_exact(value: Any, hint: Any, where: str, *, level: int = LEVEL) -> bytes:
    """Like ``encode_payload``, but never in the compact form. This is for bytes that are hashed or
    compared, that a node checks as input, or that an older node may have to read.
    """
    return encode_payload(value, hint, where, level=level, compact=False)


def encode_unlimited(value: Any, where: str) -> bytes:
    """Like ``encode_exact`` without a hint, for a value of any size that never enters the log."""
    return _write(_encode_value(value, Any, "$", where, LEVEL), where, is_limited=False)


def for_request(encode: Callable[[*Ts], T], /, *args: *Ts) -> T:
    """Call ``encode`` for a client. Objects of undeclared classes get a form that the node can read
    without running their code. In workflow code it changes nothing.
    """
    before, CALL.is_request = CALL.is_request, ACTIVE.scheduler is None
    try:
        return encode(*args)
    finally:
        CALL.is_request = before


def decode_payload(data: bytes, hint: Any, where: str, *, is_from_caller: bool = False) -> Any:
    """Decode ``data`` to a new value that is not shared. ``is_from_caller`` adds the checks of
    ``payload_guard``.

    Raises:
        InvalidInput: the bytes are not a payload, or the value does not match the hint; names the
            path of the field. No type is converted, except int to float.
    """
    if is_from_caller:
        check_collections(data, where)
    plain = _read(data, where)
    kind = type(plain)
    if kind in _FLAT and (hint is kind or hint is None or hint is Any):
        return plain
    source = "cbor" if is_from_caller else ""
    short = not source and _allows_short_models(data)
    return _decode_value(plain, Any if hint is None else hint, "$", where, source, short=short)


def decode_untyped(data: bytes) -> Any:
    """Decode a recorded payload without its type hints. A value or an argument whose class this
    process lacks is returned as JSON, and an argument that was left out is ``...``.

    Raises:
        InvalidInput: the bytes are not a payload.
    """
    return _untyped(_read_expanded(data, "payload"))


def _untyped(plain: Any) -> Any:
    if type(plain) is list:
        return list(map(_untyped, plain))
    if is_annotated(plain) and plain.value[0] == _DEFAULT:
        return ...
    try:
        return from_wire(plain, Any)
    except TypeMismatch:
        return _to_json(plain)


def decode_fields(data: bytes, where: str) -> dict[str, Any]:
    """Decode the fields of an exception. A field that this process cannot read, because it lacks
    the class for example, is replaced by a description.

    Raises:
        InvalidInput: the bytes are not a payload of fields.
    """
    plain = _read_expanded(data, where)
    with suppress(TypeMismatch):
        fields: dict[str, Any] = from_wire(plain, dict[str, Any])
        return fields
    plain = plain.value[1] if is_annotated(plain) else plain
    if not isinstance(plain, Mapping):
        raise InvalidInput(f"{where}: expected a map, got {shown(plain)}")
    return {
        name: list(map(_readable, item)) if isinstance(item, list | tuple) else _readable(item)
        for name, item in plain.items()
    }


def _readable(plain: Any) -> Any:
    try:
        return from_wire(plain, Any)
    except TypeMismatch as error:
        return f"<{error.text}>"


def encode_arguments(
    values: Sequence[Any],
    hints: Mapping[str, Any],
    where: str,
    *,
    level: int = LEVEL,
    compact: bool = False,
) -> bytes:
    """Encode the arguments of a call as an array. ``hints`` are the types by parameter name, in
    order; there may be fewer values than parameters. For ``level`` and ``compact`` see
    ``encode_payload``.
    """
    if not _FLAT.issuperset(map(type, values)):
        before = head(_ARRAY, min(len(values), len(hints)))
        if data := _write_quickly(
            before, zip(values, hints.values(), strict=False), level, compact
        ):
            return data
    plain: list[Any] = []
    for value, (name, hint) in zip(values, hints.items(), strict=False):
        if type(value) in _FLAT and hint is type(value):
            plain.append(value)
        elif value is LEFT_OUT:
            plain.append(annotated(_DEFAULT, NO_FIRST_FORM))
        else:
            plain.append(_encode_value(value, hint, f"$.{name}", where, level))
    return _write(plain, where, level)


def decode_arguments(
    data: bytes, hints: Mapping[str, Any], required: int, where: str, *, strict: bool = False
) -> tuple[Any, ...]:
    """Decode arguments that ``encode_arguments`` encoded. ``strict`` is for arguments from a
    caller. It adds the checks of ``payload_guard``, and refuses fields that their class does not
    have. Recorded values drop such fields. A context is validated and left out.

    Raises:
        InvalidInput: there are too few or too many, or one does not match its type; names the path,
            ``$.order.amount``.
    """
    if strict:
        check_collections(data, where)
    if data[:1] == _TAG:
        context_of(data)  # whoever reads the context later can rely on this check
        data = without_context(data)
    plain = _read(data, where)
    if type(plain) is list and _are_flat(plain, hints):
        return tuple(plain)
    short = not strict and _allows_short_models(data)
    return _arguments(plain, hints, required, where, strict=strict, short=short)


def check_collections(data: bytes, where: str) -> None:
    """Raise ``InvalidInput`` if decoding a caller's payload would take too much memory."""
    if has_too_many_collections(data):
        raise InvalidInput(f"{where}: {_TOO_MANY}")


def payload_from_json(
    source: Any, hints: Mapping[str, Any], where: str, *, required: int | None = None
) -> bytes:
    """Encode the arguments of a call that are given as JSON.

    An array contains the arguments in order. Any other value is the only argument.

    Args:
        source: a JSON text, or the parsed value.
        hints: types by parameter name, in order.
        where: describes the arguments in error messages.
        required: the number of mandatory arguments; None means all.

    Raises:
        InvalidInput: the text is not JSON, or a value does not match its type; names the path of
            the field.
    """
    if isinstance(source, str):
        source = parse_json(source, where)
    try:
        plain = from_json_form(source if isinstance(source, list) else [source])
    except RecursionError:
        raise InvalidInput(f"{where}: {_TOO_DEEP}") from None
    count = len(hints) if required is None else required
    return encode_arguments(_arguments(plain, hints, count, where, from_json=True), hints, where)


def parse_json(text: str, where: str) -> Any:
    """Parse JSON from a caller.

    Raises:
        InvalidInput: it is not JSON, is nested too deeply, or has too many collections.
    """
    if _opens_too_many(text) and _opens_too_many(_JSON_STRING.sub("", text)):
        raise InvalidInput(f"{where}: {_TOO_MANY}")
    try:
        return json.loads(text)
    except ValueError as error:
        raise InvalidInput(f"{where}: not JSON: {error}") from None
    except RecursionError:
        raise InvalidInput(f"{where}: {_TOO_DEEP}") from None


def _opens_too_many(text: str) -> bool:
    return len(text) > COLLECTIONS_MAX and text.count("[") + text.count("{") > COLLECTIONS_MAX


def payload_to_json(data: bytes) -> Any:
    """Convert a payload to JSON without knowing its types: times become ISO 8601 text, bytes become
    base64, and objects of a union have their type name as ``"$type"``. The result is for display,
    so the keys of blobs are hidden.

    Raises:
        InvalidInput: the bytes are not a payload.
    """
    value = _to_json(_read_expanded(data, "payload"))
    return without_blob_keys(value) if BLOB_KEY_PREFIX.encode() in data else value


def _to_json(plain: Any) -> Any:
    try:
        return to_json_form(plain)
    except (ValueError, TypeError, LookupError) as error:
        raise InvalidInput(f"payload: it is malformed: {error}") from error


def at_level(value: T, level: int) -> T:
    """A record of flowactor's own, or a payload, in the form that all nodes of a group at ``level``
    can read.

    Raises:
        UnencodableValue: it contains a value that nodes of that level cannot read.
    """
    if level >= NUMPY_VALUES:
        return value
    try:
        return in_first_form(value) if level < EXACT_VALUES else with_payloads(value, _no_numpy)
    except LookupError as error:
        raise UnencodableValue(
            f"a value of type {error.args[0]} can be stored once all nodes are upgraded"
        ) from None


def _no_numpy(data: bytes) -> bytes:
    if name := numpy_values.name_in(data):
        raise LookupError(name)
    return data


def _are_flat(values: Sequence[Any], hints: Mapping[str, Any]) -> bool:
    """True if there is a value for each hint, of just that type, which needs no conversion."""
    kinds = [*map(type, values)]
    return _FLAT.issuperset(kinds) and kinds == [*hints.values()]


def _arguments(
    plain: Any,
    hints: Mapping[str, Any],
    required: int,
    where: str,
    *,
    from_json: bool = False,
    strict: bool = False,
    short: bool = False,
) -> tuple[Any, ...]:
    if not isinstance(plain, list | tuple):
        raise InvalidInput(f"{where}: expected an array of arguments, got {shown(plain)}")
    if plain and not hints:
        raise InvalidInput(f"{where}: it takes no arguments, {len(plain)} given")
    if not required <= len(plain) <= len(hints):
        listed = ", ".join(hints)
        given = f"{len(plain)} argument{'s' * (len(plain) != 1)} given"
        raise InvalidInput(f"{where}: {given}, the parameters are: {listed}")
    source = "json" if from_json else "cbor" if strict else ""
    return tuple(
        item
        if type(item) in _FLAT and hint is type(item) and not from_json
        else LEFT_OUT
        if is_annotated(item) and item.value[0] == _DEFAULT
        else _decode_value(item, hint, f"$.{name}", where, source, strict=strict, short=short)
        for item, (name, hint) in zip(plain, hints.items(), strict=False)
    )


def _write_quickly(
    before: bytes, values: Iterable[tuple[Any, Any]], level: int, compact: bool
) -> bytes | None:
    """Encode values with their hints by generated code. None if the reference has to do it."""
    if level < EXACT_VALUES:
        return None
    out, depth, outer = bytearray(before), 1 if before else 0, CALL.level
    compact = compact and level >= COMPACT_VALUES and not CALL.is_request
    if level < FAITHFUL_VALUES:
        CALL.level = level
    try:
        for value, hint in values:
            if value is LEFT_OUT and before:
                out += _LEFT_OUT_BYTES
            else:
                writer_of(hint, compact)(value, out, depth)
    except WorkflowMisuse:  # a call that was not awaited reports itself only once
        raise
    except Exception:  # noqa: BLE001  # the reference finds the message and the path
        return None
    finally:
        CALL.level = outer
    return bytes(out) if len(out) <= PAYLOAD_BYTES_MAX else None


def _encode_value(value: Any, hint: Any, root: str, where: str, level: int) -> Any:
    if level < FAITHFUL_VALUES:
        before, CALL.level = CALL.level, level
        try:
            return _encode_value(value, hint, root, where, LEVEL)
        finally:
            CALL.level = before
    try:
        return to_wire(hint)(value)
    except TypeMismatch as error:
        found = locate(value, hint, error)
    except RecursionError:
        found = TypeMismatch(
            f"a value that contains itself, or is nested more than {DEPTH_MAX} levels deep,"
            " cannot be stored",
            unencodable=True,
        )
    except (cbor2.CBORError, AttributeError, TypeError, ValueError) as error:
        found = TypeMismatch(f"{type(error).__name__}: {error}")
    path = "" if root == "$" and not found.path else f"{root}{found.path}: "
    cls = UnencodableValue if found.unencodable else InvalidInput
    raise cls(f"{where}: {path}{found.text}")


def _decode_value(
    plain: Any,
    hint: Any,
    root: str,
    where: str,
    source: str,
    *,
    strict: bool = False,
    short: bool = False,
) -> Any:
    """Decode a wire form. ``source`` is as in ``from_caller``, or empty for a recorded value.
    ``short`` is true if it may contain short models.
    """
    if source:
        declare(hint)
    try:
        if not source:
            return reader_of(hint, False, short)(plain)
        if source == "cbor":
            return from_caller(source, reader_of(hint, strict, False), plain)
    except Exception:  # noqa: BLE001, S110  # the reference finds the message and the path
        pass
    try:
        if not source:
            return from_wire(expanded(plain) if short else plain, hint)
        return from_caller(source, from_wire, plain, hint, source == "json", strict)
    except TypeMismatch as error:
        raise InvalidInput(f"{where}: {root}{error.path}: {error.text}") from error.__cause__


def _write(plain: Any, where: str, level: int = LEVEL, *, is_limited: bool = True) -> bytes:
    try:
        if level < EXACT_VALUES:
            plain = first_form_of(plain)
        data = cbor2.dumps(plain, canonical=True)
    except (cbor2.CBORError, ValueError, TypeError, RecursionError) as error:
        path = _path_to_text(plain, level) if isinstance(error, UnicodeEncodeError) else ""
        at = f"${path}: " if path else ""
        raise UnencodableValue(f"{where}: {at}cannot be stored: {error}") from error
    except LookupError as error:
        raise UnencodableValue(
            f"{where}: a value of type {error.args[0]} cannot be stored by a run that started"
            " before all nodes were upgraded"
        ) from None
    if len(data) > PAYLOAD_BYTES_MAX and is_limited:
        raise InvalidInput(
            f"{where}: {len(data)} bytes are more than the {PAYLOAD_BYTES_MAX} allowed"
            + blob_advice(level)
        )
    if len(data) > DEPTH_MAX and type(plain) not in _FLAT and _may_be_too_deep(data):
        try:
            load_one(data, depth_max=DEPTH_MAX)
        except Exception:  # noqa: BLE001  # cbor2 raises errors of several types
            raise UnencodableValue(f"{where}: {_TOO_DEEP}") from None
    return data


def _may_be_too_deep(data: bytes) -> bool:
    """Each level begins with the first byte of an array, a map or a tag."""
    return count_opening_bytes(data) >= DEPTH_MAX


def _path_to_text(plain: Any, level: int) -> str | None:
    """The path of the first text that has no UTF-8 form; None if there is none."""
    if isinstance(plain, str):
        return None if plain.encode("utf-8", "ignore").decode() == plain else ""
    if isinstance(plain, cbor2.CBORTag):
        return _path_to_text(plain.value[1], level)
    if level >= FAITHFUL_VALUES and not isinstance(plain, Mapping | list | tuple):
        return None  # older runs get the ``TypeError`` of ``enumerate``
    items = plain.items() if isinstance(plain, Mapping) else enumerate(plain)
    for key, item in items if isinstance(plain, Mapping | list | tuple) else ():
        if (path := _path_to_text(item, level)) is not None:
            return f"[{key!r}]{path}"
    return None


def _allows_short_models(data: bytes) -> bool:
    """Callers never send short models, which would evade the limit on the number of collections."""
    return may_have_short_models(data) and not CALL.source


def _read_expanded(data: bytes, where: str) -> Any:
    data = without_context(data)
    plain = _read(data, where)
    return expanded(plain) if _allows_short_models(data) else plain


def _read(data: bytes, where: str) -> Any:
    try:
        return load_one(data, depth_max=DEPTH_MAX)
    except Exception as error:
        # cbor2 raises its own errors, and ValueError, EOFError or RecursionError on hostile input.
        raise InvalidInput(f"{where}: undecodable bytes: {error}") from error
