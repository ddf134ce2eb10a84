"""Reads from a recorded call the values by which a retry recognizes the call's item.

A workflow never declares its items, so a retry only has the numbers and strings in each call's
arguments, context and target. ``pay(Person("bob"), 100)`` has the values ``'bob'`` and ``100``.
Each value is kept as its ``repr``. Booleans and None cannot name an item, and are left out.

The *target* is the workflow id to which a message goes, and is empty for a step.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import cbor2

from flowactor.codec.payloads.api import payload_to_json
from flowactor.codec.payloads.compact_form import comparable
from flowactor.codec.payloads.context_envelope import Context, context_of, without_context
from flowactor.errors import InvalidInput
from flowactor.machine.events import EarlierCall

Values = frozenset[str]

ANY_TARGET: Final = "\0"
"""The target of a new child whose id is generated. It matches a child with any id."""
HIDDEN_DATA: Final = "?"
"""Follows the digest of a function that has also captured objects whose data is not known."""


def values_of(call: EarlierCall) -> Values:
    """The values by which a call can name its item."""
    return frozenset(values_in_order(call))


def values_in_order(call: EarlierCall) -> list[str]:
    """The argument values, then the context values, and last the target."""
    found = values_of_payload(without_context(call.arguments))
    found += (repr(value) for name, value in context_in(call).items() if name)
    if call.target not in ("", ANY_TARGET):
        found.append(repr(call.target))
    return found


def context_in(call: EarlierCall) -> Context:
    """The context of a call. The empty name has a digest of the data that a lambda has captured."""
    return cbor2.loads(call.context) if call.context else context_of(call.arguments)


def arguments_in(call: EarlierCall) -> list[Any]:
    """The arguments as JSON data, which needs none of the user's classes."""
    try:
        arguments = payload_to_json(without_context(call.arguments))
    except InvalidInput:  # a message such as a cancellation has none
        return []
    return arguments if isinstance(arguments, list) else [arguments]


def values_of_payload(data: bytes) -> list[str]:
    """The values in encoded arguments, or in an encoded result."""
    with suppress(cbor2.CBORError, ValueError, RecursionError):
        return [repr(leaf) for leaf in leaves(cbor2.loads(comparable(data)))]
    return []


def leaves(value: Any) -> Iterator[object]:
    """Yield the numbers and strings in decoded data, however deeply they are nested."""
    if isinstance(value, cbor2.CBORTag):
        yield from leaves(value.value)
    elif isinstance(value, Mapping | list | tuple | set | frozenset):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from leaves(each)
    elif value not in (None, "") and not isinstance(value, bool):
        yield value


def is_string(value: str) -> bool:
    """True if ``value`` is the ``repr`` of a string.

    A string is more likely to name an item than a number, which may be a total.
    """
    return value[0] in "'\""
