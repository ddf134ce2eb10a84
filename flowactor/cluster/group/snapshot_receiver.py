"""Receives a snapshot from the leader when the log entries that this follower needs are deleted.

Only offers of the current leader count. The chunks go to a separate file beside the current state.
Once the snapshot is complete and durable, the leader sends ``InstallSnapshot``, and the Raft core
decides. From that decision on this file is left alone: it becomes the group's state when the core's
write is durable.
"""

import enum
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from flowactor.cluster.group.storage_ports import AppliedStates, Defer, Incoming
from flowactor.errors import MalformedDataError, StorageError, StorageFull, WorldError
from flowactor.identity import GroupId, NodeId
from flowactor.observability.events import Observer, SnapshotFailed, SnapshotReceived
from flowactor.protocol.peer_messages import (
    GroupMessage,
    SnapshotChunk,
    SnapshotHeld,
    SnapshotOffer,
    SnapshotWanted,
)
from flowactor.raft import InstallSnapshot
from flowactor.storage import Image

T = TypeVar("T")


class _Phase(enum.Enum):
    """``IDLE``: no transfer. ``BEGINNING``: checking how much of the snapshot is already here.
    ``TAKING``: writing chunks. ``FINISHING``: verifying the complete file. ``HELD``: ready to be
    installed. ``INSTALLING``: the core has decided to install it.
    """

    IDLE = "idle"
    BEGINNING = "beginning"
    TAKING = "taking"
    FINISHING = "finishing"
    HELD = "held"
    INSTALLING = "installing"


class SnapshotReceiver:
    """Receives snapshots of one group.

    Args:
        group: the id of the group.
        states: the files of current and incoming states.
        defer: runs an action in the group's next turn; used for results of background jobs.
        send: queues a message for a peer; never blocks, may drop.
        on_failure: called with disk errors.
        observer: receives events about transfers.
    """

    def __init__(
        self,
        group: GroupId,
        *,
        states: AppliedStates,
        defer: Defer,
        send: Callable[[NodeId, GroupMessage], None],
        on_failure: Callable[[StorageError], None],
        observer: Observer,
    ) -> None:
        self._group: Final = group
        self._states: Final = states
        self._defer: Final = defer
        self._send: Final = send
        self._on_failure: Final = on_failure
        self._observer: Final = observer
        self._phase = _Phase.IDLE
        self._leader = NodeId(0)
        self._offer: SnapshotOffer | None = None
        self._incoming: Incoming | None = None
        self._offset = 0  # how many bytes of the snapshot are in the file
        self._attempts = 0  # numbers the transfers, so that jobs of an abandoned one are ignored
        self._jobs = 0  # how many background jobs are using ``_incoming``

    # -- consensus --------------------------------------------------------------------------------

    def admits(self, install: InstallSnapshot, commit_index: int) -> bool:
        """Whether the core may process this message. It may install only a snapshot that is here,
        so any other message counts as lost on the network.
        """
        # The core does not install a snapshot that it has already passed, so it needs no file.
        if install.snapshot.index <= commit_index:
            return True
        held = self._offer if self._phase is _Phase.HELD else None
        return held is not None and held.snapshot == install.snapshot

    def installing(self) -> None:
        """The core has decided to install the held snapshot."""
        if self._phase is not _Phase.HELD:
            raise AssertionError("only a complete and durable snapshot is installed")
        self._phase = _Phase.INSTALLING

    def installed(self) -> None:
        """The snapshot has become the current state."""
        self._phase = _Phase.IDLE
        self._offer = None
        self._incoming = None

    # -- the leader -------------------------------------------------------------------------------

    def on_offer(self, leader: NodeId, offer: SnapshotOffer, commit_index: int) -> None:
        """Handle an offer of the leader, for a new snapshot or again for the same one."""
        if self._phase is _Phase.INSTALLING:
            return
        # This node already has everything in the snapshot, so the leader can skip the transfer.
        if offer.snapshot.index <= commit_index:
            self._send(leader, SnapshotHeld(self._group, offer.number, whole=True))
            return
        previous = self._offer
        self._offer = offer
        self._leader = leader
        is_new_snapshot = previous is None or previous.digest != offer.digest
        if is_new_snapshot or self._phase is _Phase.IDLE:
            self._phase = _Phase.BEGINNING
            # If jobs of the previous transfer still use the file, the last of them calls
            # ``_begin``.
            self._attempts += 1
            if not self._jobs:
                self._begin()
        elif self._phase is _Phase.HELD:
            self._send(leader, SnapshotHeld(self._group, offer.number, whole=True))
        elif self._phase is not _Phase.BEGINNING:
            self._answer_offer()

    def on_chunk(self, leader: NodeId, chunk: SnapshotChunk) -> None:
        """Write a chunk. If it is not the expected one, the answer names the expected offset."""
        offer = self._offer
        incoming = self._incoming
        if self._phase is not _Phase.TAKING or offer is None or incoming is None:
            return
        if leader == self._leader and chunk.digest == offer.digest:
            done = self._callback(self._wrote)
            incoming.write_chunk(chunk.offset, chunk.data, chunk.checksum, done)

    def _answer_offer(self) -> None:
        """Answer an offer with the offset to continue from."""
        offer = self._offer
        assert offer is not None, "a transfer starts with an offer"
        self._observer(
            SnapshotReceived(
                self._group, self._leader, offer.snapshot.index, self._offset, offer.size_bytes
            )
        )
        self._request_rest()
        self._finish_if_whole()

    def _request_rest(self) -> None:
        assert self._offer is not None, "only an offered snapshot can be wanted"
        self._send(self._leader, SnapshotWanted(self._group, self._offer.number, self._offset))

    # -- the file ---------------------------------------------------------------------------------

    def _callback(self, then: Callable[[T | WorldError], None]) -> Callable[[T | WorldError], None]:
        """Wrap ``then`` as the callback of a job. If another snapshot was chosen meanwhile, the
        result is dropped, and the new transfer begins once the last old job has ended.
        """
        attempt = self._attempts
        self._jobs += 1

        def handle(outcome: T | WorldError) -> None:
            self._jobs -= 1
            if attempt == self._attempts:
                then(outcome)
            elif not self._jobs:
                self._begin()

        return lambda outcome: self._defer(partial(handle, outcome))

    def _begin(self) -> None:
        offer = self._offer
        assert offer is not None, "what begins was offered"
        self._incoming = self._states.incoming()
        image = Image(offer.snapshot.index, offer.size_bytes, offer.digest)
        self._incoming.begin(image, self._callback(self._begun))

    def _begun(self, outcome: int | WorldError) -> None:
        if isinstance(outcome, WorldError):
            self._phase = _Phase.IDLE
            self._report(outcome)
            return
        self._phase = _Phase.TAKING
        self._offset = outcome
        self._answer_offer()

    def _wrote(self, outcome: int | WorldError) -> None:
        if isinstance(outcome, WorldError):
            self._report(outcome)
            return
        self._offset = outcome
        self._request_rest()
        self._finish_if_whole()

    def _finish_if_whole(self) -> None:
        offer = self._offer
        incoming = self._incoming
        assert offer is not None, "what ends was offered"
        assert incoming is not None, "what ends was begun"
        if self._phase is _Phase.TAKING and self._offset == offer.size_bytes:
            self._phase = _Phase.FINISHING
            incoming.finish(self._callback(self._finished))

    def _finished(self, outcome: WorldError | None) -> None:
        """Tell the leader whether the complete file is intact or corrupt. After any other error,
        send nothing: the leader offers the snapshot again, and the file is verified once more.
        """
        assert self._offer is not None, "what ends was offered"
        if isinstance(outcome, WorldError):
            is_corrupt = isinstance(outcome, MalformedDataError)
            self._phase = _Phase.IDLE if is_corrupt else _Phase.TAKING
            self._report(outcome)
            if not is_corrupt:
                return
        else:
            self._phase = _Phase.HELD
        whole = self._phase is _Phase.HELD
        self._send(self._leader, SnapshotHeld(self._group, self._offer.number, whole=whole))

    def _report(self, error: WorldError) -> None:
        """Report an error. The leader gets no answer and offers again; a full disk may have space
        by then.
        """
        self._observer(SnapshotFailed(self._group, self._leader, str(error)))
        if isinstance(error, StorageError) and not isinstance(error, StorageFull):
            self._on_failure(error)
