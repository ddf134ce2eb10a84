"""Validates the values in the history that a client sends for a fork.

The client builds a fork's history from the origin's history, so the node cannot trust it.
``refusals_in`` finds the values that would be refused as input. ``check_recorded`` then accepts
those that the origin really has recorded.

A replay decodes these values, so like any other input they must not run code of undeclared classes.
Their types are not known before the replay, so each object is checked against the class it names.

An import is checked only for the cost of its values. A genuine export may contain objects that need
their constructor, and there is no original run to compare it with.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import chain
from typing import Any, Final

import attrs
from attrs import evolve
from cbor2 import CBORTag

from flowactor.codec import records
from flowactor.codec.cbor import load_one
from flowactor.codec.changes.envelope import without_description
from flowactor.codec.payloads.api import check_collections
from flowactor.codec.payloads.compact_form import expanded, may_have_short_models
from flowactor.codec.payloads.declared_classes import is_declared
from flowactor.codec.payloads.decoder import from_wire
from flowactor.codec.payloads.forms import DEPTH_MAX
from flowactor.codec.payloads.guard import check_hashing, from_caller, with_work_limit
from flowactor.codec.payloads.types import TypeMismatch, find_imported
from flowactor.codec.sealing import Sealer, key_id_of
from flowactor.errors import InvalidInput, MalformedDataError, by_code
from flowactor.machine.forks.plan import ForkedFrom
from flowactor.machine.forks.plan_values import listed_values
from flowactor.machine.replies import Rejected
from flowactor.machine.requests import ForkRun
from flowactor.protocol.requests import ExportHistory, HistoryPart, Request
from flowactor.protocol.validation import Serve

_TAG_BYTE: Final = b"\x1b"
"""Every encoding of the tag that names a class ends with this byte."""
_CONTAINERS: Final = (Counter, OrderedDict, deque)
"""These classes run no app code, and their content may be readable only with its type hint."""
_COPIES_MAX: Final = 40
"""An exception group holds its members as bytes, which are copied once for each level."""


def refusals_in(record: object) -> dict[bytes, str]:
    """Return the payloads in a record that would run undeclared code or cost too much, each with
    the reason. This function may call code of declared classes.
    """
    refusals = {}
    # A fork stores its large values in a separate list, from which they have to be restored first.
    listed: Iterator[bytes] = iter(())
    if isinstance(record, ForkRun):
        listed = listed_values(record.plan)
        record = evolve(record, plan=evolve(record.plan, values=()))
    for data in chain(dict.fromkeys(_payloads_in(record)), listed):
        try:
            check_collections(data, "a value")
            if _may_name_class(data):
                with_work_limit(_check, data)
        except (TypeMismatch, InvalidInput) as error:
            refusals[data] = str(error)
    return refusals


def check_imported(record: object, sealer: Sealer) -> None:
    """Raise ``InvalidInput`` if a payload in a record exceeds the limits on input. An encrypted
    payload was written by a node, since nobody else has the key.
    """
    for data in dict.fromkeys(_payloads_in(record)):
        if not key_id_of(data):
            check_collections(sealer.open(data), "a value in the imported history")


async def check_recorded(
    refusals: Mapping[bytes, str], origin: ForkedFrom, serve: Serve, timeout_ms: int
) -> None:
    """Accept the refused payloads of a fork if its origin has recorded them. A step without type
    hints, for example, may return an object of any class.

    Raises:
        InvalidInput: the history of the origin lacks one of them.
    """
    unmatched = dict(refusals)
    after = 0
    offset = 0
    partial_row = b""
    while unmatched:
        body = ExportHistory(origin.workflow_id, origin.run_id, after, offset, opened=True)
        part = await serve(Request.without_session(body, timeout_ms=timeout_ms))
        if isinstance(part, Rejected):
            raise by_code(part.code, part.message)
        assert isinstance(part, HistoryPart)
        if not part.pieces:
            raise InvalidInput(
                f"the fork has a value that its origin lacks: {next(iter(unmatched.values()))}"
            )
        # A page may end inside a row. The first piece of the next page then continues that row.
        rows = [partial_row + part.pieces[0], *part.pieces[1:]]
        after = part.next_after
        offset = part.next_offset
        partial_row = rows.pop() if offset else b""
        for data in _payloads_in(tuple(map(records.decode, rows))):
            unmatched.pop(data, None)


def _payloads_in(value: Any) -> Iterator[bytes]:
    """Yield the payloads in a record."""
    cls: type = type(value)
    if cls is bytes:
        yield value
    elif cls is tuple:
        for item in value:
            yield from _payloads_in(item)
    elif attrs.has(cls):
        yield from _payloads_in(attrs.astuple(value, recurse=False))


def _may_name_class(data: bytes) -> bool:
    return _TAG_BYTE in data or may_have_short_models(data)


def _check(data: bytes) -> None:
    """Check every object in a payload that names its class, including those in nested
    exceptions.
    """
    waiting = list(_decoded(data))
    nested_bytes_left = _COPIES_MAX * len(data)
    while waiting:
        match waiting.pop():
            case CBORTag() as tag:
                from_caller("cbor", _check_object, tag)
                waiting.append(_parts_of(tag))
            case list() | tuple() as items:
                waiting += items
            case Mapping() as mapping:
                waiting += (*mapping.keys(), *mapping.values())
            case bytes() as inner if _may_name_class(inner):  # exceptions in a value are records
                nested_bytes_left -= len(inner)
                if nested_bytes_left < 0:
                    raise TypeMismatch("an exception in it is nested too deeply")
                with suppress(MalformedDataError):
                    for each in filter(_may_name_class, _payloads_in(records.decode(inner))):
                        waiting += _decoded(each)
            case _:
                pass


def _decoded(data: bytes) -> tuple[Any, ...]:
    """Return the payload's wire form, or nothing if a replay could not decode it either."""
    try:
        return (expanded(load_one(without_description(data), depth_max=DEPTH_MAX)),)
    except Exception:  # noqa: BLE001  # cbor2 raises errors of several types
        return ()


def _parts_of(tag: CBORTag) -> Any:
    """Return the contents of a tag, which may contain further objects.

    A tag with three items wraps an inner tag and adds information to it. If both name the same
    class, they are one object, so the inner tag is skipped and only its content is returned.
    """
    match tag.value:
        case [name, CBORTag(value=[repeated, content]), rest] if repeated == name:
            return content, rest
        case parts:
            return parts


def _check_object(tag: CBORTag) -> None:
    """Try to decode an object of an undeclared class. Inside ``from_caller``, the decoder raises
    an error instead of running code of that class.
    """
    match tag.value:
        case [str() as name, *_]:
            cls = find_imported(name)
            if isinstance(cls, type) and cls not in _CONTAINERS and not is_declared(cls):
                check_hashing(from_wire(tag, Any))  # a type hint may put it into a set
        case _:
            pass
