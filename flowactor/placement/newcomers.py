"""Lets a new machine wait before it gets a group of its own. Since level 12.

To replace a machine, an operator adds the new one first and then removes the old one. In between,
the new machine has no seat in any group. If it got a group at once, a share of all runs would move
there, and the group would still be there after the old machine has left. So for
``new_group_after_seconds``, its processes only take seats that exist or become free.

Founders do not wait. Neither does a process of ``--cores`` for which there are too few groups: each
process of a machine needs another group, whether or not the machine replaces one.

**Rejected alternative.** Merging the extra group after the old machine has left would move the same
runs twice.
"""

from flowactor.identity import NodeId
from flowactor.levels import NEW_MACHINES_WAIT
from flowactor.limits import NANOSECONDS
from flowactor.placement.state import NodeRecord, NodeState, Topology


def note_announcement(topology: Topology, before: NodeRecord, clock_ns: int) -> None:
    """Begin the wait of a machine that joins. ``before`` is the node's record until now."""
    is_new_machine = before.state is NodeState.JOINING and not before.core
    if is_new_machine and topology.feature_level >= NEW_MACHINES_WAIT:
        topology.newcomers[before.id] = clock_ns


def end_waits(topology: Topology, clock_ns: int) -> None:
    """End each wait that has expired, or whose machine has left the cluster."""
    for machine in sorted(topology.newcomers):
        if _end_ns(topology, machine) <= clock_ns or topology.has_departed(machine):
            del topology.newcomers[machine]


def next_wait_end_ns(topology: Topology) -> int | None:
    """Return the log time at which the next wait ends, or None if no machine waits."""
    return min((_end_ns(topology, machine) for machine in topology.newcomers), default=None)


def waiting_nodes(topology: Topology) -> frozenset[NodeId]:
    """Return the processes for which no group may be created yet.

    The existing groups have room for one process of a machine each. Processes that already have a
    seat count first, whatever the order in which they have joined.
    """
    groups = sum(group.is_active for group in topology.groups.values())
    waiting = set[NodeId]()
    for machine in topology.newcomers:
        processes = sorted(
            topology.processes_of(machine),
            key=lambda node: (not _has_seat(topology, node.id), node.core),
        )
        waiting.update(node.id for node in processes[:groups])
    return frozenset(waiting)


def idle_until_ns(topology: Topology, node: NodeRecord) -> int:
    """Return the log time at which a waiting node without a seat gets a group, and otherwise 0."""
    is_waiting = node.id in waiting_nodes(topology) and topology.settings.automatic
    if not is_waiting or node.state is not NodeState.MEMBER or _has_seat(topology, node.id):
        return 0
    return _end_ns(topology, node.machine)


def _end_ns(topology: Topology, machine: NodeId) -> int:
    return topology.newcomers[machine] + topology.settings.new_group_after_seconds * NANOSECONDS


def _has_seat(topology: Topology, node: NodeId) -> bool:
    return any(node in group.members for group in topology.groups.values())
