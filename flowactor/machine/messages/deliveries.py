"""Chooses the messages that the leader of a sender's group sends to one other group next. Nothing
here is replicated: a new leader begins without it and sends everything again.

A ``Delivery`` carries the next messages of one lane, with the lane's floor and a stamp. The target
responds with a ``Settlement`` for each lane.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from flowactor.identity import Slot
from flowactor.limits import (
    DELIVER_BYTES_MAX,
    LOOK_SECONDS,
    MESSAGE_PATIENCE_SECONDS,
    MESSAGES_AT_ONCE_MAX,
    NANOSECONDS,
    RESEND_SECONDS,
)
from flowactor.machine.messages.lanes import EXPIRY_NS
from flowactor.machine.messages.operations import Delivery, Lane, Posted, Settlement, Stamp
from flowactor.machine.messages.outbox import GroupOutbox, Waiting

_PATIENCE_NS: Final = MESSAGE_PATIENCE_SECONDS * NANOSECONDS
_PAUSE_NS_MIN: Final = int(LOOK_SECONDS * NANOSECONDS)
_PAUSE_NS_MAX: Final = int(RESEND_SECONDS * NANOSECONDS)
# Matches no slot's move number, so the target opens no lane, but replies with a fresh stamp.
_NO_MOVE: Final = -1


class _Pause(NamedTuple):
    """The backoff of a lane: when it ends, and its length, from which the next one is computed."""

    until_ns: int
    length_ns: int


class Route:
    """The sender's state for one target group. Hash slots and lanes are served round-robin, and a
    lane that makes no progress backs off without delaying the others.
    """

    def __init__(self) -> None:
        # Until the target's first reply, the stamp is empty and lists no slots.
        self._stamp = Stamp()
        # The round-robin position: the slot in which the last full operation stopped (-1 at first),
        # and the lane at which it stopped in each slot.
        self._last_slot = -1
        self._last_lanes: dict[Slot, Lane] = {}
        self._pauses: dict[Lane, _Pause] = {}

    def is_news(self, stamp: Stamp) -> bool:
        """True if the stamp should replace the one in use: the target's slots have changed, or the
        old stamp has used up a quarter of its lifetime.
        """
        is_old = stamp.time_ns - self._stamp.time_ns > EXPIRY_NS // 4
        return is_old or stamp.served != self._stamp.served

    def use(self, stamp: Stamp) -> None:
        """Use a new stamp. The caller has passed a read barrier of its own group since it got it.
        Otherwise it could put a fresh stamp on messages that were settled long ago.
        """
        self._stamp = stamp
        self._pauses.clear()

    def deliveries(
        self, outbox: GroupOutbox, slots: Sequence[Slot], now_ns: int
    ) -> tuple[Delivery, ...]:
        """Return as many deliveries as fit into one operation, for the targets in ``slots``.
        ``now_ns`` is log time.
        """
        chosen: list[Delivery] = []
        messages_left = MESSAGES_AT_ONCE_MAX
        bytes_left = DELIVER_BYTES_MAX
        for slot, lane, rows in self._due(outbox, slots, now_ns):
            # The number of the slot's last migration, or None if the stamp does not list the slot.
            move = self._stamp.move_of(slot)
            # One message is enough to find out whether a refusal still holds.
            lane_limit = 1 if move is None or lane in self._pauses else messages_left
            messages: list[Posted] = []
            for number, row in rows.items():
                if len(messages) >= lane_limit or bytes_left <= 0:
                    break
                if row.send is not None:  # otherwise it has been answered
                    # The target refuses a late message, instead of letting it wait any longer.
                    is_late = now_ns - row.since_ns >= _PATIENCE_NS
                    messages.append(Posted(number, row.send, is_late))
                    bytes_left -= row.size
            # If all rows are answered, an empty delivery tells the target to forget the answers.
            floor = messages[0].number if messages else max(rows) + 1
            move = _NO_MOVE if move is None else move
            chosen.append(Delivery(lane, move, self._stamp.time_ns, floor, tuple(messages)))
            messages_left -= len(messages) or 1
            if messages_left <= 0 or bytes_left <= 0:
                self._last_slot = slot
                self._last_lanes[slot] = lane
                break
        return tuple(chosen)

    def _due(
        self, outbox: GroupOutbox, slots: Sequence[Slot], now_ns: int
    ) -> Iterator[tuple[Slot, Lane, Mapping[int, Waiting]]]:
        """Yield the lanes that are not backing off, starting where the last full operation
        stopped.
        """
        # False sorts first, so the slots after ``_last_slot`` come before the others.
        for slot in sorted(slots, key=lambda slot: (slot <= self._last_slot, slot)):
            lanes = outbox.lanes[slot]
            last = self._last_lanes.pop(slot, None)
            order = list(lanes)
            first = order.index(last) + 1 if last is not None and last in lanes else 0
            for lane in order[first:] + order[:first]:
                pause = self._pauses.get(lane)
                if pause is None or pause.until_ns <= now_ns:
                    yield slot, lane, lanes[lane]

    def progress(
        self, sent: Sequence[Delivery], settlements: Sequence[Settlement], now_ns: int
    ) -> tuple[Settlement, ...]:
        """Return the settlements that would change the outbox, and so are worth a log entry. The
        other lanes back off, for twice as long each time.
        """
        by_lane = {settlement.lane: settlement for settlement in settlements}
        useful: list[Settlement] = []
        for delivery in sent:
            settlement = by_lane.get(delivery.lane)
            pause = self._pauses.pop(delivery.lane, None)
            # Answers are progress. So is the settlement of an empty delivery, which lets the sender
            # delete its answered rows.
            if settlement is not None and (settlement.answers or not delivery.messages):
                useful.append(settlement)
            else:
                length_ns = min(2 * pause.length_ns, _PAUSE_NS_MAX) if pause else _PAUSE_NS_MIN
                self._pauses[delivery.lane] = _Pause(now_ns + length_ns, length_ns)
        return tuple(useful)
