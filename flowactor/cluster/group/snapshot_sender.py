"""Sends the leader's state to followers that need log entries which are already deleted.

A transfer has these steps:

1. The Raft core reports that a follower is too far behind, and the leader copies its state file.
2. The leader sends ``SnapshotOffer``. The follower answers with ``SnapshotWanted`` and an offset.
3. The leader sends chunks. The *window* limits how many bytes may be unacknowledged.
4. The follower verifies the file and answers ``SnapshotHeld``.
5. The leader tells its core (``SnapshotStaged``), which sends Raft's ``InstallSnapshot``.

All followers that need a snapshot at the time share one copy of the state. Chunks are read as they
are sent, so memory holds only what is in flight: at most one window for each of a few receivers.

The receiver names the offset to start from, and reports its progress after each chunk. If messages
are lost, the sender notices the silence and offers the copy again, and the receiver again names its
offset. So a lost message, a broken connection and a restarted receiver are all handled alike.

A transfer without progress for ``SNAPSHOT_PATIENCE_SECONDS`` is abandoned. Chunks are small and
rate-limited, so they do not delay heartbeats.

**Rejected alternatives.**

- *Letting the receiver request each snapshot chunk.* Every chunk would take a round trip, and the
  receiver does not know the leader's load.
- *A separate snapshot for each receiver.* Copying the state is the leader's main cost.
- *A second connection for snapshots.* It would share the same network link, and small chunks
  already protect heartbeats.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

from attrs import Factory, define

from flowactor._support.lazy_classes import frozen
from flowactor.cluster.group.storage_ports import AppliedStates, Defer, DurableLog, StateCopy
from flowactor.errors import StorageError, StorageFull, WorldError
from flowactor.identity import GroupId, NodeId
from flowactor.limits import (
    ELECTION_TICKS_MIN,
    NANOSECONDS,
    RESEND_SECONDS,
    SNAPSHOT_CHUNK_BYTES,
    SNAPSHOT_PATIENCE_SECONDS,
    SNAPSHOT_PAUSE_SECONDS,
    SNAPSHOT_RECEIVERS_MAX,
    SNAPSHOT_TICK_BYTES_MAX,
    SNAPSHOT_WINDOW_BYTES_MAX,
    TICK_SECONDS,
)
from flowactor.observability.events import Observer, SnapshotFailed, SnapshotSent
from flowactor.ports import Clock
from flowactor.protocol.peer_messages import (
    GroupMessage,
    SnapshotChunk,
    SnapshotHeld,
    SnapshotOffer,
    SnapshotWanted,
)
from flowactor.raft import PeerStatus, RaftEvent, Snapshot, SnapshotStaged
from flowactor.storage import Chunk

_TICK_NS: Final = int(TICK_SECONDS * NANOSECONDS)
_RESEND_NS: Final = int(RESEND_SECONDS * NANOSECONDS)
_PATIENCE_NS: Final = int(SNAPSHOT_PATIENCE_SECONDS * NANOSECONDS)
_PAUSE_NS: Final = int(SNAPSHOT_PAUSE_SECONDS * NANOSECONDS)


@frozen(kw_only=True)
class TransferRate:
    """Limits for sending snapshots.

    Attributes:
        chunk_bytes: the size of one message.
        window_bytes_max: bytes in flight to one receiver.
        tick_bytes_max: bytes per tick to all receivers together.
    """

    chunk_bytes: int = SNAPSHOT_CHUNK_BYTES
    window_bytes_max: int = SNAPSHOT_WINDOW_BYTES_MAX
    tick_bytes_max: int = SNAPSHOT_TICK_BYTES_MAX


@frozen
class _PreparedCopy:
    """A copy of the state, and the Raft snapshot that describes it."""

    copy: StateCopy
    snapshot: Snapshot


@define(eq=False)
class _Transfer:
    """The transfer to one receiver.

    Attributes:
        number: the number of the current offer.
        offered_ns: when it was made.
        progress_ns: when the receiver last made progress.
        answered: the receiver has named its start offset.
        received: the receiver has everything below this offset.
        sent: everything below this offset was sent.
        window: the current limit for bytes in flight.
        in_flight: (end offset, time of sending) of unanswered chunks.
        reading: a chunk is being read from disk.
        held: the receiver has the complete copy and was told to install it.
    """

    number: int
    offered_ns: int
    progress_ns: int
    window: int
    answered: bool = False
    received: int = 0
    sent: int = 0
    in_flight: deque[tuple[int, int]] = Factory(deque)
    reading: bool = False
    held: bool = False


class SnapshotSender:
    """Sends snapshots of one group while this node leads it.

    Args:
        group: the id of the group.
        log: the durable log; describes the state at an index as a Raft snapshot.
        states: makes copies of the state.
        flush: writes the applied state to the state file, then calls back.
        send: queues a message for a peer; never blocks, may drop.
        defer: runs an action in the group's next turn; used for results of background jobs.
        queue_event: queues an event for the core: the outcome of a transfer.
        clock: the clock of this node.
        on_failure: called with disk errors.
        observer: receives events about transfers.
        transfer_rate: returns the current limits; they may change at any time.
    """

    def __init__(
        self,
        group: GroupId,
        *,
        log: DurableLog,
        states: AppliedStates,
        flush: Callable[[Callable[[], None]], None],
        send: Callable[[NodeId, GroupMessage], None],
        defer: Defer,
        queue_event: Callable[[RaftEvent], None],
        clock: Clock,
        on_failure: Callable[[StorageError], None],
        observer: Observer,
        transfer_rate: Callable[[], TransferRate],
    ) -> None:
        self._group: Final = group
        self._log: Final = log
        self._states: Final = states
        self._flush: Final = flush
        self._send: Final = send
        self._defer: Final = defer
        self._queue_event: Final = queue_event
        self._clock: Final = clock
        self._on_failure: Final = on_failure
        self._observer: Final = observer
        self._transfer_rate: Final = transfer_rate
        # The peers for which the core has requested a snapshot that has not been offered yet.
        self._requested: Final[dict[NodeId, None]] = {}  # a set in order of insertion
        self._transfers: Final[dict[NodeId, _Transfer]] = {}
        # After a failure, the monotonic time at which a peer's next transfer may begin.
        self._not_before_ns: Final[dict[NodeId, int]] = {}
        # While a copy is being made, ``_copying_index`` is a lower bound of its index. Once it is
        # ready, ``_prepared`` is set instead. Transfers exist only while there is a prepared copy.
        self._copying_index: int | None = None
        self._prepared: _PreparedCopy | None = None
        self._attempts = 0  # rises when a copy is begun or dropped, to invalidate older callbacks
        self._offers = 0  # numbers the offers, so that answers to earlier ones are ignored
        self._allowance = transfer_rate().tick_bytes_max  # bytes left to send in this tick

    @property
    def retained_index(self) -> int | None:
        """Receivers of a snapshot need the log above this index."""
        return self._copying_index if self._prepared is None else self._prepared.snapshot.index

    # -- what drives it ---------------------------------------------------------------------------

    def add_receivers(self, peers: Iterable[NodeId]) -> None:
        """Add peers that need a snapshot (``Effects.snapshots``)."""
        self._requested.update(dict.fromkeys(peers))

    def tick(self, peers: Mapping[NodeId, PeerStatus]) -> None:
        """Continue all transfers and begin new ones; ``peers`` is the leader's view of them.

        A peer's ``match_index`` is the last entry that it is known to have.
        """
        self._allowance = self._transfer_rate().tick_bytes_max
        now_ns = self._clock.monotonic_ns()
        for peer, transfer in list(self._transfers.items()):
            self._continue_transfer(peer, transfer, peers.get(peer), now_ns)
        for peer in [peer for peer in self._requested if peer not in peers]:
            del self._requested[peer]
        waiting = [peer for peer in self._requested if self._may_begin(peer, peers[peer], now_ns)]
        if self._prepared is not None:
            index = self._prepared.snapshot.index
            # Peers that are already beyond this copy need the next one.
            served = [peer for peer in waiting if peers[peer].match_index < index]
            for peer in served[: SNAPSHOT_RECEIVERS_MAX - len(self._transfers)]:
                self._begin(peer, now_ns)
            if not self._transfers:
                self._drop_copy()
        if waiting and self._prepared is None and self._copying_index is None:
            self._make_copy()

    def _may_begin(self, peer: NodeId, status: PeerStatus, now_ns: int) -> bool:
        """True if the peer is alive, and the pause after its last failed transfer is over."""
        is_alive = status.ticks_silent < ELECTION_TICKS_MIN
        return is_alive and self._not_before_ns.get(peer, now_ns) <= now_ns

    def _continue_transfer(
        self, peer: NodeId, transfer: _Transfer, status: PeerStatus | None, now_ns: int
    ) -> None:
        assert self._prepared is not None, "only a copy is sent"
        index = self._prepared.snapshot.index
        silent_ns = now_ns - max(transfer.offered_ns, transfer.progress_ns)
        if status is None:  # the peer has left the group
            del self._transfers[peer]
        elif status.match_index >= index:
            # If it needs a snapshot again, the log was cut too early, and only a newer copy helps.
            del self._transfers[peer]
            if transfer.held:
                size_bytes = self._prepared.copy.image.size_bytes
                self._observer(SnapshotSent(self._group, peer, index, size_bytes))
        elif peer in self._requested:  # ``InstallSnapshot`` was lost
            del self._requested[peer]
            transfer.held = False
            self._offer(peer, transfer)
        elif now_ns - transfer.progress_ns >= _PATIENCE_NS:
            self._give_up(peer, "the receiver accepted no data for too long")
        elif not transfer.held and silent_ns >= _RESEND_NS:
            self._offer(peer, transfer)
        else:
            self._pump(peer, transfer)

    def on_wanted(self, peer: NodeId, answer: SnapshotWanted) -> None:
        """Handle a progress report of the receiver."""
        transfer = self._transfers.get(peer)
        if transfer is None or transfer.number != answer.number or transfer.held:
            return
        assert self._prepared is not None, "only a copy is sent"
        now_ns = self._clock.monotonic_ns()
        is_first_answer = not transfer.answered
        transfer.answered = True
        if is_first_answer:
            transfer.received = transfer.sent = answer.offset
        has_all_bytes = answer.offset == self._prepared.copy.image.size_bytes
        # Merely answering an offer is not progress, or a stuck transfer would never be abandoned.
        # But a receiver that has all bytes may take long to verify them.
        is_progress = answer.offset > transfer.received or has_all_bytes
        if is_progress:
            transfer.progress_ns = now_ns
        if is_progress or is_first_answer:
            transfer.received = max(transfer.received, answer.offset)
            transfer.sent = max(transfer.sent, transfer.received)
            self._adjust_window(transfer, now_ns)
        self._pump(peer, transfer)

    def on_held(self, peer: NodeId, answer: SnapshotHeld) -> None:
        """The receiver has the complete copy, or has discarded a damaged one."""
        transfer = self._transfers.get(peer)
        if transfer is None or transfer.number != answer.number or transfer.held:
            return
        if not answer.whole:
            self._give_up(peer, "the received data does not match the offered copy")
            return
        assert self._prepared is not None, "only a copy is sent"
        transfer.held = True
        transfer.progress_ns = self._clock.monotonic_ns()
        self._queue_event(SnapshotStaged(peer, self._prepared.snapshot))

    def stop(self) -> None:
        """Drop all transfers: this node no longer leads."""
        self._requested.clear()
        self._transfers.clear()
        self._not_before_ns.clear()
        self._drop_copy()

    # -- the copy ---------------------------------------------------------------------------------

    def _make_copy(self) -> None:
        """Flush the state, copy it, and look up the Raft metadata for its index. Each step runs in
        the background, and its callback stops if the attempt has been abandoned meanwhile.
        """
        self._attempts += 1
        attempt = self._attempts
        self._copying_index = self._states.current.applied_index

        def flushed() -> None:
            if attempt == self._attempts:
                self._states.copy(lambda copy: self._defer(partial(copied, copy)))

        def copied(copy: StateCopy | WorldError) -> None:
            if attempt != self._attempts:
                return
            if isinstance(copy, WorldError):
                self._copy_failed(copy)
                return
            self._log.snapshot_at(
                self._group,
                copy.image.index,
                lambda snapshot: self._defer(partial(described, copy, snapshot)),
            )

        def described(copy: StateCopy, snapshot: Snapshot | StorageError | None) -> None:
            if attempt != self._attempts:
                return
            if isinstance(snapshot, StorageError):
                self._drop_copy()
                self._on_failure(snapshot)
                return
            if snapshot is None:  # the log was compacted beyond the copy: the next tick retries
                self._drop_copy()
            else:
                self._prepared = _PreparedCopy(copy, snapshot)
                self._copying_index = None

        self._flush(lambda: self._defer(flushed))

    def _copy_failed(self, error: WorldError) -> None:
        self._copying_index = None
        not_before_ns = self._clock.monotonic_ns() + _PAUSE_NS
        for peer in self._requested:
            self._not_before_ns[peer] = not_before_ns
            self._observer(SnapshotFailed(self._group, peer, str(error)))
        if isinstance(error, StorageFull):
            self._on_failure(error)

    def _drop_copy(self) -> None:
        self._attempts += 1
        if self._copying_index is not None or self._prepared is not None:
            self._states.drop_copy()
        self._copying_index = self._prepared = None

    # -- transfers --------------------------------------------------------------------------------

    def _begin(self, peer: NodeId, now_ns: int) -> None:
        del self._requested[peer]
        transfer = _Transfer(
            number=0,
            offered_ns=now_ns,
            progress_ns=now_ns,
            window=self._transfer_rate().chunk_bytes,
        )
        self._transfers[peer] = transfer
        self._offer(peer, transfer)

    def _offer(self, peer: NodeId, transfer: _Transfer) -> None:
        """Offer the copy, at the start or after silence. The answer names the offset."""
        assert self._prepared is not None, "an offer needs a copy"
        self._offers += 1
        transfer.number = self._offers
        transfer.offered_ns = self._clock.monotonic_ns()
        transfer.answered = False
        transfer.in_flight.clear()
        transfer.window = self._transfer_rate().chunk_bytes
        image = self._prepared.copy.image
        snapshot = self._prepared.snapshot
        offer = SnapshotOffer(
            self._group, transfer.number, snapshot, image.size_bytes, image.digest
        )
        self._send(peer, offer)

    def _adjust_window(self, transfer: _Transfer, now_ns: int) -> None:
        """Double the window while chunks are answered within a tick. A slow link gets one chunk at
        a time, so that other messages do not queue behind the snapshot.
        """
        sent_ns = now_ns
        while transfer.in_flight and transfer.in_flight[0][0] <= transfer.received:
            _, sent_ns = transfer.in_flight.popleft()
        if now_ns - sent_ns >= _TICK_NS:
            transfer.window = self._transfer_rate().chunk_bytes
        else:
            transfer.window = min(2 * transfer.window, self._transfer_rate().window_bytes_max)

    def _pump(self, peer: NodeId, transfer: _Transfer) -> None:
        """Read the next chunk and send it, if the window and this tick's allowance permit."""
        prepared = self._prepared
        if prepared is None or transfer.reading or transfer.held or not transfer.answered:
            return
        size = min(
            self._transfer_rate().chunk_bytes, prepared.copy.image.size_bytes - transfer.sent
        )
        bytes_in_flight = transfer.sent - transfer.received
        if size <= 0 or bytes_in_flight + size > transfer.window:
            return
        if self._allowance <= 0:
            transfer.progress_ns = self._clock.monotonic_ns()  # the sender waits, not the receiver
            return
        self._allowance -= size
        transfer.reading = True
        prepared.copy.read_chunk(
            transfer.sent,
            size,
            lambda chunk: self._defer(partial(self._read, prepared, peer, transfer, chunk)),
        )

    def _read(
        self, prepared: _PreparedCopy, peer: NodeId, transfer: _Transfer, chunk: Chunk | WorldError
    ) -> None:
        """Send a chunk that has been read from disk, unless the transfer has changed meanwhile."""
        transfer.reading = False
        if self._prepared is not prepared or self._transfers.get(peer) is not transfer:
            return
        if isinstance(chunk, WorldError) or not chunk.data:
            reason = str(chunk) if isinstance(chunk, WorldError) else "the copy ends too early"
            for receiver in list(self._transfers):
                self._give_up(receiver, reason)
            return
        if transfer.answered and chunk.offset == transfer.sent:
            transfer.sent += len(chunk.data)
            transfer.in_flight.append((transfer.sent, self._clock.monotonic_ns()))
            digest = prepared.copy.image.digest
            self._send(
                peer,
                SnapshotChunk(self._group, digest, chunk.offset, chunk.data, chunk.checksum),
            )
        self._pump(peer, transfer)

    def _give_up(self, peer: NodeId, reason: str) -> None:
        """End a failed transfer. Staging None tells the core, which may request another one."""
        del self._transfers[peer]
        self._not_before_ns[peer] = self._clock.monotonic_ns() + _PAUSE_NS
        self._observer(SnapshotFailed(self._group, peer, reason))
        self._queue_event(SnapshotStaged(peer, None))
