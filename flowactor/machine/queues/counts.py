"""Metric values that are read from the rows of queues and schedules.

Queues and schedules are built-in keyed actors, whose attributes are stored as rows. This module
reads those rows without running the actors' code, so the names ``counts``, ``problem``, ``places``
and ``running`` must match the actors' attributes.
"""

from collections.abc import Iterator
from typing import Any, Final

from flowactor.codec.payloads.api import decode_payload
from flowactor.codec.sealing import is_sealed
from flowactor.identity import RunId
from flowactor.machine.actors.rows import ATTRIBUTE, HEAD, ActorRows

SCHEDULE_COUNTS: Final = ATTRIBUTE + b"counts"
SCHEDULE_PROBLEM: Final = ATTRIBUTE + b"problem"


def schedule_problem(row: bytes) -> str:
    """Why a schedule cannot compute its times, if it cannot. A node of 0.9.0 that encrypts this row
    has only copied it, so an encrypted row counts as empty.
    """
    return (
        decode_payload(row, str, "the problem of a schedule") if row and not is_sealed(row) else ""
    )


def new_outcomes(before: bytes, after: bytes) -> Iterator[tuple[str, int]]:
    """How much each counter of a schedule increased between two values of its row."""
    old = _numbers(before)
    return ((what, max(0, count - old.get(what, 0))) for what, count in _numbers(after).items())


def queue_sizes(rows: ActorRows, shard: RunId) -> Iterator[tuple[str, int]]:
    """How many runs are waiting, and how many are running."""
    # Both attributes are collections, whose ``HEAD`` row holds the number of their entries.
    for state, attribute in (("waiting", b"places"), ("running", b"running")):
        yield state, _numbers(rows.get(shard, HEAD + attribute)).get("entries", 0)


def _numbers(row: bytes) -> Any:
    return decode_payload(row, dict[str, int], "counts") if row else {}
