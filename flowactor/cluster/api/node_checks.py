"""Answers whether this node is ready, and whether it is safe to stop it.

Both checks compare a replica with what its group had committed when the check began. A healthy
replica gets there in a moment however busy the group is, whereas its lag in entries is never zero.

``/ready`` uses a read barrier on this node's replicas, and ``/safe-to-stop`` asks the other voters
for their applied index and lets them probe each other. Both run only on request, and do not wake a
quiet group.

A wrong "safe" can make a rolling restart stop a group. So a voter counts only after it has answered
and caught up (``tests/cluster/api/test_node_checks.py``).
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from itertools import combinations
from math import inf
from typing import Any, Final

import trio
from attrs import evolve

from flowactor.cluster.group.actor import GroupActor
from flowactor.errors import FlowactorError, Unavailable
from flowactor.identity import ClusterId, GroupId, NodeId
from flowactor.placement.state import MANAGEMENT_GROUP, Liveness, NodeState, Topology
from flowactor.protocol.node_checks import CheckReady, CheckSafeToStop, NodeCheck
from flowactor.protocol.peers import Peers
from flowactor.protocol.requests import Answer, Body, DescribeReplicas, Request
from flowactor.protocol.views import GroupView, ReplicasView

CATCH_UP_SECONDS: Final = 2.0
"""A replica has caught up if it can apply all committed entries in this time. It is longer than an
election, and shorter than the timeout of a probe."""
SLOW_SECONDS: Final = 15.0
"""A replica that has caught up stays ready for this long, unless its group loses its majority. So
a burst of work does not take all nodes out of a load balancer."""
_PROCESS_SECONDS: Final = CATCH_UP_SECONDS + 1.5
"""How long another process of this machine has for its own check."""
_POLL_SECONDS: Final = 0.1
_STOPPING: Final = "the node is stopping"


class NodeChecks:
    """The checks of one node.

    Args:
        groups: returns the groups with a replica here, including the management group.

    Attributes:
        is_stopping: set by the node once it drains or shuts down.
    """

    def __init__(
        self,
        cluster: ClusterId,
        node: NodeId,
        groups: Callable[[], Mapping[GroupId, GroupActor[Any]]],
        peers: Peers,
    ) -> None:
        self._cluster: Final = cluster
        self._node: Final = node
        self._groups: Final = groups
        self._peers: Final = peers
        # When a check last found each replica up to date, in Trio's time.
        self._caught_up_at: Final[dict[GroupId, float]] = {}
        self._was_ready = False  # once set, the stricter checks after a start no longer apply
        self.is_stopping = False

    @property
    def _topology(self) -> Topology:
        topology: Topology = self._groups()[MANAGEMENT_GROUP].machine.topology
        return topology

    def _result(self, problems: Mapping[GroupId, str], *others: str) -> NodeCheck:
        groups = tuple(sorted(problems))
        reasons = (*others, *(f"group {group} {problems[group]}" for group in groups))
        return NodeCheck(self._cluster, self._node, reasons, groups, self.is_stopping)

    def _assigned(self) -> Iterator[GroupId]:
        """Yield the groups in which this node should be a voter."""
        topology = self._topology
        if (own := topology.nodes.get(self._node)) and own.voter:
            yield MANAGEMENT_GROUP
        yield from (group.id for group in topology.groups_in_order() if self._node in group.members)

    def _voters(self, group: GroupId) -> set[NodeId]:
        replica = self._groups().get(group)
        return set() if replica is None else set(replica.status.configuration.voters)

    async def check(self, body: CheckReady | CheckSafeToStop, *, whole_machine: bool) -> NodeCheck:
        """Check this process, and with ``whole_machine`` the others of its machine as well. No
        group has two voters there, so a machine is safe to stop if each of its processes is.
        For one that the cluster knows to be silent, this process asks the other voters instead.
        """
        processes = self._topology.processes_of(self._node) if whole_machine else ()
        answers: dict[NodeId, Answer | None] = {x.id: None for x in processes if x.id != self._node}

        async def ask(node: NodeId) -> None:
            with trio.move_on_after(_PROCESS_SECONDS):
                is_silent = self._topology.nodes[node].liveness is not Liveness.ALIVE
                if is_silent and isinstance(body, CheckSafeToStop):
                    answers[node] = await self._safe_without_silent(node)
                else:
                    answers[node] = await self._ask(node, body)

        async with trio.open_nursery() as nursery:
            for node in answers:
                nursery.start_soon(ask, node)
            own = await (self.ready() if isinstance(body, CheckReady) else self.safe_to_stop())
        reasons = list(own.reasons)
        groups = set(own.groups)
        for node, answer in answers.items():
            if isinstance(answer, NodeCheck):
                reasons += answer.reasons
                groups.update(answer.groups)
            else:
                reasons.append(f"node {node}, a process of the same machine, does not answer")
        return evolve(
            own,
            reasons=tuple(dict.fromkeys(reasons)),
            groups=tuple(sorted(groups)),
            silent=tuple(node for node, each in answers.items() if not isinstance(each, NodeCheck)),
        )

    # -- ready ------------------------------------------------------------------------------------

    async def ready(self) -> NodeCheck:
        """Check that the node has caught up with its groups, and that they can commit.

        After a start, the node must also vote in all groups that it is assigned to. Later it stays
        ready while it copies another group, because nothing depends on that copy yet.
        """
        if self.is_stopping:
            await trio.lowlevel.checkpoint()
            return self._result({}, _STOPPING)
        problems: dict[GroupId, str] = {}
        async with trio.open_nursery() as nursery:
            for key, group in self._groups().items():
                if self._is_needed(key):
                    nursery.start_soon(self._check_replica, group, problems)
        if not self._was_ready:
            for key in self._assigned():
                if self._node not in self._voters(key) or key not in self._caught_up_at:
                    problems.setdefault(key, "is still being copied to this node")
            own = self._topology.nodes.get(self._node)
            if own is None or own.state is NodeState.JOINING or own.liveness is not Liveness.ALIVE:
                problems.setdefault(MANAGEMENT_GROUP, "has not registered this node's start yet")
            self._was_ready = not problems
        return self._result(problems)

    def _is_needed(self, group: GroupId) -> bool:
        """True if the node's readiness depends on its replica of the group."""
        if group == MANAGEMENT_GROUP:
            return True
        # ``slots`` has the id of the group that serves each hash slot.
        is_in_use = group in self._topology.slots or not self._was_ready
        return is_in_use and self._node in self._voters(group)

    async def _check_replica(self, group: GroupActor[Any], problems: dict[GroupId, str]) -> None:
        """Add the replica's problem to ``problems``, or note in ``_caught_up_at`` that it is up to
        date. A replica that has caught up recently may lag without being a problem.
        """
        key = group.group
        status = group.progress()
        voters = self._voters(key)
        reached = [each for each in voters if each == self._node or self._peers.connected(each)]
        if voters and 2 * len(reached) <= len(voters):
            problems[key] = "has no majority that this node can reach"
            return
        try:
            # A group becomes quiet only when its members have everything. A probe must not wake it.
            is_up_to_date = key in self._caught_up_at and group.applied >= status.last_index
            if not (status.quiet and is_up_to_date):
                await group.barrier(CATCH_UP_SECONDS)
        except Unavailable:
            if not group.leader:
                problems[key] = "has no leader"
            elif trio.current_time() - self._caught_up_at.get(key, -inf) > SLOW_SECONDS:
                problems[key] = "is ahead of this node, which is still catching up"
        else:
            self._caught_up_at[key] = trio.current_time()

    # -- safe to stop -----------------------------------------------------------------------------

    async def safe_to_stop(self) -> NodeCheck:
        """Check that each group of this node has a majority of other voters that are running, have
        caught up, are not stopping, and reach each other. A vote that this node is about to get
        counts as its own.
        """
        assigned = set(self._assigned())
        groups = self._groups()
        electorates: dict[GroupId, list[set[NodeId]]] = {}
        for key, group in groups.items():
            configuration = group.status.configuration
            # ``outgoing`` is empty unless the membership is changing. Then both sets need a
            # majority.
            new, old = configuration.voters, configuration.outgoing
            if key in assigned or self._node in (*new, *old):
                electorates[key] = [{*voters, self._node} for voters in (new, old) if voters]
        committed = {key: groups[key].progress().commit_index for key in electorates}
        return await self._safe_without(self._node, electorates, committed)

    async def _safe_without_silent(self, node: NodeId) -> NodeCheck:
        """Check on behalf of a silent process of this machine. Its groups already run without it,
        so their other voters need a leader, but no particular log index.
        """
        topology = self._topology
        electorates = {
            group.id: [{*topology.actual_members(group).voters, node}]
            for group in topology.groups_in_order()
            if topology.may_be_in(group, node)
        }
        return await self._safe_without(node, electorates, dict.fromkeys(electorates, 0))

    async def _safe_without(
        self,
        node: NodeId,
        electorates: Mapping[GroupId, list[set[NodeId]]],
        committed: Mapping[GroupId, int],
    ) -> NodeCheck:
        """Ask the other voters whether each group would keep a majority without ``node``.

        ``electorates`` has the sets of voters in which each group needs a majority: normally one,
        and two while its membership changes. ``committed`` has the index that a voter must have
        applied to count.
        """
        all_voters = {voter for sets in electorates.values() for voters in sets for voter in voters}
        # ``obstacles[peer][group]`` says why the group cannot rely on the peer. It begins as "does
        # not answer", and ``_check_peer`` rewords or removes it.
        obstacles: dict[NodeId, dict[GroupId, str]] = {}
        unreached: dict[NodeId, Collection[NodeId]] = {}

        async def check(peer: NodeId, shared: list[GroupId]) -> None:
            fellows = set().union(*(voters for key in shared for voters in electorates[key]))
            question = DescribeReplicas(tuple(sorted(fellows - {node, peer})))
            unreached[peer] = await self._check_peer(peer, question, committed, obstacles[peer])

        async with trio.open_nursery() as nursery:
            for peer in sorted(all_voters - {node}):
                shared = [key for key, sets in electorates.items() if peer in set().union(*sets)]
                obstacles[peer] = dict.fromkeys(shared, "does not answer")
                nursery.start_soon(check, peer, shared)
        problems = {
            key: problem
            for key, sets in electorates.items()
            for voters in sets
            if (problem := _without(node, key, voters, obstacles, unreached))
        }
        return self._result(problems)

    async def _check_peer(
        self,
        peer: NodeId,
        question: DescribeReplicas,
        committed: Mapping[GroupId, int],
        obstacles: dict[GroupId, str],
    ) -> Collection[NodeId]:
        """Remove from ``obstacles`` the groups that can rely on the peer, and describe the rest.
        Returns the nodes that the peer cannot reach.
        """
        shared = list(obstacles)
        deadline = trio.current_time() + CATCH_UP_SECONDS
        unreached: Collection[NodeId] = ()
        unfit: list[str] = []

        async def ask_if_stopping() -> None:
            answer = await self._ask(peer, CheckReady())
            if isinstance(answer, NodeCheck) and answer.is_stopping:
                unfit.append("is stopping")

        with trio.move_on_after(CATCH_UP_SECONDS + 1):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(ask_if_stopping)
                while isinstance(report := await self._ask(peer, question), ReplicasView):
                    unreached = report.unreached
                    replicas = {x.group: x for x in report.groups}
                    if report.disk_trouble:
                        unfit.append(f"has a {report.disk_trouble} disk")
                    for key in list(obstacles):
                        if _has_reached(replicas.get(key), committed[key]):
                            del obstacles[key]
                        else:
                            obstacles[key] = "has not caught up"
                    if not obstacles or trio.current_time() >= deadline:
                        break
                    await trio.sleep(_POLL_SECONDS)
        if unfit:
            obstacles.update(dict.fromkeys(shared, unfit[0]))
        return unreached

    async def _ask(self, peer: NodeId, body: Body) -> Answer | None:
        request = Request.without_session(body, timeout_ms=int(CATCH_UP_SECONDS * 1000))
        with suppress(FlowactorError):
            return await self._peers.relay(peer, request)
        return None


def _has_reached(replica: GroupView | None, index: int) -> bool:
    """True if a replica follows a leader, and has applied the entry at ``index``."""
    return replica is not None and bool(replica.leader) and replica.applied_index >= index


def _without(
    node: NodeId,
    group: GroupId,
    voters: set[NodeId],
    obstacles: Mapping[NodeId, Mapping[GroupId, str]],
    unreached: Mapping[NodeId, Collection[NodeId]],
) -> str:
    """Return why these voters have no majority without ``node``, or an empty string.

    All voters of that majority must reach each other. One that reaches all others is not enough,
    because it cannot win an election if its log is shorter than theirs.
    """
    others = sorted(voters - {node})
    fit = [peer for peer in others if group not in obstacles[peer]]
    broken_links = [
        (a, b) for a, b in combinations(fit, 2) if b in unreached[a] or a in unreached[b]
    ]
    for majority in combinations(fit, len(voters) // 2 + 1):
        if not any(a in majority and b in majority for a, b in broken_links):
            return ""
    unfit = [f"node {peer} {obstacles[peer][group]}" for peer in others if peer not in fit]
    unfit += [f"nodes {a} and {b} cannot reach each other" for a, b in broken_links]
    too_few = f"it has only {len(voters)} of the 3 voters that it needs to tolerate a stop"
    return f"would lose its majority: {', '.join(unfit) if len(voters) > 2 else too_few}"
