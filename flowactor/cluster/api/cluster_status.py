"""Builds views of the cluster from this node's state and the reports of other nodes.

Only execution groups, whose state machine is a ``Machine``, have runs. A node has replicas of only
some groups, so totals need the reports of other nodes. A total is None, rather than too low, if a
group is in no report.
"""

import math
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, cast

import attrs
from attrs import evolve

from flowactor.cluster.api.replica_reports import (
    merge_groups,
    reported_groups,
    with_current_members,
    workflows_of,
)
from flowactor.cluster.group.actor import GroupActor
from flowactor.cluster.group.findings import (
    clock_findings,
    failing_of,
    findings_of,
    outboxes_of,
    relay_findings,
)
from flowactor.cluster.group.stranded_actors import stranded_actors
from flowactor.identity import BUILT_IN_TYPES, ClusterId, GroupId, NodeId, describe_version
from flowactor.levels import NEW_MACHINES_WAIT
from flowactor.limits import FINDINGS_MAX, NANOSECONDS, STALLED_SECONDS, TICK_SECONDS
from flowactor.machine import Machine
from flowactor.machine.state import RegisteredNode
from flowactor.placement.level_hold import is_level_held, supported_level
from flowactor.placement.newcomers import idle_until_ns
from flowactor.placement.slots import slots_to_move
from flowactor.placement.state import MANAGEMENT_GROUP, GroupRecord, SlotMove, Topology
from flowactor.placement.terms import Pin
from flowactor.placement.tolerance import tolerance_of
from flowactor.protocol.disk_space import DiskSpace
from flowactor.protocol.findings import Finding
from flowactor.protocol.views import (
    ClusterView,
    GroupView,
    MoveView,
    NodeView,
    PlacementView,
    ReplicasView,
    RestoreView,
)
from flowactor.raft import Configuration, Role

if TYPE_CHECKING:
    from flowactor.storage.state_store import StateStore


class ClusterStatus:
    """Answers ``DescribeReplicas``, and ``DescribeCluster`` with the other nodes' answers to it.

    Args:
        version: the version of flowactor.
        nodes: returns the addresses and the data directories of all known nodes.
        connected: returns whether there is a connection to a node.
        groups: returns the groups with a replica here, by id.
        housekeeping: the workflow types that do not count as open runs, besides the built-in ones.
        disk_space: like ``ports.Disk.space``.
        is_disk_full: returns whether the last write to the log found no space.
        missing: returns the processes of this machine that do not serve, and why.
        unchecked: returns how many loaded runs of a group this process has yet to replay.
    """

    def __init__(
        self,
        *,
        cluster: ClusterId,
        node: NodeId,
        version: str,
        nodes: Callable[[], tuple[Mapping[NodeId, str], Mapping[NodeId, str]]],
        connected: Callable[[NodeId], bool],
        groups: Callable[[], Mapping[GroupId, GroupActor[Any]]],
        housekeeping: Collection[str],
        disk_space: Callable[[], tuple[int, int]],
        is_disk_full: Callable[[], bool],
        missing: Callable[[], Iterable[tuple[int, str]]],
        unchecked: Callable[[GroupId], int],
    ) -> None:
        self._unchecked: Final = unchecked
        self._is_disk_full: Final = is_disk_full
        self._disk_space: Final = disk_space
        self._missing: Final = missing
        self._hidden: Final = frozenset({*housekeeping, *BUILT_IN_TYPES})
        self._cluster: Final = cluster
        self._node: Final = node
        self._version: Final = version
        self._nodes: Final = nodes
        self._connected: Final = connected
        self._groups: Final = groups

    def replicas(self) -> ReplicasView:
        """Return the state of this node's replicas."""
        groups = [group for _, group in sorted(self._groups().items())]
        workflows: dict[NodeId, set[tuple[str, int]]] = {}
        for group in groups:
            for node, state in _members_of(group):
                workflows.setdefault(node, set()).update(state.workflows)
        stalled_seconds = _stalled_seconds(max(group.write_ticks for group in groups))
        space = DiskSpace(*self._disk_space())
        # The disk counts as being in trouble only once a write has been waiting for a while.
        return ReplicasView(
            self._node,
            tuple(
                _group_view(group, self._hidden, self._unchecked(group.group)) for group in groups
            ),
            tuple((node, tuple(sorted(known))) for node, known in sorted(workflows.items())),
            ("full" if self._is_disk_full() else "stalled") if stalled_seconds else "",
            tuple(self._missing()),
            low_space=space if space.is_low else None,
        )

    def cluster(
        self, others: Iterable[ReplicasView] | None = None, asked: Collection[NodeId] = ()
    ) -> ClusterView:
        """Return this node's view of the cluster.

        Args:
            others: the reports of other nodes. With None, no nodes were asked: the view has only
                the groups with a replica here, and no group counts as missing.
            asked: the nodes that were asked for their reports.
        """
        own_report = self.replicas()
        management = self._groups()[MANAGEMENT_GROUP]
        topology: Topology = management.machine.topology
        reports = [own_report] if others is None else [own_report, *others]
        groups = own_report.groups if others is None else merge_groups(own_report, reports)
        unreported = set() if others is None else topology.groups.keys() - reported_groups(reports)
        roles = _roles(management.progress().configuration)
        addresses, disks = self._nodes()
        tolerance = tolerance_of(topology)
        settings = attrs.asdict(topology.settings) | {"failures": tolerance.wanted}
        if topology.feature_level < NEW_MACHINES_WAIT:
            del settings["new_group_after_seconds"]
        report_of = {each.node: each for each in reports}
        mute = _mute_nodes(own_report, asked, report_of)
        nodes = tuple(
            _with_topology(
                NodeView(
                    node,
                    address,
                    reachable=node == self._node or (self._connected(node) and node not in mute),
                    workflows=tuple(
                        f"{name} {describe_version(version)}"
                        for name, version in workflows_of(node, reports)
                    ),
                    runs_owned=_runs_owned(topology, node, groups, unreported),
                    disk=disks.get(node, ""),
                    disk_trouble=report_of[node].disk_trouble if node in report_of else "",
                    low_space=report_of[node].low_space if node in report_of else None,
                    missing=report_of[node].missing if node in report_of else (),
                ),
                topology,
                roles,
                management.clock.now_ns(),
            )
            for node, address in sorted(addresses.items())
        )
        return ClusterView(
            self._cluster,
            self._node,
            self._version,
            nodes,
            groups,
            None if unreported else sum(group.runs for group in groups),
            tuple(
                with_current_members(_placement_view(topology, group), groups)
                for group in topology.groups_in_order()
            ),
            tuple(map(_move_view, topology.moves_in_order())),
            tuple((name, int(value)) for name, value in settings.items()),
            level=topology.feature_level,
            level_supported=supported_level(topology),
            level_held=is_level_held(topology),
            origin=topology.origin,
            restores=tuple(RestoreView(*each) for each in topology.restores),
            tolerance=tolerance,
            slots_to_move=slots_to_move(topology),
        )


def _mute_nodes(
    own_report: ReplicasView, asked: Collection[NodeId], answered: Collection[NodeId]
) -> set[NodeId]:
    """The nodes that count as unreachable because they have sent no report.

    A suspended node keeps its connections. Normally the management group notices its silence, and
    a late report means nothing. While that group is stalled, the reports are the only evidence.
    """
    management = next(each for each in own_report.groups if each.group == MANAGEMENT_GROUP)
    is_watched = management.leader and not management.stalled_seconds
    return set() if is_watched else {*asked} - {*answered}


def _stalled_seconds(ticks: int) -> int:
    """Convert a stall from ticks to seconds. Return 0 if it is too short to be reported."""
    seconds = ticks * TICK_SECONDS
    return int(seconds) if seconds >= STALLED_SECONDS else 0


def _members_of(group: GroupActor[Any]) -> list[tuple[NodeId, RegisteredNode]]:
    """The announcements of a group's members. A node that has left may have other code by now."""
    if not isinstance(group.machine, Machine):
        return []
    members = group.status.configuration.members
    return [(node, state) for node, state in sorted(group.machine.nodes.items()) if node in members]


def _runs_owned(
    topology: Topology, node: NodeId, groups: Iterable[GroupView], missing: Collection[GroupId]
) -> int | None:
    """Return the number of runs that the node owns, or None if one of its groups is missing."""
    for group in missing:
        report = topology.reports.get(group)
        voters = () if report is None else report.configuration.voters
        if node in (*topology.groups[group].members, *voters):
            return None
    return sum(count for group in groups for owner, count in group.owned if owner == node)


def _roles(configuration: Configuration) -> Mapping[NodeId, str]:
    """Return the role of each member of a group."""
    # During a change of membership, ``outgoing`` has the old voters, which still vote.
    voters = dict.fromkeys((*configuration.voters, *configuration.outgoing), "voter")
    return {**dict.fromkeys(configuration.learners, "learner"), **voters}


def _with_topology(
    view: NodeView, topology: Topology, roles: Mapping[NodeId, str], now_ns: int
) -> NodeView:
    known = topology.nodes.get(view.node)
    if known is None:
        return view
    return evolve(
        view,
        state=known.state.value,
        liveness=known.liveness.value,
        role=roles.get(view.node, ""),
        pin="" if known.pin is Pin.NONE else known.pin.value,
        groups=tuple(g.id for g in topology.groups_in_order() if view.node in g.members),
        machine=known.machine if known.core else NodeId(0),
        zone=topology.zone_of(view.node),
        waits_seconds=max(0, math.ceil((idle_until_ns(topology, known) - now_ns) / NANOSECONDS)),
    )


def _open_runs(machine: Machine, hidden: Collection[str]) -> int:
    """Count the open runs that a list would show. Parked housekeeping needs attention."""
    shown = sum(count for name, count in machine.open_by_type.items() if name not in hidden)
    return shown + sum(run.workflow_type in hidden for run in machine.parked.values())


def _group_view(group: GroupActor[Any], hidden: Collection[str], unchecked: int = 0) -> GroupView:
    status = group.progress()
    # Only execution groups have an outbox, so ``if outbox`` below excludes the management group.
    outbox = group.machine.outbox if isinstance(group.machine, Machine) else None
    return GroupView(
        group.group,
        status.role.value,
        status.term,
        status.leader,
        status.last_index,
        status.commit_index,
        applied_index=group.applied,
        voters=tuple(sorted({*status.configuration.voters, *status.configuration.outgoing})),
        lags=tuple(
            (peer, max(0, status.last_index - known.match_index)) for peer, known in status.peers
        ),
        learners=tuple(sorted(status.configuration.learners)),
        runs=_open_runs(group.machine, hidden) if isinstance(group.machine, Machine) else 0,
        owned=tuple((node, state.owned) for node, state in _members_of(group) if state.owned),
        by_leader=status.role is Role.LEADER,
        undelivered=outbox.unanswered if outbox else 0,
        waited_ms=outbox.waited_ns(group.clock.now_ns()) // 1_000_000 if outbox else 0,
        findings=_findings(group, hidden) if outbox else (),
        outboxes=outboxes_of(group.machine, group.clock.now_ns(), group.sealer) if outbox else (),
        stalled_seconds=_stalled_seconds(group.stalled_ticks),
        failing=failing_of(group.machine) if outbox else (),
        unchecked=group.machine.checks.count_unchecked() + unchecked if outbox else 0,
        frozen=group.machine.frozen_runs() if outbox else 0,
    )


def _findings(group: GroupActor[Any], hidden: Collection[str]) -> tuple[Finding, ...]:
    of_runs = findings_of(group.machine, group.clock.now_ns(), group.sealer)
    of_relays = relay_findings(group.machine, hidden, group.sealer)
    state = cast("StateStore", group.state)  # the groups of a node always store their rows in SQL
    of_actors = islice(stranded_actors(group.machine, state), FINDINGS_MAX)
    return (*clock_findings(group.clock), *of_runs, *of_relays, *of_actors)


def _placement_view(topology: Topology, group: GroupRecord) -> PlacementView:
    report = topology.reports.get(group.id)
    return PlacementView(
        group.id,
        group.state.value,
        group.members,
        () if report is None else report.configuration.voters,
        () if report is None else report.configuration.learners,
        topology.slots.count(group.id),
        0 if report is None else report.runs,
    )


def _move_view(move: SlotMove) -> MoveView:
    return MoveView(move.id, move.source, move.target, len(move.slots), move.phase.value)
