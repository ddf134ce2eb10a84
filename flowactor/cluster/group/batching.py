"""Combines operations into few log entries, and chooses the moment to apply committed entries.

A ``batch`` argument is the input that the group's actor handles at once, whereas a *stamped batch*
is the content of one log entry. An entry is *large* here if it has many operations, whatever its
size in bytes. An entry costs each node a message, a disk sync and several wake-ups, however few
operations it contains. ``NextEntry`` collects the operations for the leader's next entry,
``BatchStamps`` gives each entry its log time, and ``DeferredEntries`` lets urgent messages leave
before an entry is applied.

Operations that arrive while an entry is in flight share the next entry. Batches therefore grow with
the load, and a single request never waits for a timer. After a large entry with forwarded
operations, the leader also *lingers* briefly, because most operations have a successor. The price
is that under load an operation may wait up to ``DEFERRED_SECONDS_MAX`` for the previous entry, plus
``LINGER_SECONDS_MAX``. Batching on followers too gave no clear gain.

The path of a request, 6 of 20. Next: ``cluster.group.raft_driver``.
"""

from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Final

from flowactor.cluster.group.log_clock import LogClock
from flowactor.cluster.group.messages import BatchInput, chunks
from flowactor.cluster.group.state_machine import StateMachine
from flowactor.identity import NodeId
from flowactor.limits import (
    DEFERRED_BYTES_MAX,
    DEFERRED_SECONDS_MAX,
    LINGER_OPERATIONS_MIN,
    LINGER_SECONDS_EACH,
    LINGER_SECONDS_MAX,
    LINGER_SHARE,
    NANOSECONDS,
    PORTION_OPERATIONS_MAX,
)
from flowactor.machine.entries import encode_batch
from flowactor.ports import Clock
from flowactor.raft import Entry

_DEFERRED_NS_MAX: Final = round(DEFERRED_SECONDS_MAX * NANOSECONDS)
_RESUMED: Final = -1


class NextEntry:
    """The operations that a leader holds back for its next entry. Valid for one term.

    Usually one entry is in flight at a time, and operations that arrive in the meantime share the
    next entry. They wait only briefly: if a commit is slow, or there are many operations, entries
    overlap. But a backlog of thousands, as after a failover, goes out one portion at a time.

    Most operations are followed by another one from the same run or client. These follow-ups arrive
    from one node after another, and the first to arrive would get an entry to itself. So after a
    large entry with forwarded operations, the leader lingers until most follow-ups have arrived.

    Attributes:
        is_holding: True while operations are being held back.
        paused_until_ns: while a backup cuts the log, the time until which no entry is appended,
            whatever its size. ``_RESUMED`` from ``resume`` until the next batch, and otherwise 0.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self._deferred = BatchInput()
        self._bytes = 0  # the size of the held operations
        self._last_index = 0  # the entry that was appended last
        self._last_count = 0  # how many operations were appended with it
        self._until_ns = 0  # when held operations stop waiting, in monotonic time
        self._awaited = 0.0  # how many operations end the lingering; 0 when not lingering
        # For each entry that is not applied yet, the peers that have forwarded operations in it.
        self._waiting: Final[dict[int, tuple[NodeId, ...]]] = {}
        self.is_holding = False
        self.paused_until_ns = 0

    def pause(self, seconds: float) -> None:
        """Start a pause. A pause is never extended, so that overlapping cuts do not add up."""
        if not self.paused_until_ns:
            self.paused_until_ns = self._clock.monotonic_ns() + round(seconds * NANOSECONDS)

    def resume(self) -> None:
        """End the pause with the next batch."""
        if self.paused_until_ns:
            self.paused_until_ns = _RESUMED

    def pauses(self, batch: BatchInput) -> bool:
        """While the pause lasts, take the operations out of ``batch`` and return True."""
        if self.paused_until_ns < 0 or self.paused_until_ns <= self._clock.monotonic_ns():
            self.paused_until_ns = 0
            return False
        self._take(batch)
        self.is_holding = bool(self._bytes)
        return True

    def defer(self, batch: BatchInput) -> None:
        """Take the operations out of ``batch``, because a backlog goes first."""
        self._take(batch)
        self.is_holding = bool(self._bytes)
        self._until_ns = self._clock.monotonic_ns() + _DEFERRED_NS_MAX

    def _take(self, batch: BatchInput) -> None:
        """Move all operations from ``batch`` to the held ones."""
        deferred = self._deferred
        self._bytes += sum(map(len, batch.operations)) + sum(map(len, batch.forwarded))
        deferred.operations += batch.operations
        deferred.forwarded += batch.forwarded
        deferred.senders |= batch.senders
        batch.operations = []
        batch.forwarded = []
        batch.senders = {}

    def exchange(self, batch: BatchInput, applied: int) -> None:
        """Take the operations out of ``batch`` if they should wait. Otherwise insert all held
        operations at its front.
        """
        deferred = self._deferred
        lingers = self._awaited and _count(deferred) + _count(batch) < self._awaited
        if _count(deferred) + _count(batch) > PORTION_OPERATIONS_MAX:
            self._release_portion(batch, applied)
            return
        has_entry_in_flight = applied < self._last_index
        must_wait = (lingers or has_entry_in_flight) and self.left_ns() > 0
        if not must_wait and not self.is_holding:
            return
        self._take(batch)
        if not must_wait or self._bytes >= DEFERRED_BYTES_MAX:
            batch.operations, batch.forwarded = deferred.operations, deferred.forwarded
            batch.senders = deferred.senders
            self._deferred = BatchInput()
            self._bytes = 0
        self.is_holding = bool(self._bytes)

    def _release_portion(self, batch: BatchInput, applied: int) -> None:
        """Hold back a large backlog, and put its next portion into ``batch`` once the previous
        entry is applied. A node applies all committed entries in one pass, so releasing more would
        stall it.
        """
        self.defer(batch)
        if applied >= self._last_index:
            # Own and forwarded operations get half each, plus whatever the others leave unused.
            deferred = self._deferred
            half = PORTION_OPERATIONS_MAX // 2
            portion = 2 * half
            own_count = min(len(deferred.operations), max(half, portion - len(deferred.forwarded)))
            forwarded_count = portion - own_count
            batch.operations = deferred.operations[:own_count]
            batch.forwarded = deferred.forwarded[:forwarded_count]
            del deferred.operations[:own_count], deferred.forwarded[:forwarded_count]
            batch.senders = dict(deferred.senders)
            self._bytes -= sum(map(len, batch.operations)) + sum(map(len, batch.forwarded))

    def left_ns(self) -> int:
        """Return how much longer operations wait."""
        return self._until_ns - self._clock.monotonic_ns()

    def appended(self, index: int, batch: BatchInput) -> None:
        """Record that the operations of ``batch`` were appended to the log, up to ``index``."""
        self._last_index, self._until_ns = index, self._clock.monotonic_ns() + _DEFERRED_NS_MAX
        self._last_count = _count(batch)
        self._awaited = 0
        if batch.senders:
            self._waiting[index] = tuple(batch.senders)

    def waiting_for(self, index: int) -> tuple[NodeId, ...]:
        """Return the peers with operations in this entry, if it is the latest entry and large."""
        is_large = index == self._last_index and self._last_count >= LINGER_OPERATIONS_MIN
        return self._waiting.get(index, ()) if is_large else ()

    def applied(self, index: int) -> tuple[NodeId, ...]:
        """Record that an entry was applied. Return the peers that have operations in it."""
        if self.waiting_for(index):
            # Begin to linger for the follow-ups of this entry's operations.
            count = self._last_count
            self._awaited = _count(self._deferred) + count * LINGER_SHARE
            seconds = min(count * LINGER_SECONDS_EACH, LINGER_SECONDS_MAX)
            self._until_ns = self._clock.monotonic_ns() + round(seconds * NANOSECONDS)
        return self._waiting.pop(index, ())


def _count(batch: BatchInput) -> int:
    return len(batch.operations) + len(batch.forwarded)


class BatchStamps:
    """Stamps a leader's batches with the log time, and detects when a timer needs a batch.

    A batch fires all timers that are due at its stamp, so a timer needs a batch of its own only if
    it is due after the last stamp. If an empty batch leaves some over, the machine reports them as
    due right after its stamp.

    ``_last_ns`` is the stamp of the latest batch, or 0 if there is none or it may be lost.
    """

    def __init__(self, clock: LogClock) -> None:
        self._clock: Final = clock
        self._last_ns = 0
        # The cache of ``next_due_ns``: an applied index (at first none), and the result for it.
        self._due: tuple[int, int | None] = (-1, None)

    def next_due_ns(self, machine: StateMachine, applied: int) -> int | None:
        """Return when the machine's next timer is due. The result is cached per applied index."""
        cached_index, due_ns = self._due
        if cached_index != applied:
            due_ns = machine.next_due_ns
            self._due = applied, due_ns
        return due_ns

    def encode(self, operations: Sequence[bytes], machine_ns: int) -> tuple[bytes, ...]:
        """Return the operations as stamped batches; without operations, one empty batch.

        No stamp is lower than ``machine_ns`` or the stamp before it.
        """
        self._last_ns = max(self._last_ns, self._clock.stamp(), machine_ns)
        return tuple(map(encode_batch, repeat(self._last_ns), chunks(operations) or [[]]))

    def forget(self) -> None:
        """Forget the last stamp, as its batch may be lost: due timers must be proposed again."""
        self._last_ns = 0

    def is_due(self, due_ns: int | None) -> bool:
        """True if the timer at ``due_ns`` is due and the last batch was stamped before it."""
        return due_ns is not None and self._last_ns < due_ns <= self._clock.stamp()

    def left_ns(self, due_ns: int | None, *, rests: bool) -> int | None:
        """Return the time until the timer at ``due_ns``, or None if it needs no alarm.

        Unless the group is quiet (``rests``), only timers after the last stamp need an alarm. There
        is no last stamp before this node's first proposal as leader, or after a refused proposal.
        In that case the next batch or tick proposes the timers that are due.
        """
        if due_ns is not None and (rests or 0 < self._last_ns < due_ns):
            return due_ns - self._clock.stamp()
        return None


class DeferredEntries:
    """Committed entries that are applied a moment later, so that a message can leave first.

    Messages leave only when the actor yields to the event loop, and a large entry takes
    milliseconds to apply. Other nodes are waiting for two kinds of messages during that time:

    - A follower's acknowledgement. Under load, a follower learns of a commit with the next entry.
      Unless it has operations or reads in progress, it applies that commit after the group's next
      batch: usually when the write ends, and at the next tick at the latest. Clients that wait for
      a result on this node wait that much longer.
    - A leader's commit notification, for followers that have operations in a large entry. All nodes
      then apply the entry at the same time.

    To the layers above the Raft core, it looks as if the commit had happened slightly later. Only
    the entries of one Raft step are deferred at a time.

    Args:
        apply_soon: makes the group ``take`` and apply the entries in its next batch.

    Attributes:
        entries: the deferred entries. Do not modify the list.
    """

    def __init__(self, apply_soon: Callable[[], None]) -> None:
        self._apply_soon: Final = apply_soon
        self._batches = 0
        self.entries: list[Entry] = []

    def keep(self, entries: list[Entry], batches: int) -> None:
        """Defer entries until this number of batches has ended, including the current batch."""
        if self.entries:
            raise AssertionError("entries are deferred only once")
        self.entries = entries
        self._batches = batches

    def batch_ended(self) -> None:
        """Count the end of a batch. Call this only while there are deferred entries."""
        self._batches -= 1
        if not self._batches:
            self._apply_soon()

    def take(self) -> list[Entry]:
        """Remove and return the entries. Apply them before any entries committed since."""
        entries = self.entries
        self.entries = []
        return entries
