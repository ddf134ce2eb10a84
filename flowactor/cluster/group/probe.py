"""Observation points for the simulator's checkers, and in production for the metrics. A probe sees
what the consensus core and the state machine do, and decides nothing.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from flowactor.cluster.group.state_machine import ApplyResult
from flowactor.identity import GroupId, NodeId
from flowactor.machine import Machine
from flowactor.placement.machine import ManagementMachine
from flowactor.raft import Effects, Entry, Raft, RaftEvent, Restored, Snapshot

AnyMachine = Machine | ManagementMachine


class Probe(Protocol):
    """Observes one replica in one process. Methods are called synchronously and in order."""

    def recovered(self, core: Raft, restored: Restored, machine: AnyMachine) -> None:
        """The replica was restored from disk and is about to start."""

    def stepped(self, core: Raft, events: Sequence[RaftEvent], effects: Effects) -> None:
        """The core processed ``events``; none of ``effects`` has been carried out yet."""

    def copying(self, index: int) -> None:
        """The state at ``index`` is about to be copied for a snapshot."""

    def restored(self, snapshot: Snapshot, machine: AnyMachine) -> None:
        """A snapshot from the leader replaced the state; ``machine`` is the new one. Nothing else
        has been notified yet.
        """

    def applied(self, entry: Entry, outcome: ApplyResult) -> None:
        """The machine applied a committed entry; nothing else has been notified yet."""

    def closed(self) -> None:
        """The node left the group; the replica is about to be deleted."""


ProbeFactory = Callable[[NodeId, GroupId], Probe | None]
"""Returns the probe for a replica that is about to open, or None."""
