"""``App(searchable=)``: the context keys that become search attributes.

The state machine cannot read an encrypted context. So the node that proposes a start, or the end of
an actor's message, extracts the attributes before it seals the values. Replays do not compare them,
so an app can change its keys while runs are open.
"""

import logging
from collections.abc import Iterable
from typing import Final

from flowactor.codec.payloads.context_envelope import context_of
from flowactor.errors import InvalidInput
from flowactor.machine.retention.attributes import Attributes, encode_attributes

_RESERVED: Final = ("polling", "queue", "schedule")


def checked_searchable(given: object) -> tuple[str, ...]:
    """Raise ``InvalidInput`` unless these are names that attributes can have."""
    names = list(given) if isinstance(given, Iterable) and not isinstance(given, str) else [None]
    if not all(isinstance(name, str) for name in names):
        raise InvalidInput(
            f"searchable is {given!r:.80}, but it must be a list of context keys: write"
            ' searchable=["tenant"]'
        )
    if reserved := [name for name in names if name in _RESERVED]:
        raise InvalidInput(
            f"searchable: flowactor sets the attribute {reserved[0]!r} itself: use another key"
        )
    return tuple(name for name, _ in encode_attributes(dict.fromkeys(names, "")))


def context_attributes(searchable: tuple[str, ...], arguments: bytes) -> Attributes:
    """The attributes for a call with these plain arguments, whose context has been validated."""
    context = context_of(arguments)
    found = list[tuple[str, str]]()
    for name in filter(context.__contains__, searchable):
        try:
            found += encode_attributes({name: context[name]})
        except InvalidInput:  # the message has the value, which may be confidential
            logging.getLogger("flowactor").warning(
                "the value of %r in the context is too long for a search attribute, so a search"
                " will not find this run by it: use a shorter value",
                name,
            )
    return tuple(found)
