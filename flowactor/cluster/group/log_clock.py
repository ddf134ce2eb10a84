"""Keeps log time, so that timers fire correctly even if some wall clocks are wrong.

The leader *stamps* each batch of operations with log time. Log time starts from the stamp of the
last committed batch and advances with this node's monotonic clock. A follower counts from the
arrival of that batch, because it may learn of the commit a tick later. Stamps never go back,
although ``now_ns`` may when a follower adopts a stamp that arrived late. Log time never stops. Wall
clocks can only move it forward, and only to a time that a majority of them has reached.

While voters change, both sets need such a majority. A voter without a recent report counts as
behind all others, which can delay timers but never fires them early. A request for a session
carries its log time, and is refused if the session would have expired, so a jump cannot cause
changes to be applied twice.

**Why.** A wall clock can be wrong by years. If the leader's clock decided alone, it could fire all
timers at once or hold them all back, and a node cannot tell that its own clock is wrong. With a
majority, a minority of wrong clocks has no effect. After an outage or a suspend, log time catches
up.

**Costs.**

- A jump is permanent. If a majority of the clocks was ahead, ``fa.now()`` stays ahead after they
  are corrected, and schedules fire early. ``status`` reports that (``lead_ns``). Log time stands
  still only while all voters are down, so an outage of that length is the remedy.
- A timer that is set while log time is behind fires early when log time catches up. This can happen
  just after all machines were suspended, or after an outage if one voter is down and another's
  clock is far behind.
- An outage counts towards the expiry of client sessions and towards ``replace_after_seconds``.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from flowactor.identity import GroupId
from flowactor.limits import CLOCKS_DIFFER_SECONDS, NANOSECONDS
from flowactor.observability.events import LogTimeLeapt, Observer
from flowactor.ports import Clock

_LEAP_NS: Final = int(CLOCKS_DIFFER_SECONDS * NANOSECONDS)


class LogClock:
    """This node's view of log time, in nanoseconds since the epoch.

    Args:
        group: the id of the group.
        clock: the clock of this node.
        stamp_ns: the last stamp applied by the machine.
        confirmed_ns: returns the time that the wall clocks of a majority of the voters have
            reached, 0 if unknown.
        observer: receives an event when log time leaps.
    """

    def __init__(
        self,
        group: GroupId,
        clock: Clock,
        stamp_ns: int,
        confirmed_ns: Callable[[], int],
        observer: Observer,
    ) -> None:
        self._group: Final = group
        self._clock: Final = clock
        self._confirmed_ns: Final = confirmed_ns
        self._observer: Final = observer
        # Log time was ``_stamp_ns`` when the monotonic clock showed ``_stamped_at_ns``.
        self._stamp_ns = stamp_ns
        self._stamped_at_ns = clock.monotonic_ns()
        # For each range of entries from the leader: its last index and its monotonic arrival time.
        self._arrivals: Final[deque[tuple[int, int]]] = deque()

    @property
    def source(self) -> Clock:
        """The clock of this node."""
        return self._clock

    def now_ns(self) -> int:
        """The current log time; valid on any node."""
        return self._stamp_ns + self._clock.monotonic_ns() - self._stamped_at_ns

    def lead_ns(self) -> int:
        """How far log time is ahead of the wall clocks of a majority. 0 if that is unknown."""
        wall_ns = self._confirmed_ns()
        return max(self.now_ns() - wall_ns, 0) if wall_ns else 0

    def stamp(self) -> int:
        """The stamp for a new batch: log time, moved forward to the confirmed wall clock time."""
        before_ns = self.now_ns()
        wall_ns = self._confirmed_ns()
        # A new group starts at 0, so its first stamp is not reported as a leap.
        is_leap = self._stamp_ns > 0 and wall_ns - before_ns > _LEAP_NS
        self.follow(max(before_ns, wall_ns))
        if is_leap:
            self._observer(LogTimeLeapt(self._group, before_ns, wall_ns))
        return self._stamp_ns

    def follow(self, stamp_ns: int) -> None:
        """Adopt the stamp of an applied batch."""
        self._stamp_ns = stamp_ns
        self._stamped_at_ns = self._clock.monotonic_ns()

    def received(self, first: int, last: int) -> None:
        """Note that the leader has sent the entries with these indexes."""
        while self._arrivals and self._arrivals[-1][0] >= first:  # they are replaced
            self._arrivals.pop()
        self._arrivals.append((last, self._clock.monotonic_ns()))

    def follow_entry(self, index: int, stamp_ns: int) -> None:
        """Like ``follow``, for the log time after the entry ``index``. The time since the arrival
        of the entry is added, so that this node does not lose it if it becomes the leader.
        """
        self.follow(stamp_ns)
        while self._arrivals:
            last_index, arrived_ns = self._arrivals[0]
            if last_index >= index:
                self._stamped_at_ns = arrived_ns
                break
            self._arrivals.popleft()
