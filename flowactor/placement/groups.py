"""Creates, changes and ends execution groups, as operators, the planner and leaders ask.

There are two planners: ``MemberLayout`` knows about machines and zones, and the older ``planner``
does not. ``plans_by_machines`` chooses between them.
"""

from collections.abc import Callable, Iterable
from typing import Final, assert_never

from attrs import evolve

from flowactor.codec.old_wording import worded
from flowactor.identity import GroupId, NodeId, Slot
from flowactor.levels import DEPARTED_NODES, MOVES_AFTER_A_SPLIT
from flowactor.limits import NAME_BYTES_MAX, SLOTS, TEXT_BYTES_MAX
from flowactor.machine.replies import Done, Rejected
from flowactor.placement import planner
from flowactor.placement.layout import MemberLayout
from flowactor.placement.newcomers import waiting_nodes
from flowactor.placement.operations import (
    AbortMove,
    AddMember,
    AdvanceMove,
    CreateGroup,
    DrainGroup,
    FoundCluster,
    MoveMember,
    MoveSlots,
    PlacementPolicy,
    RemoveMember,
    ReportGroup,
    SetMetadata,
    SetPlacement,
    SizeMove,
    SplitGroup,
)
from flowactor.placement.replies import Created
from flowactor.placement.slots import (
    abort_move,
    abort_with_followers,
    advance_move,
    assign_slots,
    narrow_move,
    ready_groups,
    size_move,
    start_move,
)
from flowactor.placement.state import (
    MANAGEMENT_GROUP,
    NOBODY,
    ZONE_LABEL,
    GroupMembers,
    GroupRecord,
    GroupReport,
    GroupState,
    Liveness,
    NodeRecord,
    NodeState,
    Topology,
)
from flowactor.placement.terms import MovePhase
from flowactor.placement.tolerance import plans_by_machines, replicas_of

METADATA_MAX: Final = 1000
PLAN_STEPS_MAX: Final = 1_000_000
"""A plan takes far fewer steps. A planner that never finishes must fail instead of blocking every
node.
"""

GroupBody = (
    CreateGroup
    | SplitGroup
    | DrainGroup
    | AddMember
    | RemoveMember
    | MoveMember
    | SetPlacement
    | SetMetadata
    | MoveSlots
    | AbortMove
)


# -- changes --------------------------------------------------------------------------------------


def set_members(topology: Topology, group: GroupRecord, members: Iterable[NodeId]) -> GroupRecord:
    """Set the desired members of a group. A founder that is removed is listed as ``dismissed``,
    like any other removed member. It may then no longer start an empty replica as one of the
    group's initial voters.
    """
    chosen = tuple(sorted(members))
    dismissed = set(group.members).difference(chosen).union(group.dismissed)
    if topology.feature_level >= DEPARTED_NODES:
        dismissed = {node for node in dismissed if not topology.has_departed(node)}
    changed = evolve(
        group,
        members=chosen,
        dismissed=tuple(sorted(dismissed)),
        version=group.version + 1,
    )
    topology.groups[group.id] = changed
    return changed


def _create_group(
    topology: Topology, members: Iterable[NodeId], *, kept: bool = False, placed: bool = False
) -> GroupId:
    """Create a group. The first group of the cluster gets every slot."""
    topology.last_group += 1
    group = GroupId(topology.last_group)
    chosen = tuple(sorted(members))
    # ``slots`` lists the group of each slot, which is ``NOBODY`` until a group exists.
    is_first = NOBODY in topology.slots
    topology.groups[group] = GroupRecord(
        group, members=chosen, founders=chosen, kept=kept, placed=placed, first=is_first
    )
    if is_first:
        assign_slots(topology, range(SLOTS), group)
    return group


def found_cluster(topology: Topology, operation: FoundCluster) -> str:
    """Create the cluster from these nodes, with one group of all of them. Return why the operation
    was ignored, or an empty string.
    """
    if topology.nodes:
        return "the cluster is founded"
    for node, disk, address in operation.founders:
        topology.nodes[node] = NodeRecord(node, disk, address, NodeState.MEMBER)
        topology.last_node = max(topology.last_node, node)
    _create_group(topology, topology.nodes)
    # Each founder's (feature level, zone). It is empty if a founder has an older version.
    if operation.greetings:
        follow_plan(topology)  # start from small groups, which grow only as the zones allow
        for node, (level, zone) in zip(list(topology.nodes), operation.greetings, strict=True):
            labels = ((ZONE_LABEL, zone),) if zone else ()
            topology.nodes[node] = evolve(topology.nodes[node], feature_level=level, labels=labels)
        topology.feature_level = topology.common_level
    return ""


def _drain(topology: Topology, group: GroupRecord) -> None:
    """Drain a group. Moves of slots to it are aborted where possible."""
    topology.groups[group.id] = evolve(group, state=GroupState.DRAINING)
    for move in topology.moves_in_order():
        if move.target == group.id and move.can_abort:
            abort_move(topology, move)


def drop_unfounded_groups(topology: Topology) -> None:
    """Drain groups that can never have a leader again and have no slots.

    A group without a majority of its voters will never elect a leader. Neither will a group that
    never had one and lost a majority of its founders. Nothing depends on such a group and no slot
    may move to it, so the planner finds other seats for its members.
    """
    for group in topology.groups_in_order():
        report = topology.reports.get(group.id)
        voters = group.founders if report is None else report.configuration.voters
        remaining = [node for node in voters if not topology.nodes[node].state.is_gone]
        has_majority = 2 * len(remaining) > len(voters)
        if not has_majority and group.is_active and group.id not in topology.slots:
            _drain(topology, group)


# -- the plan -------------------------------------------------------------------------------------


def planner_input(topology: Topology) -> planner.PlannerInput:
    """Return the topology in the form that the planner reads."""
    # A move counts like a slot for both its groups, so that neither ends while it is in progress.
    slots_and_moves = topology.slot_counts()
    for move in topology.moves.values():
        slots_and_moves[move.source] += 1
        slots_and_moves[move.target] += 1
    present = [node for node in topology.nodes.values() if not node.state.is_gone]

    def select(test: Callable[[NodeRecord], bool]) -> frozenset[NodeId]:
        return frozenset(node.id for node in present if test(node))

    return planner.PlannerInput(
        {
            key: planner.GroupShape(
                group.members,
                draining=not group.is_active,
                slots=slots_and_moves[key],
                kept=group.kept,
                placed=group.placed,
            )
            for key, group in topology.groups.items()
        },
        select(lambda node: node.is_available),
        topology.settings,
        leaving=select(lambda node: node.state is NodeState.LEAVING),
        dead=select(lambda node: node.liveness is Liveness.DEAD),
        waiting=waiting_nodes(topology),
    )


def follow_plan(topology: Topology, *, trim: bool = False) -> None:
    """Bring the planned members up to date. With ``trim``, a layout by machines also removes the
    voters that a group does not need.
    """
    if plans_by_machines(topology):
        _follow_layout(topology, trim=trim)
        return
    for _ in range(PLAN_STEPS_MAX):
        actions = planner.plan(planner_input(topology))
        if not actions:
            return
        for action in actions:
            _perform(topology, action)
    raise AssertionError("the planner does not terminate")


def _follow_layout(topology: Topology, *, trim: bool) -> None:
    """Compute a ``MemberLayout``, and write its changes into the topology."""
    _end_drained(topology)
    layout = MemberLayout(topology)
    layout.lay_out(trim=trim)
    for key in layout.drained:
        _drain(topology, topology.groups[key])
    for key, members in layout.members.items():
        if tuple(sorted(members)) != topology.groups[key].members:
            set_members(topology, topology.groups[key], members)
    for members in layout.created:
        _create_group(topology, members)
    _end_drained(topology)


def _end_drained(topology: Topology) -> None:
    """Delete the draining groups that have no slots and no moves left."""
    if not all(group.is_active for group in topology.groups.values()):
        for action in planner.end_drained(planner_input(topology)):
            _perform(topology, action)


def _perform(topology: Topology, action: planner.Action) -> None:
    match action:
        case planner.CreateReplicas(members):
            _create_group(topology, members)
        case planner.AddReplica(key, node):
            group = topology.groups[key]
            set_members(topology, group, (*group.members, node))
        case planner.RemoveReplica(key, nodes):
            group = topology.groups[key]
            set_members(topology, group, set(group.members) - set(nodes))
        case planner.DrainSlots(key):
            _drain(topology, topology.groups[key])
        case planner.DestroyGroup(key):
            del topology.groups[key]
            topology.reports.pop(key, None)
        case _:
            assert_never(action)


# -- reports --------------------------------------------------------------------------------------


def report(topology: Topology, operation: ReportGroup) -> str:
    """Record a leader's report on its group. Return why it was ignored, or an empty string."""
    key = operation.group
    if key != MANAGEMENT_GROUP and key not in topology.groups:
        return f"group {key} does not exist, or has ended"
    known = topology.reports.get(key)
    new = GroupReport(
        key,
        operation.term,
        operation.index,
        operation.configuration_index,
        operation.version,
        GroupMembers(tuple(sorted(operation.voters)), tuple(sorted(operation.learners))),
        operation.runs,
        operation.bytes,
    )
    if known is not None and (known == new or _is_behind(new, known)):
        return f"group {key} has already reported term {known.term} and index {known.index}"
    topology.reports[key] = new
    return ""


def _is_behind(new: GroupReport, known: GroupReport) -> bool:
    return (
        new.term < known.term
        or new.index < known.index
        or new.configuration_index < known.configuration_index
        or new.version < known.version
    )


def advance(topology: Topology, operation: AdvanceMove, clock_ns: int) -> str:
    """Record that a phase of a move is complete. Return why the report was ignored, or an empty
    string.
    """
    move = topology.moves.get(operation.move)
    if move is None:
        return f"move {operation.move} does not exist, or is over"
    if move.phase is not operation.phase:
        return f"move {move.id} is in phase {move.phase.value}, not {operation.phase.value}"
    if operation.slots:
        move = narrow_move(topology, move, operation.slots, clock_ns)
    advance_move(topology, move)
    return ""


def size(topology: Topology, operation: SizeMove, clock_ns: int) -> str:
    """Record how many slots of a move may be frozen. Return why the report was ignored, or an empty
    string.
    """
    move = topology.moves.get(operation.move)
    if move is None or move.phase is not MovePhase.SIZE:
        return f"move {operation.move} already has its size, or is over"
    size_move(topology, move, max(operation.slots, 1), clock_ns)
    return ""


# -- operators ------------------------------------------------------------------------------------


def change_group(topology: Topology, body: GroupBody, clock_ns: int) -> Done | Created | Rejected:
    """Carry out an operator's command on groups, or return why it is impossible."""
    match body:
        case CreateGroup(members):
            return _create_by_operator(topology, members)
        case MoveSlots():
            return _move_slots(topology, body, clock_ns)
        case AbortMove():
            return _abort(topology, body)
    group = topology.groups.get(body.group)
    if group is None:
        state = "ended" if topology.has_ended(body.group) else "unknown"
        return Rejected("NotFound", f"group {body.group} is {state}; `groups list` names them")
    if not group.is_active:
        return Rejected("AlreadyClosed", f"group {group.id} drains: wait until it has ended")
    match body:
        case SplitGroup():
            return _split(topology, group)
        case DrainGroup():
            return _drain_by_operator(topology, group)
        case AddMember() | RemoveMember() | MoveMember():
            return _change_members(topology, group, body)
        case SetPlacement(placement=placement):
            placed = placement is PlacementPolicy.OPERATOR
            topology.groups[group.id] = evolve(group, placed=placed)
            return Done(changed=group.placed != placed)
        case SetMetadata():
            return _set_metadata(topology, group, body)
        case _:
            assert_never(body)


def _cannot_serve(topology: Topology, node: NodeId) -> Rejected | None:
    """Return a refusal unless the node is a live member, which can take a replica."""
    known = topology.nodes.get(node)
    if known is None or known.state.is_gone:
        return Rejected("NotFound", f"there is no node {node}; `members list` names them")
    if not known.is_available:
        state = f"{known.state.value}, {known.liveness.value}"
        return Rejected("InvalidInput", f"node {node} is {state}: choose a member that is alive")
    return None


def _create_by_operator(topology: Topology, members: tuple[NodeId, ...]) -> Created | Rejected:
    size_max = _size_max(topology)
    has_duplicates = len(set(members)) != len(members)
    if has_duplicates or not 1 <= len(members) <= size_max:
        message = f"a group has 1 to {size_max} different nodes, not {len(members)}"
        return Rejected("InvalidInput", message)
    for node in members:
        if problem := _cannot_serve(topology, node):
            return problem
    if problem := _on_one_machine(topology, members):
        return problem
    return Created(_create_group(topology, members, kept=True, placed=True))


def _size_max(topology: Topology) -> int:
    replicas = replicas_of(topology) if plans_by_machines(topology) else 0
    return max(topology.settings.group_size_max, replicas)


def _on_one_machine(topology: Topology, members: Iterable[NodeId]) -> Rejected | None:
    """Return a refusal if two of these nodes are processes of the same machine."""
    by_machine: dict[NodeId, NodeId] = {}
    for node in sorted(members):
        other = by_machine.setdefault(topology.nodes[node].machine, node)
        if other != node:
            message = (
                f"nodes {other} and {node} are processes of one machine, and would fail together:"
                " choose nodes of different machines"
            )
            return Rejected("InvalidInput", message)
    return None


def _least_busy_nodes(topology: Topology) -> set[NodeId]:
    if plans_by_machines(topology):
        return set(MemberLayout(topology).new_group())
    view = planner_input(topology)
    chosen: set[NodeId] = set()
    while len(chosen) < topology.settings.group_size_target:
        node = planner.least_busy(view, view.available - chosen)
        if node is None:
            break
        chosen.add(node)
    return chosen


def _split(topology: Topology, group: GroupRecord) -> Created | Rejected:
    """Create another group on the least busy nodes. It gets its slots later, from balancing."""
    chosen = _least_busy_nodes(topology)
    if not chosen and plans_by_machines(topology):
        message = "too few machines are alive for another group: start the silent ones first"
        return Rejected("InvalidInput", message)
    if not chosen:
        message = f"no node is alive to take a part of group {group.id}: add one first"
        return Rejected("InvalidInput", message)
    # A split is a request for two groups. Without this the planner might drain the old one.
    topology.groups[group.id] = evolve(group, kept=True)
    return Created(_create_group(topology, chosen, kept=True))


def _drain_by_operator(topology: Topology, group: GroupRecord) -> Done | Rejected:
    if sum(other.is_active for other in topology.groups.values()) == 1:
        message = f"group {group.id} is the only one that can have slots: create another first"
        return Rejected("InvalidInput", message)
    _drain(topology, group)
    return Done()


def _change_members(
    topology: Topology, group: GroupRecord, body: AddMember | RemoveMember | MoveMember
) -> Done | Rejected:
    """Remove a member, add one, or do both for a move. A change makes the group ``placed``."""
    members = set(group.members)
    if not isinstance(body, AddMember):
        if body.node not in members:
            return Rejected("NotFound", f"node {body.node} is not in group {group.id}")
        members.remove(body.node)
    if not isinstance(body, RemoveMember):
        newcomer = body.node if isinstance(body, AddMember) else body.successor
        if newcomer not in group.members and (problem := _cannot_serve(topology, newcomer)):
            return problem
        members.add(newcomer)
        if problem := _on_one_machine(topology, members):
            return problem
    if not 1 <= len(members) <= _size_max(topology):
        message = (
            f"a group has 1 to {_size_max(topology)} nodes: "
            "drain it to end it, raise group_size_max to let it grow"
        )
        return Rejected("InvalidInput", message)
    changed = members != set(group.members)
    if changed:
        set_members(topology, evolve(group, placed=True), members)
    return Done(changed=changed)


def _set_metadata(topology: Topology, group: GroupRecord, body: SetMetadata) -> Done | Rejected:
    if not body.name or len(body.name.encode()) > NAME_BYTES_MAX:
        return Rejected("InvalidInput", f"a name has 1 to {NAME_BYTES_MAX} bytes")
    if body.value is not None and len(body.value.encode()) > TEXT_BYTES_MAX:
        return Rejected("InvalidInput", f"a value has at most {TEXT_BYTES_MAX} bytes")
    entries = dict(group.metadata)
    if body.value is None:
        entries.pop(body.name, None)
    else:
        entries[body.name] = body.value
    if len(entries) > METADATA_MAX:
        return Rejected("InvalidInput", f"a group has at most {METADATA_MAX} names: delete some")
    changed = evolve(group, metadata=tuple(sorted(entries.items())))
    topology.groups[group.id] = changed
    return Done(changed=changed != group)


def _move_slots(topology: Topology, body: MoveSlots, clock_ns: int) -> Done | Rejected:
    """Start one move to the target from each group that has some of the requested slots."""
    target = topology.groups.get(body.target)
    if target is None or not target.is_active:
        message = f"there is no active group {body.target}; `groups list` names them"
        return Rejected("NotFound", message)
    if not body.slots or not all(0 <= slot < SLOTS for slot in body.slots):
        return Rejected("InvalidInput", f"name slots from 0 to {SLOTS - 1}")
    if target.id not in ready_groups(topology):
        message = f"group {target.id} has no leader, or too few voters yet: try again later"
        # Not "Unavailable": clients repeat such a request, and would get this answer again.
        is_temporary = topology.feature_level >= MOVES_AFTER_A_SPLIT
        return Rejected("Overloaded" if is_temporary else "InvalidInput", message)
    wanted = set(body.slots)
    if topology.feature_level >= MOVES_AFTER_A_SPLIT:
        # Slots that are already moving to this target, as after a split, are not a conflict.
        wanted -= topology.arriving_slots(target.id)
    if moving := sorted(topology.moving_slots() & wanted):
        message = (
            f"slot {moving[0]} {worded('is already being moved', topology.feature_level)}:"
            " wait, or abort its move"
        )
        return Rejected("AlreadyExists", message)
    by_source: dict[GroupId, list[Slot]] = {}
    for slot in sorted(wanted):
        source = topology.group_of(slot)
        if source != target.id:
            by_source.setdefault(source, []).append(slot)
    for source in sorted(by_source):
        start_move(topology, by_source[source], source, target.id, clock_ns)
    return Done(changed=bool(by_source))


def _abort(topology: Topology, body: AbortMove) -> Done | Rejected:
    move = topology.moves.get(body.move)
    if move is None:
        return Rejected(
            "NotFound",
            f"there is no move {body.move}{worded(', or it has finished', topology.feature_level)}",
        )
    if not move.can_abort:
        message = f"the slots of move {move.id} are in group {move.target} already: move them back"
        return Rejected("AlreadyClosed", message)
    abort_with_followers(topology, move)
    return Done()
