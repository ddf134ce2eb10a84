"""Seals and opens all users' values in a record.

For example, the owner of a run seals a step's result before it proposes it to the log, and opens it
again for a replay. The state machine itself never does either: it only copies what the nodes have
sealed.

**Why.** Nodes run workflow code, so they need the keys anyway, while clients and workers then need
none. Sealing inside the payload codec would change the sizes that decide where an activation ends,
and a missing key would look like an invalid signal, which is dropped. Because whole records are
opened before the code sees them, a missing key only parks the run.

The serving node turns errors into text and decides what fits on a page, so it must open values
itself. A request therefore carries one flag that says whether its caller may see them. Planning a
fork compares error messages and arguments, which does not work on ciphertexts.

**Costs.** Every node can read every value, so the network needs TLS. Stored values are never
encrypted again, so an old key is needed until its last value is deleted.
"""

from collections.abc import Callable, Collection
from functools import lru_cache, partial
from typing import Final, TypeVar

from attrs import evolve

from flowactor.codec import records
from flowactor.codec.sealing import Sealer, is_sealed, key_id_of, plain_size
from flowactor.errors import UnsealError
from flowactor.identity import QUEUE_TYPE, SCHEDULE_TYPE
from flowactor.machine.actors.rows import ATTRIBUTE, ENTRY, HEAD
from flowactor.machine.entries import ClientOperation
from flowactor.machine.failures import Failure
from flowactor.machine.interaction.heartbeats import ReportProgress
from flowactor.machine.operations import Advance, FailAttempt, KeepResult, ParkRun
from flowactor.machine.queues.counts import SCHEDULE_COUNTS, SCHEDULE_PROBLEM
from flowactor.machine.values.record_values import Conversion, converted
from flowactor.machine.values.sealed_failures import is_sealed_failure, open_failure, seal_failure

T = TypeVar("T")

_PLAIN_ROWS: Final = {
    # The empty prefix matches all rows.
    QUEUE_TYPE: (b"",),
    SCHEDULE_TYPE: (
        HEAD,
        SCHEDULE_COUNTS,
        SCHEDULE_PROBLEM,
        ATTRIBUTE + b"paused",
        ENTRY + b"recent\x00",
    ),
}
"""The prefixes of the rows that the state machine, the metrics and ``status`` read without a key.
They hold ids, times and counters, but no values.
"""
_CONVERSIONS_MAX: Final = 64
"""A node needs a few. Only tests and simulations have several nodes in one process."""


def sealed(record: T, sealer: Sealer, actor_type: str = "", done: Collection[int] = ()) -> T:
    """Return the stored form of a record whose values are plain. If the record has rows of a keyed
    actor, ``actor_type`` is the type of that actor. ``done`` has the ``id`` of each value that is
    already sealed.
    """
    sealing = _sealing(sealer, _PLAIN_ROWS.get(actor_type, ()))
    if done:
        sealing = evolve(sealing, payload=lambda x: x if id(x) in done else sealer.seal(x))
    return converted(record, sealing)


def sealed_copy(record: T, sealer: Sealer) -> T:
    """Like ``sealed``, for a record from an export. Values that are encrypted stay as they are.

    Raises:
        UnsealError: a value is damaged.
    """

    def once(seal: Callable[[bytes], bytes], data: bytes) -> bytes:
        # A value without a key id may still be compressed, so it is opened first.
        return data if key_id_of(data) else seal(sealer.open(data))

    sealing = _sealing(sealer, ())
    payload, start_input = partial(once, sealing.payload), partial(once, sealing.start_input)
    return converted(record, Conversion(payload, start_input, sealing.failure))


def has_new_values(operation: bytes) -> bool:
    """True if an encoded operation has values that the node which proposes it would have to seal.
    Other operations only copy what is stored already.
    """
    record = records.decode(operation)
    if isinstance(record, FailAttempt | ParkRun):  # these always describe an error
        return True
    may_have_values = isinstance(record, ClientOperation | Advance | ReportProgress | KeepResult)
    return may_have_values and plain_bytes(record) > 0


def opened(record: T, sealer: Sealer) -> T:
    """Return a stored record, or a tuple of them, with plain values.

    Raises:
        UnsealError: a key is missing, or a value is damaged.
    """
    return converted(record, opening(sealer))


def opened_if_possible(failure: Failure, sealer: Sealer) -> Failure:
    """Open an error for the node's own log. If that fails, its message names the key."""
    try:
        return open_failure(failure, sealer)
    except UnsealError:
        return failure


@lru_cache(_CONVERSIONS_MAX)
def opening(sealer: Sealer) -> Conversion:
    """The conversion that ``opened`` applies."""
    return Conversion(sealer.open, sealer.open, partial(open_failure, sealer=sealer))


@lru_cache(_CONVERSIONS_MAX)
def _sealing(sealer: Sealer, plain_rows: tuple[bytes, ...]) -> Conversion:
    return Conversion(
        payload=sealer.seal,
        start_input=partial(sealer.seal, is_start=True),
        failure=partial(seal_failure, sealer=sealer),
        # An unkeyed digest would let anybody test guesses. The machine uses the HMAC instead.
        input_digest=lambda digest: digest if sealer.keys is None else b"",
        skips_row=lambda key: key.startswith(plain_rows),
    )


def plain_bytes(record: object, *, only_sealed: bool = False) -> int:
    """Return the size of a record's values in their plain form. This needs no key."""
    total = 0

    def payload(data: bytes) -> bytes:
        nonlocal total
        if not only_sealed or is_sealed(data):
            total += plain_size(data)
        return data

    def failure(error: Failure) -> Failure:
        nonlocal total
        if not only_sealed or is_sealed_failure(error):
            total += len(error.message) + plain_size(error.details)
        if error.cause is not None:
            failure(error.cause)
        return error

    # This conversion changes nothing. It is used only to visit every value.
    converted(record, Conversion(payload, payload, failure))
    return total
