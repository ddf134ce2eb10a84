"""Decides whether two calls of a workflow have the same input.

Starts with the same id and ``fa.run`` both use this definition. Two inputs are the same if they are
equal except for:

- the order of a dict;
- names and enum values that have changed, as a replay would follow them;
- a parameter or a field that one input lacks, if the other has its default;
- a default that neither caller sent, such as the current time.

A Pydantic model knows which fields were sent. An object of another class does not, so all its
fields count, except those with a default factory and ``compare=False`` or ``init=False``. The state
machine recognizes two cases without the classes: equal digests and equal fingerprints.

For example, a client repeats a start after ``Order`` has gained the field ``gift=False``. The bytes
differ, but both inputs decode to equal objects. Each input is decoded twice (``_Part``): a value
that differs between the two decodings came from a default factory, and is ignored.

A wrong True silently gives a caller the result for another input. So equal objects are not enough
if decoding has dropped a field (``_is_complete``), and after an error only the encoded values are
compared.
"""

import dataclasses
from collections import Counter
from collections.abc import Hashable, Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import attrs

from flowactor.codec.changes.descriptions import is_unchanged, stored_types
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.changes.envelope import split_description
from flowactor.codec.changes.new_fields import with_new_fields_unset
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.compact_form import comparable
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.payloads.types import is_fielded, is_model
from flowactor.errors import InvalidInput
from flowactor.workflow.engine.signatures import Signature

_FLAT: Final = frozenset({str, int, bool, bytes, type(None)})
_WHERE: Final = "the input"


class _Part(NamedTuple):
    """A part of an input, decoded twice.

    Attributes:
        value: as it was sent.
        again: here, a model's field does not count as sent if the other input lacks it. It also
            differs from ``value`` where decoding has filled in a default such as ``uuid4()``.
    """

    value: Any
    again: Any

    def attribute(self, name: str) -> "_Part":
        return _Part(getattr(self.value, name, None), getattr(self.again, name, None))

    def items(self) -> list["_Part"]:
        return list(map(_Part, self.value, self.again))

    def entries(self) -> dict[Any, "_Part"]:
        parts = map(_Part, self.value.values(), self.again.values())
        keys = (key if type(key) is str else _encoded(key) for key in self.again)
        return dict(zip(keys, parts, strict=True))


def is_same_input(signature: Signature, recorded: bytes, given: bytes) -> bool:
    """True if two payloads are the same input for this function. It runs code of users' classes."""
    recorded, given = without_context(recorded), without_context(given)
    if recorded == given:
        return True
    try:
        first, second = _decoded(signature, recorded, given), _decoded(signature, given, recorded)
        count = max(len(first.value), len(second.value))
        arguments = (_completed(signature, each.items(), count) for each in (first, second))
        return (
            all(map(_is_same, *arguments))
            and _is_complete(signature, recorded, first.value)
            and _is_complete(signature, given, second.value)
        )
    except Exception:  # noqa: BLE001  # users' classes may raise anything
        return comparable(recorded) == comparable(given)


def values_fingerprint(signature: Signature, data: bytes) -> bytes:
    """A digest that is equal for the same input, if only one of the two is at hand.

    It leaves out what has its default, so it survives a new field or parameter. It does not survive
    a renamed field.
    """
    values = _values(signature, without_context(data))
    sent = [
        (index, _essence(value))
        for index, (name, value) in enumerate(zip(signature.names, values, strict=False))
        if value is not payloads.LEFT_OUT and not _is_default(value, signature.defaults, name)
    ]
    return blake2b(ascii(sent).encode(), digest_size=16).digest()


def _is_default(value: Any, defaults: Mapping[str, Any], name: str) -> bool:
    return name in defaults and type(value) in _FLAT and _is_equal(value, defaults[name])


def _essence(value: Any) -> object:
    """A value without the order of its dicts and without its defaults. Its ``repr`` is stable."""
    kind = type(value)
    if kind in _FLAT:
        return value
    if is_model(kind):
        fields = {name: getattr(value, name, None) for name in kind.model_fields}
        # A mutable default may have been changed afterwards, so its content still counts.
        sent = {
            name: each
            for name, each in fields.items()
            if name in value.model_fields_set or not (_is_immutable(each) or _is_empty(each))
        }
        others = (value.__pydantic_extra__, value.__pydantic_private__)
        return kind.__name__, _essence(sent), *map(_essence, others)
    if is_fielded(kind):
        return kind.__name__, _essence(dict(_sent_fields(value)))
    if kind is list or isinstance(value, tuple):
        return [*map(_essence, value)]
    if kind is dict:
        return dict(sorted((_encoded(key), _essence(each)) for key, each in value.items()))
    return (_encoded(value),)


def _sent_fields(value: Any) -> Iterator[tuple[str, Any]]:
    """The fields of a dataclass or an attrs class, except for those that have their default."""
    kind = type(value)
    declared: Any = attrs.fields(kind) if attrs.has(kind) else dataclasses.fields(kind)
    defaults = {field.name: field.default for field in declared}
    for name, ignores_default in _fields(kind, is_default=False):
        each = getattr(value, name, None)
        is_ignored = ignores_default and _is_immutable(each)
        if not (is_ignored or _is_default(each, defaults, name)):
            yield name, each


def _is_empty(value: Any) -> bool:
    return type(value) in (list, dict, set) and not value


def _decoded(signature: Signature, data: bytes, other: bytes) -> _Part:
    """Decode ``data`` twice. The second time, model fields that ``other`` lacks count as unset."""
    return _Part(_values(signature, data), _values(signature, with_new_fields_unset(data, other)))


def _values(signature: Signature, data: bytes) -> tuple[Any, ...]:
    return payloads.decode_arguments(
        data, signature.hints, signature.required, _WHERE, parameters=signature.parameters
    )


def _completed(signature: Signature, arguments: list[_Part], count: int) -> Iterator[_Part]:
    """The first ``count`` arguments, with the defaults of those that are missing."""
    for index, name in enumerate(signature.names[:count]):
        # ``LEFT_OUT`` marks a skipped parameter whose default cannot be stored.
        if index < len(arguments) and arguments[index].value is not payloads.LEFT_OUT:
            yield arguments[index]
            continue
        default = signature.defaults[name]
        hint = signature.hints[name]
        try:  # the default 0 of a float becomes 0.0, as it does when it is sent
            default = payloads.decode_payload(
                payloads.encode_exact(default, hint, name), hint, name
            )
        except InvalidInput:
            default = payloads.LEFT_OUT
        yield _Part(default, default)


def _is_same(a: _Part, b: _Part, *, is_default: bool = False) -> bool:
    """Compare the corresponding parts of two inputs, recursively.

    ``is_default`` says that neither caller sent this part. A mutable default may have been changed
    afterwards, so its content still counts.
    """
    kind = type(a.value)
    if a.value is b.value:
        return True
    if _is_immutable(a.value) and _is_immutable(b.value):
        # If two decodings of one input differ, a default factory has made the value.
        is_filled_in = not (_is_equal(a.value, a.again) and _is_equal(b.value, b.again))
        return is_default or is_filled_in or _is_equal(a.value, b.value)
    if kind is not type(b.value):
        return False
    if is_model(kind):
        return _is_same_model(a, b)
    if is_fielded(kind):
        return all(
            _is_same(a.attribute(name), b.attribute(name), is_default=ignores_default)
            for name, ignores_default in _fields(kind, is_default=is_default)
        )
    if kind is list or isinstance(a.value, tuple):
        return len(a.value) == len(b.value) and all(map(_is_same, a.items(), b.items()))
    if kind is dict:
        left = a.entries()
        right = b.entries()
        return left.keys() == right.keys() and all(_is_same(left[x], right[x]) for x in left)
    return _is_equal(a.again, b.again)


def _is_same_model(a: _Part, b: _Part) -> bool:
    if a.again.model_fields_set != b.again.model_fields_set:
        return False  # ``exclude_unset`` would tell them apart
    for name in type(a.value).model_fields:
        left = a.attribute(name)
        right = b.attribute(name)
        sent_in_a = name in a.value.model_fields_set
        sent_in_b = name in b.value.model_fields_set
        if sent_in_a != sent_in_b:  # a new field, which was sent and must equal its default
            left, right = _Part(left.again, left.again), _Part(right.again, right.again)
        if not _is_same(left, right, is_default=not (sent_in_a or sent_in_b)):
            return False
    others = ("__pydantic_extra__", "__pydantic_private__")
    return all(_is_same(a.attribute(name), b.attribute(name)) for name in others)


def _fields(cls: Any, *, is_default: bool) -> Iterator[tuple[str, bool]]:
    """The name of each field, and whether its value counts as a default that was not sent."""
    if attrs.has(cls):
        for attribute in attrs.fields(cls):
            has_factory = hasattr(attribute.default, "factory")
            yield (
                attribute.name,
                has_factory and (is_default or not (attribute.eq and attribute.init)),
            )
    else:
        for field in dataclasses.fields(cls):
            has_factory = field.default_factory is not dataclasses.MISSING
            yield field.name, has_factory and (is_default or not (field.compare and field.init))


def _is_immutable(value: Any) -> bool:
    """True for a single value that cannot be changed, such as a string, a time or a UUID."""
    kind: Any = type(value)
    if kind in _FLAT:
        return True
    has_parts = is_model(kind) or is_fielded(kind) or isinstance(value, tuple | frozenset)
    return not has_parts and isinstance(value, Hashable) and kind.__hash__ is not object.__hash__


def _is_equal(a: Any, b: Any) -> bool:
    """Unlike ``==``, this tells 1 from True, and works for NaN and for arrays."""
    if type(a) is not type(b):
        return False
    return bool(a == b) if type(a) in _FLAT else _encoded(a) == _encoded(b)


def _encoded(value: Any) -> bytes:
    """Return bytes that do not depend on the form of the encoding or on the order of dicts."""
    return comparable(payloads.encode_unlimited(value, _WHERE))


def _is_complete(signature: Signature, data: bytes, values: tuple[Any, ...]) -> bool:
    """False if decoding has dropped a field that the class lacks on this node. The inputs may
    differ in that field.
    """
    description = split_description(data)[1]  # of the classes with which the input was written
    if description and _has_changed(signature, description):
        with noting_differences() as differences:
            _values(signature, data)
        return not differences.has_dropped
    # No rename is known, so every name and scalar of the input must survive a round trip.
    encoded = payloads.encode_arguments(values, signature.hints, _WHERE)
    before, after = (Counter(_atoms(payloads.payload_to_json(each))) for each in (data, encoded))
    return before <= after


def _has_changed(signature: Signature, description: bytes) -> bool:
    """True if an input was written for other classes or parameters, so its names may differ."""
    types = stored_types(description)
    if types.parameters is not None and types.parameters.current != signature.names:
        return True
    # ``types_tail`` describes the classes alone, without the parameters.
    return bool(types.types_tail) and not is_unchanged(
        types.types_tail, (*signature.hints.values(),)
    )


def _atoms(shown: Any) -> Iterator[object]:
    """Yield the field names and scalars in a JSON value, without class names."""
    if isinstance(shown, dict):
        for name, item in shown.items():
            if name != "$type":
                yield name
                yield from _atoms(item)
    elif isinstance(shown, list):
        for item in shown:
            yield from _atoms(item)
    else:
        yield shown if shown == shown else "NaN"  # noqa: PLR0124  # NaN is not equal to itself
