"""The messages in the mailbox of a group's actor.

The actor handles its mail in batches. It sorts the waiting messages by kind into a ``BatchInput``,
so that many proposals can share one log entry.
"""

from collections.abc import Callable, Sequence

from attrs import Factory, define

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.concurrency import Promise
from flowactor.identity import NodeId
from flowactor.limits import BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX
from flowactor.protocol.peer_messages import GroupMessage
from flowactor.raft import RaftEvent


@fast_frozen
class FromPeer:
    """A message from another node."""

    sender: NodeId
    envelope: GroupMessage


@frozen
class Barrier:
    """Asks for a linearizable read. ``promise`` is set once this replica has applied everything
    that was committed before the request.
    """

    promise: Promise[None]


@fast_frozen
class Completion:
    """An event for the Raft core: a finished disk operation or an internal request."""

    event: RaftEvent


@frozen
class Alarm:
    """Wakes the actor so that it checks the time."""


@frozen
class Deferred:
    """An action to run after the Raft core has handled the batch, such as a disk callback."""

    action: Callable[[], None]


@frozen
class RetryPending:
    """Retry all pending requests at once: there is a new leader, or a snapshot was installed that
    may contain their outcomes.
    """


Mail = bytes | FromPeer | Barrier | Completion | Alarm | Deferred | RetryPending
"""``bytes``: an encoded operation of this node to propose. It has no wrapper, for speed."""


@define
class BatchInput:
    """The input of one batch, sorted by kind.

    Attributes:
        events: the inputs for the Raft core.
        operations: the encoded operations that this node proposes.
        forwarded: the encoded operations that other nodes have sent to this node as their leader.
        senders: the nodes that sent ``forwarded``, as an ordered set.
        deferred: the actions of the ``Deferred`` messages.
    """

    events: list[RaftEvent] = Factory(list)
    operations: list[bytes] = Factory(list)
    forwarded: list[bytes] = Factory(list)
    senders: dict[NodeId, None] = Factory(dict)
    deferred: list[Callable[[], None]] = Factory(list)


def chunks(operations: Sequence[bytes]) -> list[list[bytes]]:
    """Split operations into batches within the limits. An operation above the limit is alone."""
    found: list[list[bytes]] = []
    size = 0
    for operation in operations:
        size += len(operation)
        if not found or size > BATCH_BYTES_MAX or len(found[-1]) >= BATCH_OPERATIONS_MAX:
            found.append([])
            size = len(operation)
        found[-1].append(operation)
    return found
