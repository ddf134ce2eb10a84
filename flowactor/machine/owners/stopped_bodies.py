"""Remembers when a run has last given up an attempt whose body may still be running.

A thread outlives its timeout or cancellation, and only the run's owner can see it end. A saga waits
for such a body before it compensates, which it could not do on another node. So balancing and moves
of slots leave the run where it is for a while (rule *planned_handover*).

The owner could report the body's end instead, but that would cost every race another log entry.
"""

from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import ACTOR_VERSION
from flowactor.levels import PATIENT_HANDOVERS
from flowactor.machine.live_state import LiveState
from flowactor.machine.rows.run_records import ResidentTable
from flowactor.machine.state import RunState


@record(2791)
@frozen
class StoppedBody:
    """The log time at which an attempt of the run was last given up. Since level 13."""

    stopped_ns: int


STOPPED_BODIES: Final = ResidentTable[StoppedBody]("stopped_bodies")


def note_stopped_body(live: LiveState, run: RunState) -> None:
    """Note that an attempt has ended, but perhaps not its body. Keyed actors are left out, because
    they have no resident records while they are idle.
    """
    if live.level >= PATIENT_HANDOVERS and run.version != ACTOR_VERSION:
        live.records.table(STOPPED_BODIES).put(run.run_id, "", StoppedBody(live.clock_ns))


def last_stopped_ns(live: LiveState, run: RunState) -> int | None:
    """Return the time of the last ``note_stopped_body``, or None if there was none."""
    stopped = live.records.table(STOPPED_BODIES).get(run.run_id)
    return None if stopped is None else stopped.stopped_ns
