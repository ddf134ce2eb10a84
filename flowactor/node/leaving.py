"""Takes a node out of its cluster before it stops, without waiting for what cannot happen.

If all nodes leave at once, the management group refuses the last one, which keeps running until the
others have left. A leaving node gives up after 10 seconds without a leader, without a running node
that stays, or while a group of its machine cannot change its members.

With ``--cores``, the first process leaves for the whole machine.
"""

from collections.abc import Callable
from typing import Final

import trio

from flowactor.cluster.discovery import hears_leader
from flowactor.errors import DeadlineExceeded, FlowactorError, InvalidInput, Unavailable
from flowactor.identity import NodeId
from flowactor.node.assembly import Assembly
from flowactor.placement.state import GroupRecord, Liveness, NodeState, Topology

STALLED_SECONDS: Final = 10.0
"""How long a node waits for a removal that cannot make progress. Elections take far less."""
_POLL_SECONDS: Final = 0.1
_CONTINUES: Final = "`flowactor members list` shows its progress"


async def leave(parts: Assembly, lease_seconds: float, seconds: float) -> FlowactorError | None:
    """Remove the node from the cluster. The call is cancelled once other nodes have all of its
    data. Otherwise it returns the error: this is the last node, or the removal did not finish.

    If all nodes leave at once, the last one is refused. It keeps running until the others have
    left, because they need it to take over their data. The first process of ``--cores`` asks
    for its whole machine, and reports the error.

    Args:
        parts: the running node.
        lease_seconds: how long a leader may be silent.
        seconds: the longest wait.
    """
    this_node = parts.controller.topology.nodes.get(parts.node_id)
    if this_node is not None and this_node.core:  # not the first process of its machine
        await _follow(parts, this_node.machine)
        return None
    try:
        await parts.client.cluster.remove(parts.node_id)
    except InvalidInput as refusal:  # this is the last node
        with trio.move_on_after(seconds):
            await _while_possible(parts, lease_seconds, lambda: _are_others_leaving(parts))
        return refusal
    except FlowactorError as error:
        return error
    with trio.move_on_after(seconds):
        # Success cancels this wait (``Membership.on_removed``). It returns only after a stall.
        await _while_possible(parts, lease_seconds, lambda: True)
        return Unavailable(
            "the nodes that should take over its data do not answer. The removal continues when"
            f" they and this node run again; {_CONTINUES}"
        )
    return DeadlineExceeded(
        f"the other nodes did not take over its data within {seconds:g} s. The removal continues"
        f" without it; {_CONTINUES}"
    )


async def _follow(parts: Assembly, first: NodeId) -> None:
    """Wait while the first process of this machine takes the machine out of the cluster. Give up if
    that process disconnects, or is not leaving after ``STALLED_SECONDS``.
    """
    until = trio.current_time() + STALLED_SECONDS
    while parts.is_connected(first):
        is_leaving = parts.controller.topology.nodes[first].state is NodeState.LEAVING
        if not is_leaving and trio.current_time() > until:
            return
        await trio.sleep(_POLL_SECONDS)


async def _while_possible(parts: Assembly, lease_seconds: float, waits: Callable[[], bool]) -> None:
    """Return once ``waits`` is false, or no removal could make progress for a while."""
    possible_at = trio.current_time()
    while waits() and trio.current_time() - possible_at < STALLED_SECONDS:
        await trio.sleep(_POLL_SECONDS)
        if _can_hand_over(parts, lease_seconds):
            possible_at = trio.current_time()


def _can_hand_over(parts: Assembly, lease_seconds: float) -> bool:
    """True if a running node stays in the cluster, and the groups of this machine can change."""
    replicas = parts.replicas
    topology = parts.controller.topology
    processes = topology.processes_of(parts.node_id)
    return (
        any(node.is_available for node in topology.nodes.values())
        and all(
            _can_change(topology, group)
            for group in topology.groups.values()
            if any(topology.may_be_in(group, node.id) for node in processes)
        )
        and hears_leader(replicas.management, lease_seconds)
        and all(
            group.leader
            for group in replicas.groups.values()
            if parts.node_id in group.status.configuration.voters
        )
    )


def _can_change(topology: Topology, group: GroupRecord) -> bool:
    """True if the group has a majority, and may still get its planned members. A silent one is
    awaited until it is declared dead, unless the settings never allow that.
    """
    voters = topology.actual_members(group).voters
    nodes = topology.nodes.values()
    silent = {node.id for node in nodes if node.liveness is not Liveness.ALIVE}
    not_returning = silent.intersection(group.members)  # planned members that are not expected back
    if topology.settings.replace_after_seconds:
        not_returning &= {node.id for node in nodes if node.liveness is Liveness.DEAD}
    elif not_returning.difference(voters):
        return False  # a silent node has yet to become a voter, and will never be replaced
    has_majority = 2 * len(silent.intersection(voters)) < len(voters)
    has_planned_majority = 2 * len(not_returning) < len(group.members)
    return has_majority and has_planned_majority


def _are_others_leaving(parts: Assembly) -> bool:
    """True if a node that is leaving, or has yet to learn that it has left, is still connected."""
    return any(
        node.state in (NodeState.LEAVING, NodeState.LEFT) and parts.is_connected(node.id)
        for node in parts.controller.topology.nodes.values()
    )
