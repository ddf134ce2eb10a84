"""Finds the types of the errors inside a failure that was an exception group."""

from collections.abc import Iterator
from typing import Final

from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.codec.sealing import is_sealed
from flowactor.machine.failures import Failure

MEMBERS: Final = "exceptions"
"""The field of a group that holds its encoded members."""
CONTAINS: Final = "contains "
"""An encrypted group has a note with this beginning for the type of each member."""


def members_of(failure: Failure) -> tuple[Failure, ...]:
    """The recorded members, if the failure was an exception group."""
    if not failure.details:
        return ()
    try:
        fields = payloads.decode_payload(failure.details, None, "fields")
        members = tuple(records.decode(member) for member in fields.get(MEMBERS, ()))
    except Exception:  # noqa: BLE001  # another error, which has a field of this name
        return ()
    return members if all(isinstance(member, Failure) for member in members) else ()


def may_be_group(error_type: str) -> bool:
    """True for ``ExceptionGroup``, and for subclasses that are named like it."""
    return error_type.endswith("Group")


def member_types(failure: Failure) -> Iterator[str]:
    """The types of the errors in a group and in its nested groups, even if it is encrypted."""
    if is_sealed(failure.details):
        yield from (note.removeprefix(CONTAINS) for note in failure.notes)
    elif may_be_group(failure.error_type):
        for member in members_of(failure):
            yield member.error_type
            yield from member_types(member)
