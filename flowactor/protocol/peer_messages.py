"""Messages between nodes: one record each, many to a frame."""

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import GroupId, NodeId
from flowactor.levels import CLOCK_REPORTS
from flowactor.protocol.requests import Request, Response
from flowactor.raft import Snapshot
from flowactor.raft import messages as raft


@record(310)
@fast_frozen
class RaftMessage:
    """A Raft message of one group."""

    group: GroupId
    message: raft.Message


@record(311)
@fast_frozen
class Forward:
    """Encoded operations for the group's leader to propose.

    There is no reply: the sender sees them applied, or sends them again
    (see ``cluster.group.proposals``).
    """

    group: GroupId
    operations: tuple[NotPayload, ...]


@record(312)
@frozen
class ReadAsk:
    """Requests a read index from the group's leader. ``token`` is chosen by the sender.

    Once the sender has applied the log up to that index, it can serve a linearizable read.
    """

    group: GroupId
    token: int


@record(313)
@frozen
class ReadAnswer:
    """The answer to ``ReadAsk``. ``index`` -1: this node does not lead, ask another."""

    group: GroupId
    token: int
    index: int


@record(314)
@frozen
class Relay:
    """A client's request, passed on to a node that can answer it."""

    request: Request


@record(315)
@frozen
class Relayed:
    """The response to a ``Relay``."""

    response: Response


@record(316)
@frozen
class SnapshotOffer:
    """The leader offers a copy of its state, of ``size_bytes``, identified by its ``digest``.

    The answer is ``SnapshotWanted`` or ``SnapshotHeld``. Answers carry the ``number`` of the offer,
    so an answer to an earlier offer is recognized.
    """

    group: GroupId
    number: int
    snapshot: Snapshot
    size_bytes: int
    digest: NotPayload


@record(317)
@frozen
class SnapshotChunk:
    """A chunk of the offered copy, at ``offset``, with the CRC-32 of ``data``."""

    group: GroupId
    digest: NotPayload
    offset: int
    data: NotPayload
    checksum: int


@record(318)
@frozen
class SnapshotWanted:
    """The receiver has everything below ``offset``: continue from there."""

    group: GroupId
    number: int
    offset: int


@record(319)
@frozen
class SnapshotHeld:
    """The receiver has the complete copy, durably. With ``whole`` false, the data did not match the
    offer and was discarded.
    """

    group: GroupId
    number: int
    whole: bool


@record(321)
@frozen
class Heartbeat:
    """The heartbeat of a node, for all groups together.

    Attributes:
        asks: request heartbeats in return.
        wall_ns: the sender's wall clock; 0 if it is not stated this time.
    """

    asks: bool
    wall_ns: int = since(CLOCK_REPORTS, 0)


@record(322)
@frozen
class Marked:
    """The latest versions of data directories that the sender knows, including its own.

    Peers remember them, so they can detect a node that was started from an old copy of its
    directory.
    """

    marks: tuple[tuple[NodeId, str], ...]


SnapshotMessage = SnapshotOffer | SnapshotChunk | SnapshotWanted | SnapshotHeld
GroupMessage = RaftMessage | Forward | ReadAsk | ReadAnswer | SnapshotMessage
"""A message of one group, named in its field ``group``."""
PeerMessage = GroupMessage | Relay | Relayed | Heartbeat | Marked
