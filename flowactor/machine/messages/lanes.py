"""Remembers which messages a group has handled, so that a repeated delivery is harmless.

For each lane, the target's group stores the number of the last message that it has handled, and
skips any message up to that number.

Lanes are rows, and take no memory. A sweep visits each hash slot once per ``LANE_EXPIRY_SECONDS``,
and deletes the lanes that have not been used for that long. It advances with the entries of the
log, so it never wakes an idle group. Deleting lanes opens a race:

1. A ``Deliver`` with message 1 is delayed. The sender repeats it, and the message is handled.
2. The lane is not used again, and is deleted.
3. The delayed ``Deliver`` arrives. Without its lane, message 1 would look new.

So each delivery carries a *stamp* from an earlier reply of the target: the target's log time and
the number of the slot's last move. If the lane does not exist, the delivery is refused when the
move differs or the time is an hour old. The sender's leader passes a read barrier before it uses a
new stamp, because a deposed leader may still have messages that were settled long ago.
"""

from typing import Any, Final, NamedTuple

from flowactor.codec import records
from flowactor.identity import Slot, slot_of
from flowactor.limits import LANE_EXPIRY_SECONDS, LANE_SWEEP_SLOTS_MAX, NANOSECONDS, SLOTS
from flowactor.machine.messages.operations import Answer, Lane
from flowactor.machine.migration.slots import SlotPlacements, SlotState
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import SLOT, declare_table

EXPIRY_NS: Final = LANE_EXPIRY_SECONDS * NANOSECONDS
# The key of the only row of ``LANE_SWEEP``.
_SWEEP: Final = ("next",)

LANES: Final = declare_table(
    "lanes",
    (SLOT, ("target", "TEXT"), ("sender_run_id", "TEXT")),
    (("last", "INTEGER"), ("answers", "BLOB"), ("used_ns", "INTEGER")),
    order=17,
)
LANE_SWEEP: Final = declare_table(
    "lane_sweep", (("name", "TEXT"),), (SLOT, ("due_ns", "INTEGER")), order=22
)


class Handled(NamedTuple):
    """The number of a lane's last message, and the answers that its sender may not have yet."""

    last: int = 0
    answers: tuple[Answer, ...] = ()


class Lanes:
    """The lanes to all targets of a group."""

    def __init__(self, rows: ChainedRows, slots: SlotPlacements) -> None:
        self._rows: Final = rows
        self._slots: Final = slots
        # The next slot to clean up, and when. None until the group has had its first lane.
        self._sweep: tuple[Any, ...] | None = rows.get(LANE_SWEEP.name, _SWEEP)

    def get(self, lane: Lane) -> Handled | None:
        values = self._rows.get(LANES.name, _key(lane))
        if values is None:
            return None
        last, answers, _ = values
        plain = () if answers is None else records.decode_plain(answers)
        return Handled(last, tuple(map(records.from_plain, plain)))

    def put(self, lane: Lane, handled: Handled, clock_ns: int) -> None:
        plain = tuple(map(records.to_plain, handled.answers))
        answers = records.encode_plain(plain) if plain else None
        # ``used`` replaces the 0 with the current time.
        self._rows.put(LANES.name, _key(lane), self.used((handled.last, answers, 0), clock_ns))

    def used(self, values: tuple[Any, ...], clock_ns: int) -> tuple[Any, ...]:
        """Return a lane's row values with ``used_ns`` set to now, and start the sweep if this is
        the first lane. Migration calls this too, because the old time is by another group's clock.
        """
        if self._sweep is None:
            self._set_sweep(0, clock_ns + EXPIRY_NS)
        return (*values[:-1], clock_ns)

    def sweep(self, clock_ns: int) -> None:
        """Clean up the slots whose turn has come."""
        if self._sweep is None:
            return
        slot, due_ns = self._sweep
        if clock_ns < due_ns:
            return
        # After a long idle time, catch up by at most one round over all slots.
        due_ns = max(due_ns, clock_ns - EXPIRY_NS)
        for _ in range(LANE_SWEEP_SLOTS_MAX):
            if due_ns <= clock_ns:
                self._clean(slot, clock_ns)
                slot = (slot + 1) % SLOTS
                due_ns = due_ns + EXPIRY_NS // SLOTS
        self._set_sweep(slot, due_ns)

    def _clean(self, slot: Slot, clock_ns: int) -> None:
        """Delete a slot's expired lanes, except lanes with answers that the sender may still
        need.
        """
        if self._slots[slot].state is SlotState.SERVED:
            for *key, _, answers, used_ns in self._rows.scan(LANES.name, (slot,)):
                if answers is None and clock_ns - used_ns >= EXPIRY_NS:
                    self._rows.put(LANES.name, tuple(key), None)

    def _set_sweep(self, slot: int, due_ns: int) -> None:
        self._sweep = (slot, due_ns)
        self._rows.put(LANE_SWEEP.name, _SWEEP, self._sweep)


def _key(lane: Lane) -> tuple[Any, ...]:
    return (slot_of(lane.target), lane.target, lane.run_id)
