"""Admits nodes to the cluster, tracks whether they are alive, and removes them.

A node is ``JOINING`` after ``admit``, and a ``MEMBER`` after ``announce``. It is *gone* once it has
``LEFT`` (after ``LEAVING``), was ``REMOVED`` while silent, or was ``LOST`` because a new data
directory took its address. Separately, a silent node goes from ``ALIVE`` to ``SUSPECT`` to
``DEAD``, and may come back.
"""

from typing import Final

from attrs import evolve

from flowactor.codec.old_wording import worded
from flowactor.identity import NodeId
from flowactor.levels import MACHINES
from flowactor.limits import NAME_BYTES_MAX, NANOSECONDS
from flowactor.machine.owners.new_fields import settled, with_gained_fields
from flowactor.machine.replies import Done, Rejected
from flowactor.placement.groups import set_members
from flowactor.placement.newcomers import note_announcement
from flowactor.placement.operations import (
    AdmitNode,
    AnnounceFields,
    AnnounceMember,
    DeclareLiveness,
    PinNode,
    RemoveNode,
)
from flowactor.placement.quorum_safety import QuorumAtRisk, quorum_at_risk
from flowactor.placement.replies import Admitted
from flowactor.placement.slots import abort_unsafe_moves
from flowactor.placement.state import (
    MANAGEMENT_GROUP,
    RETIRED_LABEL,
    Liveness,
    NodeRecord,
    NodeState,
    Topology,
)
from flowactor.placement.terms import Pin
from flowactor.placement.tolerance import planned_failures, wanted_failures
from flowactor.placement.voter_selection import choose_voters

NODE_ID_MAX: Final = 2**31
LABELS_MAX: Final = 100


def next_node_id(known: int) -> NodeId:
    """Return the id of the next node. ``known`` is the highest id ever assigned; ids are never
    reused.
    """
    return NodeId(known + 1)


# -- coming ---------------------------------------------------------------------------------------


def admit(topology: Topology, body: AdmitNode) -> Admitted | Rejected:
    """Assign a node id to a data directory, once."""
    known = topology.node_of_disk(body.disk)
    if known is not None:
        return _admit_again(topology, body, known)
    if problem := _validate(topology, body):
        return problem
    existing = _node_at(topology, body.address)
    if existing is not None and (refusal := _take_address(topology, body, existing)):
        return refusal
    node = body.node or next_node_id(topology.last_node)
    topology.last_node = max(topology.last_node, node)
    topology.nodes[node] = NodeRecord(
        node, body.disk, body.address, feature_level=body.feature_level, labels=body.labels
    )
    return Admitted(node, created=True)


def _take_address(topology: Topology, body: AdmitNode, existing: NodeRecord) -> Rejected | None:
    """Declare the node that has the new node's address ``LOST``, or return why that is unsafe.

    This is what happens when a machine comes back with an empty disk.
    """
    machine = _machine_in(body)
    if machine and machine != existing.machine:
        message = (
            f"--cores needs the next ports, but {body.address} is the address of node"
            f" {existing.id}: use fewer cores, or move one of the nodes to another port"
        )
        return Rejected("Refused", message)
    if existing.liveness is Liveness.ALIVE:
        message = (
            f"{body.address} is the address of node {existing.id}, which is alive: give this "
            f"node another one, or stop node {existing.id} and try again"
        )
        return Rejected("Refused", message)
    # The first process's directory contains the data of all others, so they are lost with it.
    replaced = [existing] if existing.core else topology.processes_of(existing.id)
    if at_risk := _first_at_risk(topology, replaced):
        loss = at_risk.explain(topology.feature_level)
        message = (
            f"{body.address} is the address of node {existing.id}, which is silent; if it were "
            f"given up for another data directory, {loss}. If that of node {existing.id} is "
            f"there, start it with that{_or_start_others(at_risk, existing)}; if it is lost, "
            "give this node another address"
        )
        return Rejected("Refused", message)
    for each in replaced:
        _make_gone(topology, each, NodeState.LOST)
    return None


def _admit_again(topology: Topology, body: AdmitNode, known: NodeRecord) -> Admitted | Rejected:
    """Answer a data directory that already has a node id. A ``body.node`` of 0 accepts any id."""
    if known.state.is_gone:
        message = (
            f"this data directory was node {known.id}, which is {known.state.value} for good: "
            "start with an empty one"
        )
        return Rejected("Refused", message)
    if body.node not in (0, known.id):
        message = f"this data directory is node {known.id}, not {body.node}"
        return Rejected("AlreadyExists", message)
    if known.state is NodeState.JOINING:
        topology.nodes[known.id] = evolve(known, address=body.address)
    return Admitted(known.id, created=False)


def _validate(topology: Topology, body: AdmitNode) -> Rejected | None:
    texts = [body.disk, body.address, *(text for label in body.labels for text in label)]
    if not body.disk or not body.address or len(body.labels) > LABELS_MAX:
        message = f"a node has a data directory, an address, and at most {LABELS_MAX} labels"
        return Rejected("InvalidInput", message)
    if any(len(text.encode()) > NAME_BYTES_MAX for text in texts):
        return Rejected("InvalidInput", f"no name or address is longer than {NAME_BYTES_MAX} bytes")
    if not 0 <= body.node <= NODE_ID_MAX or not 1 <= body.feature_level <= NODE_ID_MAX:
        message = f"node ids and feature levels count from 1, up to {NODE_ID_MAX}"
        return Rejected("InvalidInput", message)
    if body.node in topology.nodes:
        return Rejected("AlreadyExists", f"there is a node {body.node} with another data directory")
    if body.feature_level < topology.feature_level:
        message = (
            f"the cluster is at feature level {topology.feature_level},"
            f" {worded('but this node supports only', topology.feature_level)}"
            f" {body.feature_level}: upgrade it first"
        )
        return Rejected("Refused", message)
    machine = _machine_in(body)
    if machine and (machine not in topology.nodes or not _stays(topology, machine)):
        return Rejected("Refused", f"node {machine} is not a member, so it cannot add a process")
    return None


def _machine_in(body: AdmitNode) -> NodeId:
    """Return the machine of a further process, or 0 for a first one."""
    # A placeholder record parses the labels. Without the label, its machine is its own id, 0.
    return NodeRecord(NodeId(0), "", "", labels=body.labels).machine


def _stays(topology: Topology, node: NodeId) -> bool:
    return topology.nodes[node].state is NodeState.MEMBER


def _first_at_risk(topology: Topology, nodes: list[NodeRecord]) -> QuorumAtRisk | None:
    """Return the first group that would lose its majority with one of these nodes, if any."""
    return next(filter(None, (quorum_at_risk(topology, node.id) for node in nodes)), None)


def _node_at(topology: Topology, address: str) -> NodeRecord | None:
    return next(
        (
            node
            for node in topology.nodes_in_order()
            if node.address == address and not node.state.is_gone
        ),
        None,
    )


def peers_to_reach(topology: Topology, node: NodeRecord) -> list[NodeId]:
    """Return the members to which a new node must be connected before it announces itself.

    A new machine may be meant to replace a silent one, so it needs only the live members. A further
    process also waits for silent machines, until they are declared dead.
    """
    return [
        other.id
        for other in topology.nodes_in_order()
        if other.state is NodeState.MEMBER and other.machine != node.machine
        if other.is_available
        or (node.core and not other.core and other.liveness is Liveness.SUSPECT)
    ]


def announce(topology: Topology, operation: AnnounceMember, clock_ns: int) -> str:
    """Record that a node is up, with its properties. Return why that was ignored, or an empty
    string.
    """
    node = topology.nodes.get(operation.node)
    if node is None or node.disk != operation.disk or node.state.is_gone:
        return f"node {operation.node} is gone, or another data directory"
    # Announcements are numbered, so a delayed duplicate cannot overwrite a newer one.
    if operation.announcement != node.announcements:
        return f"{node.announcements} announcements so far, not {operation.announcement}"
    state = NodeState.MEMBER if node.state is NodeState.JOINING else node.state
    # The machine was restarted with fewer cores, and this process only hands over its data.
    if node.core and RETIRED_LABEL in dict(operation.labels):
        state = NodeState.LEAVING
    topology.nodes[node.id] = evolve(
        _with_liveness(node, Liveness.ALIVE),
        state=state,
        announcements=node.announcements + 1,
        incarnation=operation.incarnation,
        address=operation.address,
        feature_level=operation.feature_level,
        labels=operation.labels,
    )
    # The level never falls: existing log entries and rows may need it.
    before = topology.feature_level
    topology.feature_level = max(before, topology.common_level)
    # From this level on, groups are placed by machine. Adapt the old plan to the new rules.
    if before < MACHINES <= topology.feature_level:
        # ``node`` is the record from before this announcement, so this is an upgrade.
        if node.announcements:
            _pin_failures(topology)
        abort_unsafe_moves(topology)
    note_announcement(topology, node, clock_ns)
    return ""


def announce_fields(topology: Topology, operation: AnnounceFields) -> str:
    """Record the fields of a node's classes. Return why that was ignored, or an empty string."""
    node = topology.nodes.get(operation.node)
    if node is None or node.state.is_gone or node.incarnation != operation.incarnation:
        return f"node {operation.node} is gone, or has announced another process"
    topology.fields[node.id] = with_gained_fields(operation.fields, topology.fields.get(node.id))
    return ""


def settle_fields(topology: Topology) -> None:
    """Forget the fields of departed nodes, and stop treating those that all others have as new."""
    for node in list(filter(topology.has_departed, topology.fields)):
        del topology.fields[node]
    topology.fields.update(settled(topology.fields, topology.fields.keys()))


def _pin_failures(topology: Topology) -> None:
    """Set ``failures`` to the planned tolerance, so that an upgraded cluster does not copy its
    groups to more machines. A new cluster is not affected, because it reaches its level with the
    first announcement of a founder.
    """
    settings = topology.settings
    planned = max(1, planned_failures(topology))
    if not settings.has_own_target and planned < wanted_failures(topology):
        topology.settings = evolve(settings, failures=planned)


# -- liveness -------------------------------------------------------------------------------------


def set_liveness(topology: Topology, operation: DeclareLiveness, term: int, clock_ns: int) -> str:
    """Record the leader's verdict on a node. Return why the operation was ignored, or an empty
    string.
    """
    node = topology.nodes.get(operation.node)
    if operation.term != term:
        return f"of term {operation.term}, the entry's is {term}"
    if node is None or node.state.is_gone:
        return f"there is no node {operation.node} any more"
    # The epoch counts the changes of the node's liveness, and so reveals an outdated verdict.
    if operation.epoch != node.liveness_epoch:
        return f"of epoch {operation.epoch}, the node's is {node.liveness_epoch}"
    if operation.alive:
        topology.nodes[node.id] = _with_liveness(node, Liveness.ALIVE)
    elif node.liveness is Liveness.ALIVE:
        suspect = _with_liveness(node, Liveness.SUSPECT)
        topology.nodes[node.id] = evolve(suspect, suspected_ns=clock_ns)
    return ""


def _with_liveness(node: NodeRecord, liveness: Liveness) -> NodeRecord:
    if node.liveness is liveness:
        return node
    return evolve(node, liveness=liveness, liveness_epoch=node.liveness_epoch + 1, suspected_ns=0)


def next_removal_ns(topology: Topology) -> int | None:
    """Return the log time at which the next suspect node is declared dead, or None if there is
    none.
    """
    limit_ns = topology.settings.replace_after_seconds * NANOSECONDS
    suspected = [
        node.suspected_ns
        for node in topology.nodes.values()
        if node.liveness is Liveness.SUSPECT and not node.state.is_gone
    ]
    return min(suspected) + limit_ns if suspected and limit_ns else None


def remove_dead_nodes(topology: Topology, clock_ns: int) -> None:
    """Declare nodes dead that have been suspect for too long. They may still come back."""
    limit_ns = topology.settings.replace_after_seconds * NANOSECONDS
    if not limit_ns:
        return  # the operator has turned replacement off
    for node in topology.nodes_in_order():
        suspect = node.liveness is Liveness.SUSPECT and not node.state.is_gone
        if suspect and node.suspected_ns + limit_ns <= clock_ns:
            topology.nodes[node.id] = _with_liveness(node, Liveness.DEAD)


# -- going ----------------------------------------------------------------------------------------


def remove(topology: Topology, body: RemoveNode) -> Done | Rejected:
    """Remove a node with all processes of its machine, at the request of an operator or of the node
    itself. Only a silent further process of a running machine is removed alone.

    A live node leaves gracefully. A silent one is removed at once, unless a group needs it for a
    majority, as its data might then be lost permanently.
    """
    node = topology.nodes.get(body.node)
    if node is None:
        return Rejected("NotFound", f"there is no node {body.node}; `members list` names them")
    if node.state.is_gone:
        return Done(changed=False)
    processes = topology.processes_of(node.id)
    if node.core and node.liveness is not Liveness.ALIVE and processes[0].is_available:
        processes = [node]
    others = (other for other in topology.nodes.values() if other not in processes)
    if not any(other.state is NodeState.MEMBER for other in others):
        return Rejected("InvalidInput", f"node {node.id} is the last one: stop it instead")
    if any(each.liveness is Liveness.ALIVE for each in processes):
        topology.nodes |= {each.id: evolve(each, state=NodeState.LEAVING) for each in processes}
        return Done(changed=any(each.state is not NodeState.LEAVING for each in processes))
    if at_risk := _first_at_risk(topology, processes):
        loss = at_risk.explain(topology.feature_level)
        message = (
            f"node {node.id} does not answer, and if it were given up {loss}. Start it "
            f"again{_or_start_others(at_risk, node)}, then remove it"
        )
        return Rejected("InvalidInput", message)
    for each in processes:
        _make_gone(topology, each, NodeState.REMOVED)
    return Done()


def _or_start_others(at_risk: QuorumAtRisk, node: NodeRecord) -> str:
    """Name the other silent nodes that would restore the majority as well."""
    others = [str(other) for other in at_risk.silent if other != node.id]
    return f", or node {', '.join(others)}, which is silent, too" if others else ""


def _make_gone(topology: Topology, node: NodeRecord, state: NodeState) -> None:
    """Give a node its final state, and take it out of the planned members of all groups."""
    topology.nodes[node.id] = evolve(node, state=state, voter=False, pin=Pin.NONE)
    for group in topology.groups_in_order():
        if node.id in group.members:
            remaining = tuple(member for member in group.members if member != node.id)
            set_members(topology, group, remaining)


def conclude_leaving(topology: Topology) -> None:
    """Mark leaving nodes as left once no group should contain them and no report shows that one
    still does. The first process of a machine leaves last.
    """
    # False sorts first, so the further processes come before the first ones.
    for node in sorted(topology.nodes_in_order(), key=lambda node: not node.core):
        is_free = node.state is NodeState.LEAVING and not _is_in_a_group(topology, node.id)
        if is_free and (node.core or len(topology.processes_of(node.id)) == 1):
            _make_gone(topology, node, NodeState.LEFT)


def _is_in_a_group(topology: Topology, node: NodeId) -> bool:
    if any(topology.may_be_in(group, node) for group in topology.groups.values()):
        return True
    management = topology.reports.get(MANAGEMENT_GROUP)
    if management is None:
        # The first report has yet to come, so the node may still be a voter. Level 1 ignored that.
        return topology.feature_level > 1
    return node in management.configuration.voters


# -- roles in the management group ----------------------------------------------------------------


def pin(topology: Topology, body: PinNode) -> Done | Rejected:
    """Set the role of a node in the management group, at the request of an operator."""
    node = topology.nodes.get(body.node)
    if node is None or node.state.is_gone:
        return Rejected("NotFound", f"there is no node {body.node}; `members list` names them")
    if node.core:
        message = f"only the first process of a machine votes in group 0: name node {node.machine}"
        return Rejected("InvalidInput", message)
    firsts = (other for other in topology.nodes.values() if not other.core)
    pins = {other.id: other.pin for other in firsts if other.state is NodeState.MEMBER}
    pins[node.id] = body.pin
    if all(value is Pin.LEARNER for value in pins.values()):
        message = (
            f"{worded('at least one node must vote', topology.feature_level)}: pin another"
            " node as a voter first, or unpin one"
        )
        return Rejected("InvalidInput", message)
    voters = sum(value is Pin.VOTER for value in pins.values())
    if body.pin is Pin.VOTER and voters > topology.settings.management_voters_max:
        message = (
            f"{topology.settings.management_voters_max} nodes are pinned as voters already: "
            "unpin one of them, or raise management_voters_max"
        )
        return Rejected("InvalidInput", message)
    topology.nodes[node.id] = evolve(node, pin=body.pin)
    return Done(changed=node.pin is not body.pin)


def settle_roles(topology: Topology) -> None:
    """Choose the voters of the management group. While no node qualifies, they stay as they are."""
    voters = choose_voters(topology)
    for node in topology.nodes_in_order():
        if voters and node.voter != (node.id in voters):
            topology.nodes[node.id] = evolve(node, voter=node.id in voters)
