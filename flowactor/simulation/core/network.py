"""The network at core depth: messages are objects, which may be delayed, duplicated, reordered or
lost.

Faults can overlap, so each one adds to the fields of a ``_Path`` when it begins, and subtracts the
same amount when it ends.
"""

from collections.abc import Callable
from itertools import product
from random import Random
from typing import Final

from attrs import define

from flowactor.limits import NANOSECONDS
from flowactor.protocol.peer_messages import (
    Forward,
    GroupMessage,
    Heartbeat,
    RaftMessage,
    ReadAnswer,
    ReadAsk,
    SnapshotChunk,
    SnapshotHeld,
    SnapshotOffer,
    SnapshotWanted,
)
from flowactor.simulation.core.heap import Heap
from flowactor.simulation.faults import (
    Block,
    Duplicate,
    Loss,
    Partition,
    Reorder,
    Reset,
    SlowLink,
)
from flowactor.simulation.machines import LinkFault
from flowactor.simulation.trace import Kind, Trace
from flowactor.simulation.trace_labels import word_of_message

LATENCY_NS_MIN: Final = 100_000
LATENCY_NS_JITTER: Final = 900_000
REORDER_NS: Final = 300_000_000
"""Maximum extra delay of a message on a link that reorders."""


@define(eq=False)
class _Path:
    """One direction of a link.

    Attributes:
        blocked, reorders: the number of active faults of each kind.
        slow_seconds: the maximum extra delay of a message.
        loss, duplicates: the probability that a message is lost, or arrives twice.
        arrival_ns: when the latest message that keeps its order arrives.
        epoch: counts broken connections. Messages sent in an earlier epoch are dropped.
    """

    blocked: int = 0
    slow_seconds: float = 0.0
    loss: float = 0.0
    duplicates: float = 0.0
    reorders: int = 0
    arrival_ns: int = 0
    epoch: int = 0


class CoreNetwork:
    """All links of a cluster.

    Args:
        nodes: the node numbers.
        heap: schedules arrivals.
        rng: source of randomness for delays and losses.
        trace: receives sent and received messages.
        deliver: called with (sender, receiver, envelope) on arrival. Returns False if the receiver
            has no process.
    """

    def __init__(
        self,
        nodes: range,
        heap: Heap,
        rng: Random,
        trace: Trace,
        deliver: Callable[[int, int, GroupMessage | Heartbeat], bool],
    ) -> None:
        self._heap: Final = heap
        self._time: Final = heap.time
        self._random: Final = rng.random
        self._trace: Final = trace
        self._deliver: Final = deliver
        self._paths: Final = {(a, b): _Path() for a, b in product(nodes, nodes) if a != b}
        # Numbers the messages, so that the trace can match an arrival with its send.
        self._number = 0

    def send(self, sender: int, receiver: int, envelope: GroupMessage | Heartbeat) -> None:
        """Send a message. It may be lost."""
        self._number = number = self._number + 1
        if not isinstance(envelope, Heartbeat):
            what, term = _described(envelope)
            self._trace.add(self._time.now_ns, sender, Kind.SENT, number, receiver, what, term)
        path = self._paths[sender, receiver]
        if path.blocked or (path.loss and self._random() < path.loss):
            return
        self._carry(path, sender, receiver, envelope, number)
        if path.duplicates and self._random() < path.duplicates:
            self._carry(path, sender, receiver, envelope, number)

    def _carry(
        self,
        path: _Path,
        sender: int,
        receiver: int,
        envelope: GroupMessage | Heartbeat,
        number: int,
    ) -> None:
        """Draw a delay for one copy of a message, and schedule its arrival."""
        due_ns = self._time.now_ns + LATENCY_NS_MIN + int(self._random() * LATENCY_NS_JITTER)
        if path.slow_seconds:
            due_ns += int(self._random() * path.slow_seconds * NANOSECONDS)
        if path.reorders:
            # The fourth power makes most delays short, and a few long.
            due_ns += int(self._random() ** 4 * REORDER_NS)
        elif due_ns < path.arrival_ns:
            # Do not overtake the previous message.
            due_ns = path.arrival_ns
        else:
            path.arrival_ns = due_ns
        self._heap.post(due_ns, self._arrive, path, path.epoch, sender, receiver, envelope, number)

    def _arrive(
        self,
        path: _Path,
        epoch: int,
        sender: int,
        receiver: int,
        envelope: GroupMessage | Heartbeat,
        number: int,
    ) -> None:
        if path.blocked or path.epoch != epoch:
            return
        if self._deliver(sender, receiver, envelope) and not isinstance(envelope, Heartbeat):
            self._trace.add(self._time.now_ns, receiver, Kind.RECEIVED, number, sender)

    # -- faults -----------------------------------------------------------------------------------

    def drop(self, node: int) -> None:
        """Break all connections of a node. Messages in flight are lost."""
        for pair, path in self._paths.items():
            if node in pair:
                path.epoch += 1

    def cut(self, node: int, change: int) -> None:
        """Isolate a node from all others (``change`` 1), or undo that (-1)."""
        for pair, path in self._paths.items():
            if node in pair:
                path.blocked += change

    def begin(self, fault: LinkFault) -> None:
        """See ``FaultyNetwork``."""
        self._change(fault, 1)

    def end(self, fault: LinkFault) -> None:
        """See ``FaultyNetwork``. Other faults on the same links stay in effect."""
        self._change(fault, -1)

    def _change(self, fault: LinkFault, sign: int) -> None:
        """Apply a fault to its paths (``sign`` 1), or undo it (-1)."""
        match fault:
            case Partition(sides=sides):
                for (a, b), path in self._paths.items():
                    if not any(a in side and b in side for side in sides):
                        path.blocked += sign
            case Block():
                self._paths[fault.source, fault.target].blocked += sign
            case SlowLink(seconds=seconds):
                self._paths[fault.source, fault.target].slow_seconds += sign * seconds
            case Loss(odds=odds):
                self._paths[fault.source, fault.target].loss += sign * odds
            case Duplicate(odds=odds):
                self._paths[fault.source, fault.target].duplicates += sign * odds
            case Reorder():
                self._paths[fault.source, fault.target].reorders += sign
            case Reset(source=a, target=b):
                # A reset is instantaneous and has no end, so it ignores ``sign``.
                self._paths[a, b].epoch += 1
                self._paths[b, a].epoch += 1


def _described(envelope: GroupMessage) -> tuple[str, int]:
    """Label and term of a message, for the trace."""
    if isinstance(envelope, RaftMessage):
        return word_of_message(envelope.message), envelope.message.term
    return _WORDS[type(envelope)], 0


_WORDS: Final = {
    Forward: "forward",
    ReadAsk: "read?",
    ReadAnswer: "read",
    SnapshotOffer: "state?",
    SnapshotChunk: "state",
    SnapshotWanted: "state so far",
    SnapshotHeld: "state held",
}
