"""Simulates one direction of a TCP connection. Data stays in order, and lost segments are
retransmitted as by TCP.

The ``Path`` decides on delays and losses, and calls ``Flow.attempt`` at the time that the flow has
asked for. Acknowledgements are not sent as items: a delivered item counts as acknowledged at once,
unless the way back is blocked.
"""

import enum
import errno
from collections import deque
from typing import Final, Protocol

from attrs import frozen

from flowactor.simulation.network.paths import NEVER, Path

RETRANSMIT_NS: Final = 200_000_000


class Sign(enum.Enum):
    """Control segments between two kernels, invisible to processes."""

    OPEN = "open"
    ACCEPT = "accept"
    PROBE = "probe"


@frozen
class Farewell:
    """The last item of a flow: this direction was closed."""

    reason: str


Item = bytes | Farewell | Sign


class FlowEnd(Protocol):
    """An endpoint, as its flows see it."""

    @property
    def alive(self) -> bool:
        """True if the kernel knows the endpoint."""

    def arrive(self, item: Item) -> None:
        """Handle an item from the other endpoint."""

    def settle(self) -> None:
        """Retransmissions have ended. A closed endpoint can go away if its flow is now idle."""

    def break_off(self, number: int) -> None:
        """The connection timed out or broke, with ``errno`` ``number``."""

    def doubt(self) -> None:
        """Check later whether the other side still exists."""


class Flow:
    """Carries items from one endpoint to the other.

    A lost item is retransmitted after 200 ms, then after twice the time on each attempt; all later
    items wait for it. If the return path is blocked, an item arrives but its acknowledgement is
    lost, so the sender retransmits. After ``silence_ns`` without an acknowledgement the sending
    endpoint breaks with ETIMEDOUT.

    Attributes:
        wake_ns: when ``attempt`` is due; ``NEVER`` if there is nothing to do.
    """

    def __init__(self, source: FlowEnd, target: FlowEnd, path: Path, silence_ns: int) -> None:
        self.wake_ns = NEVER
        self._source: Final = source
        self._target: Final = target
        self._path: Final = path
        self._silence_ns: Final = silence_ns
        # From 0 to 1: how much a path that reorders connections delays this one.
        self._lag: Final = path.rng.random()
        # The undelivered items in order, each with the time at which it is due.
        self._items: Final[deque[tuple[int, Item]]] = deque()
        # No new item may be due before this time, so that it cannot overtake an earlier item.
        self._last_ns = 0
        self._unheard_ns = NEVER
        """Time of the first unacknowledged attempt, or ``NEVER`` if no attempt is unanswered."""
        # The number of failed attempts since then. Each doubles the delay of the next.
        self._tries = 0

    @property
    def idle(self) -> bool:
        """True if nothing is in flight, as far as the sender knows."""
        return not self._items and self._unheard_ns == NEVER

    def put(self, item: Item) -> None:
        """Send an item."""
        path = self._path
        due_ns = path.event_queue.now_ns + path.delay_ns(self._lag)
        if due_ns > self._last_ns:
            self._last_ns = due_ns
        else:
            due_ns = self._last_ns
        self._items.append((due_ns, item))
        if due_ns < self.wake_ns:
            self._wake(due_ns)

    def cut(self) -> None:
        """Drop everything in flight."""
        self._items.clear()
        self.wake_ns = self._unheard_ns = NEVER

    def attempt(self, now_ns: int) -> None:
        """Deliver all items that are due. Called by the path."""
        self.wake_ns = NEVER
        items = self._items
        path = self._path
        target = self._target
        if self._unheard_ns != NEVER and not items and not path.blocked:
            # A retransmission. The other kernel answers with a reset if it has forgotten the flow.
            target.arrive(Sign.PROBE)
        while items:
            due_ns, item = items[0]
            if due_ns > now_ns:
                break
            # If the answer to an opening is lost, treat the opening itself as lost.
            if path.loses() or (item is Sign.OPEN and path.back.blocked):
                self._missed(now_ns, item)
                return
            items.popleft()
            target.arrive(item)
        if path.back.blocked:
            self._missed(now_ns, None)
            return
        if self._unheard_ns != NEVER:
            self._unheard_ns = NEVER
            # A closed sender may have stayed only to retransmit. It checks ``idle`` itself, so the
            # call is harmless if items are left.
            self._source.settle()
        if items:
            next_due_ns, _ = items[0]
            self._wake(next_due_ns)

    def _missed(self, now_ns: int, lost: Item | None) -> None:
        """Schedule a retransmission with exponential backoff, or time the connection out.

        ``lost`` is the item that was lost, or None if only an acknowledgement was lost.
        """
        if not self._source.alive:
            # Nobody can retransmit. Items in flight still arrive, unless they follow a lost item.
            if lost is None and self._items:
                next_due_ns, _ = self._items[0]
                self._wake(next_due_ns)
            else:
                self.cut()
            return
        if self._unheard_ns == NEVER:
            self._unheard_ns = now_ns
            self._tries = 0
        retry_ns = now_ns + (RETRANSMIT_NS << self._tries)
        self._tries += 1
        # The silence limit is for established connections. Whoever connects has to limit that wait.
        if lost is not Sign.OPEN:
            timeout_ns = self._unheard_ns + self._silence_ns
            if now_ns >= timeout_ns:
                self._source.break_off(errno.ETIMEDOUT)
                self._target.doubt()
                return
            retry_ns = min(retry_ns, timeout_ns)
        if lost is not None:
            # New items must wait behind the retransmission.
            self._last_ns = max(self._last_ns, retry_ns)
        elif self._items:
            # Only the way back is blocked, so the next item still arrives on time.
            next_due_ns, _ = self._items[0]
            retry_ns = min(retry_ns, next_due_ns)
        self._wake(retry_ns)

    def _wake(self, due_ns: int) -> None:
        # This also cancels any earlier request: the path ignores times that differ from
        # ``wake_ns``.
        self.wake_ns = due_ns
        self._path.wake(due_ns, self)
