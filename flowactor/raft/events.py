"""The input of the Raft core: the events for ``Raft.step(events)``.

The core does no I/O. It asks its driver for I/O through ``Effects``, and learns the results from
these events. A ``token`` is a number that the caller chooses to recognize its answer.
"""

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.identity import NodeId
from flowactor.raft.configuration import Configuration, Snapshot
from flowactor.raft.entries import Entry
from flowactor.raft.messages import Message


@frozen
class Tick:
    """One tick of time has passed."""


@fast_frozen
class Receive:
    """A message arrived from a peer."""

    sender: NodeId
    message: Message


@fast_frozen
class Propose:
    """Append these payloads, one entry each, if this node leads.

    ``token`` is returned in ``Effects.accepted`` with the position, or in ``Effects.refused``.
    """

    token: int
    payloads: tuple[bytes, ...]


@frozen
class ReadIndex:
    """Request an index at which a linearizable read can be served; see ``Effects.reads``."""

    token: int


@fast_frozen
class WritePersisted:
    """The write with this number, and all earlier ones, are durable."""

    number: int


@frozen
class EntriesLoaded:
    """The answer to ``LoadEntries``: entries from the log, and the term of the entry before them.

    Without entries: the first requested one is gone from the log.
    """

    peer: NodeId
    previous_term: int
    entries: tuple[Entry, ...]


@fast_frozen
class ShareCommit:
    """Send the commit index to these followers now: clients are waiting there."""

    peers: tuple[NodeId, ...]


@frozen
class ChangeConfiguration:
    """Change the configuration, if this node leads and no other change is in progress.

    ``token`` is returned in ``Effects.accepted`` with the position of the first entry of the
    change, or in ``Effects.refused``. New voters must have caught up as learners before.

    Raises:
        ConfigurationError: the configuration is not valid as a target.
    """

    token: int
    wanted: Configuration

    def __attrs_post_init__(self) -> None:
        self.wanted.check()


@frozen
class TransferLeadership:
    """Transfer leadership to a voter; 0 selects the one with the longest log (thesis 3.10).
    Proposals are refused meanwhile. Either the target leads within an election timeout, or the
    transfer is abandoned. ``token`` is returned in ``Effects.refused`` if the transfer cannot
    begin.
    """

    token: int
    target: NodeId


@frozen
class WakeGroup:
    """A node failed or came back: the leader's node or, on a leader, the node of a member. A quiet
    core wakes up and checks for itself.

    Attributes:
        node: the node in question; 0: none in particular.
        silent_ticks: how long it was silent, in ticks that this core would have counted, and never
            more than that. Silence that began while this core was quiet thus counts from its start.
    """

    node: NodeId = NodeId(0)
    silent_ticks: int = 0


@frozen
class Receiving:
    """A part of a large message from this peer has arrived, so its heartbeats or answers may be
    stuck behind that message. It counts as a sign of life, but the message may be for another
    group, so only ``RECEIVING_TICKS_MAX`` times in a row. Step this at most once per tick.

    A follower also answers its leader then. That confirms no entry and no read, so it can only
    delay an election. Only an append or a reply renews the allowance. If a vote request did, a
    former leader that keeps sending large messages for another group would prevent every election.

    During a storm of timers, a node also uses this event to excuse a peer's brief silence.
    """

    peer: NodeId


@frozen
class SnapshotStaged:
    """The answer to ``Effects.snapshots``: the peer has the state of ``snapshot`` durably and ready
    to install. None: the transfer failed.
    """

    peer: NodeId
    snapshot: Snapshot | None


RaftEvent = (
    Tick
    | Receive
    | Receiving
    | Propose
    | ReadIndex
    | WritePersisted
    | EntriesLoaded
    | ShareCommit
    | ChangeConfiguration
    | TransferLeadership
    | SnapshotStaged
    | WakeGroup
)
