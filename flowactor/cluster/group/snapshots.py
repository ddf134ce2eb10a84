"""Compaction of a group's log, and the snapshots that replace deleted entries.

A follower that needs entries which were compacted gets a snapshot::

    leader     Effects.snapshots: the state is flushed and copied, once for all receivers
               SnapshotOffer(number, snapshot, size, digest)
    follower   SnapshotWanted(number, offset): how much of this copy it already has
    leader     SnapshotChunk(offset, data, checksum), within a window
    follower   writes it, and sends the next SnapshotWanted
               SnapshotHeld, once the copy is complete and synced, and its digest matches
    leader     SnapshotStaged -> InstallSnapshot
    follower   LogWrite.snapshot, in one transaction with the log
               Effects.restored: the next generation of the state file, and a new machine
"""

from collections.abc import Callable, Iterable
from typing import Final, assert_never

from flowactor.cluster.group.compaction import Compaction
from flowactor.cluster.group.snapshot_receiver import SnapshotReceiver
from flowactor.cluster.group.snapshot_sender import SnapshotSender, TransferRate
from flowactor.cluster.group.storage_ports import AppliedState, AppliedStates, Defer, DurableLog
from flowactor.errors import StorageError
from flowactor.identity import GroupId, NodeId
from flowactor.observability.events import LogCompacted, Observer
from flowactor.ports import Clock
from flowactor.protocol.peer_messages import (
    GroupMessage,
    SnapshotChunk,
    SnapshotHeld,
    SnapshotMessage,
    SnapshotOffer,
    SnapshotWanted,
)
from flowactor.raft import Effects, InstallSnapshot, Message, RaftEvent, Role, Status


class Snapshots:
    """Compacts the log of one group, and sends or receives its snapshots.

    Args:
        group: the id of the group.
        log: the durable log of all groups.
        states: the state files of this group.
        flush: writes the applied state to the state file, then calls back.
        send: queues a message for a peer; never blocks, may drop.
        defer: runs an action in the group's next turn; used for results of background jobs.
        queue_event: queues an event for the core.
        clock: the clock of this node.
        on_failure: called with disk errors.
        observer: receives events about compaction and transfers.
        compaction: the compaction policy.
        transfer_rate: returns the current limits for sending.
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
        compaction: Compaction,
        transfer_rate: Callable[[], TransferRate],
    ) -> None:
        self._group: Final = group
        self._log: Final = log
        self._states: Final = states
        self._observer: Final = observer
        self._compaction: Final = compaction
        self._compacted = 0  # the highest index up to which a compaction was requested
        self._sender: Final = SnapshotSender(
            group,
            log=log,
            states=states,
            flush=flush,
            send=send,
            defer=defer,
            queue_event=queue_event,
            clock=clock,
            on_failure=on_failure,
            observer=observer,
            transfer_rate=transfer_rate,
        )
        self._receiver: Final = SnapshotReceiver(
            group, states=states, defer=defer, send=send, on_failure=on_failure, observer=observer
        )

    def admits(self, message: Message, commit_index: int) -> bool:
        """False for an ``InstallSnapshot`` that needs a file which is not complete here."""
        if isinstance(message, InstallSnapshot):
            return self._receiver.admits(message, commit_index)
        return True

    def on_message(self, sender: NodeId, envelope: SnapshotMessage, status: Status) -> None:
        """Handle a peer's message, after the core's step for the same batch."""
        match envelope:
            case SnapshotOffer():
                if sender == status.leader:
                    self._receiver.on_offer(sender, envelope, status.commit_index)
            case SnapshotChunk():
                self._receiver.on_chunk(sender, envelope)
            case SnapshotWanted():
                self._sender.on_wanted(sender, envelope)
            case SnapshotHeld():
                self._sender.on_held(sender, envelope)
            case _:
                assert_never(envelope)

    def on_effects(self, effects: Effects) -> None:
        """Act on the effects of the core's step."""
        if effects.write is not None and effects.write.snapshot is not None:
            self._receiver.installing()
        if effects.snapshots:
            self._sender.add_receivers(effects.snapshots)

    def stop_sending(self) -> None:
        """Stop sending: this node does not lead."""
        self._sender.stop()

    def tick(self, status: Status, applied: int, kept: Iterable[int] = ()) -> bool:
        """Continue transfers, and compact the log if it is too large. Return True if that waits
        for a flush of the state. Backups need the entries above the indexes in ``kept``.
        """
        peers = dict(status.peers)
        if status.role is Role.LEADER:
            self._sender.tick(peers)
        size = self._log.size(self._group)
        retained_index = self._sender.retained_index
        for index in kept:
            retained_index = index if retained_index is None else min(index, retained_index)
        # The index up to which the policy wants to delete entries, or None if it wants nothing.
        target = self._compaction.target(size, applied, peers.values(), retained_index)
        if target is None:
            return False
        state = self._states.current
        # An entry may be deleted only once its effects are durable in the state file. A flush
        # writes them there (``applied_index``), and a checkpoint makes them durable
        # (``durable_index``).
        index = min(target, state.durable_index)
        if index >= size.first_index and index > self._compacted:
            self._compacted = index
            self._log.compact(self._group, index)
            self._observer(LogCompacted(self._group, index))
        if state.durable_index < min(target, state.applied_index):
            state.checkpoint()
        return state.applied_index < target

    def replace(self) -> AppliedState:
        """Make the received snapshot, which is durable, the current state."""
        state = self._states.replace()
        self._receiver.installed()
        return state
