"""Remembers the runs whose owners have asked a move of slots to wait (rule *planned_handover*).

The log shows that an attempt is due, but only its owner knows when it has begun, and whether a saga
depends on its thread. So before a freeze, the owner may propose ``DelayMove``. Until the owner
releases the run or the delay ends, the run's slot is busy. The run begins no further attempt
meanwhile, so overlapping steps cannot keep the slot busy forever. Other runs continue as usual.
"""

from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.machine.live_state import LiveState
from flowactor.machine.rows.run_records import ResidentTable
from flowactor.machine.state import RunState


@record(2792)
@frozen
class MoveDelay:
    """The owner in this epoch needs the run until this log time. Since level 13."""

    epoch: int
    until_ns: int


MOVE_DELAYS: Final = ResidentTable[MoveDelay]("move_delays")


def delay_of(live: LiveState, run: RunState) -> MoveDelay | None:
    """Return the delay that the run's present owner has asked for, even if it has ended."""
    delay = live.records.table(MOVE_DELAYS).get(run.run_id)
    return delay if delay is not None and delay.epoch == run.epoch else None


def begin_delay(live: LiveState, run: RunState, wait_ns: int) -> None:
    """Make the run's slot busy for at most this long."""
    delay = MoveDelay(run.epoch, live.clock_ns + wait_ns)
    live.records.table(MOVE_DELAYS).put(run.run_id, "", delay)


def end_delay(live: LiveState, run: RunState) -> None:
    """Forget the run's delay, if it has one."""
    live.records.table(MOVE_DELAYS).delete(run.run_id)
