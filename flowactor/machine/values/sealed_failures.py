"""Encrypts a ``Failure``.

A sealed failure keeps what the state machine needs to decide about a retry: the type of the error
and its retry settings. For searches, the notes of an exception group name the types of its members.
Its ``details`` are an envelope (``codec.sealing``) that holds the whole
original record, with its message, fields, notes, traceback and causes.
"""

from typing import Final

from attrs import evolve

from flowactor.codec.records import decode, encode
from flowactor.codec.sealing import Sealer, is_sealed, key_id_of
from flowactor.errors import MalformedDataError, UnsealError
from flowactor.machine.failures import Failure
from flowactor.machine.values.failure_members import CONTAINS, member_types

_MESSAGE: Final = "(encrypted with the key "


def is_sealed_failure(failure: Failure) -> bool:
    """True if this failure itself is sealed. A plain failure may still have a sealed cause."""
    return is_sealed(failure.details) and failure.message.startswith(_MESSAGE)


def names_a_key(text: str) -> bool:
    """True if this text may have been made from the message of a sealed failure."""
    return _MESSAGE in text


def seal_failure(failure: Failure, sealer: Sealer) -> Failure:
    """Return the stored form of a failure. It is unchanged if no key is in use, or if it is already
    sealed.

    Raises:
        UnsealError: it has a sealed cause that cannot be opened. A box never holds another box,
            because that would hide a key id from backups.
    """
    if not sealer.encrypts or is_sealed_failure(failure):
        return failure
    box = sealer.seal(encode(open_failure(failure, sealer)))
    return Failure(
        failure.error_type,
        f"{_MESSAGE}{key_id_of(box)})",
        box,
        notes=tuple(CONTAINS + name for name in dict.fromkeys(member_types(failure))),
        retryable=failure.retryable,
        was_cut_off=failure.was_cut_off,
        retry_after_ns=failure.retry_after_ns,
        retry_at_ns=failure.retry_at_ns,
    )


def open_failure(failure: Failure, sealer: Sealer) -> Failure:
    """Return a failure with all its causes in plain form. A plain one is returned as it is.

    Raises:
        UnsealError: a key is missing, or a box is damaged.
    """
    if is_sealed_failure(failure):
        try:
            original = decode(sealer.open(failure.details))
        except MalformedDataError:
            original = None
        if type(original) is not Failure:
            raise UnsealError("an encrypted error is damaged", key_id_of(failure.details))
        return original
    if failure.cause is None:
        return failure
    cause = open_failure(failure.cause, sealer)
    return failure if cause is failure.cause else evolve(failure, cause=cause)
