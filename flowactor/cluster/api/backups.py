"""Answers the requests of ``protocol.backups``, or relays them to the node that they name.

A backup needs a consistent state across all Raft groups. ``FindLeader`` finds each group's leader.
``CutGroups`` then takes the cut in two rounds of requests to the leaders: ``HoldWrites`` and
``ReleaseWrites`` (see ``backup_cut``). The requests that copy a group's data are handled by
``backup_copies``.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

import trio
from attrs import evolve

from flowactor.cluster.api import backup_cut
from flowactor.cluster.api.backup_copies import BackupCopies
from flowactor.cluster.group.actor import GroupActor
from flowactor.cluster.group.replicas import Replicas
from flowactor.cluster.service.context import explain_timeout
from flowactor.errors import FlowactorError, InvalidInput, NotFound, Refused, Unavailable
from flowactor.identity import ClusterId, GroupId, NodeId
from flowactor.limits import LOOK_SECONDS
from flowactor.machine.replies import Rejected
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.protocol.backups import (
    BackupRequest,
    CopyRequest,
    Cut,
    CutGroups,
    FindLeader,
    Held,
    HoldWrites,
    Leader,
    NoCut,
    ReleaseWrites,
)
from flowactor.protocol.peers import Peers
from flowactor.protocol.requests import Answer, Request

RelayToGroup = Callable[[Request, GroupId], Awaitable[Answer]]

_WORK_SHARE: Final = 0.8
"""The share of a request's timeout that its answer may take. The rest leaves time to return an
error that names the group.
"""
_LEADER_SHARE: Final = 0.4
"""The share of a cut's timeout for each of its two rounds of requests."""
_RECONNECT_SECONDS: Final = 2.0
"""A copy counts as lost when its node has been disconnected for this long."""


class BackupService:
    """This node's part in backups."""

    def __init__(self, cluster: ClusterId, node: NodeId, replicas: Replicas, peers: Peers) -> None:
        self._cluster: Final = cluster
        self._node: Final = node
        self._replicas: Final = replicas
        self._peers: Final = peers
        self._copies: Final = BackupCopies(node, replicas.replicas.get, replicas.writer)

    async def answer(self, request: Request, body: BackupRequest, relay: RelayToGroup) -> Answer:
        """Answer a request. ``relay`` passes it to a node that has a replica of a group."""
        if isinstance(body, FindLeader):
            return await self._find_leader(request, body.group, relay)
        if isinstance(body, CutGroups):
            return await self._cut(request, body)
        return await self._at_node(request, body)

    def _group(self, group: GroupId) -> GroupActor[Any] | None:
        replica = self._replicas.replicas.get(group)
        return None if replica is None else replica.group

    async def _find_leader(self, request: Request, key: GroupId, relay: RelayToGroup) -> Answer:
        seconds = request.timeout_ms / 1000 * _WORK_SHARE
        management = self._replicas.management
        group = self._group(key)
        if group is None:
            with trio.move_on_after(seconds):
                if key not in management.machine.topology.groups:
                    # The group may be new, so catch up with the topology before denying it.
                    await self._confirm_leader(management, seconds / 2)
                if key not in management.machine.topology.groups:
                    raise NotFound(f"group {key} no longer exists")
                onward = evolve(request, timeout_ms=round(seconds * 1000))
                return await relay(onward, key)
            raise Unavailable(f"no member of group {key} answers: check that its nodes are running")
        await self._confirm_leader(group, seconds)
        is_management = key == MANAGEMENT_GROUP
        groups = backup_cut.all_groups(management.machine.topology) if is_management else ()
        return Leader(key, group.leader, groups)

    async def _confirm_leader(self, group: GroupActor[Any], seconds: float) -> None:
        """Catch up with a leader that a majority confirms, or raise ``Unavailable``."""
        try:
            await group.barrier(seconds)
        except Unavailable:
            pass
        else:
            if group.leader:
                return
        why = explain_timeout(group, self._node, self._peers, seconds)
        raise Unavailable(f"{group.name} has no working majority ({why})")

    async def _cut(self, request: Request, body: CutGroups) -> Cut | NoCut:
        ids = (*body.groups, *body.leaders)
        if len(body.groups) != len(body.leaders) or any(type(each) is not int for each in ids):
            raise InvalidInput("a cut needs the id of one leader for each group")
        management = self._replicas.management
        onward = evolve(request, timeout_ms=round(request.timeout_ms * _LEADER_SHARE))
        leaders = dict(zip(body.groups, body.leaders, strict=True))
        time_ns = management.clock.now_ns()
        indexes = await backup_cut.cut(leaders, partial(self._ask_leader, onward))
        if isinstance(indexes, NoCut):
            return indexes
        topology = management.machine.topology
        ends = tuple(indexes[group] for group in body.groups)
        return Cut(self._cluster, topology.origin, time_ns, topology.feature_level, ends)

    async def _ask_leader(self, request: Request, body: HoldWrites | ReleaseWrites) -> Held | NoCut:
        if body.node != self._node and not self._peers.connected(body.node):
            return NoCut(f"node {self._node} is not connected to its leader, node {body.node}")
        try:
            answer = await self._at_node(evolve(request, body=body), body)
        except FlowactorError as error:
            return NoCut(str(error))
        if isinstance(answer, Rejected):
            return NoCut(answer.message)
        assert isinstance(answer, Held | NoCut), "a leader gives no other answer"
        return answer

    async def _at_node(
        self, request: Request, body: HoldWrites | ReleaseWrites | CopyRequest
    ) -> Answer:
        """Answer a request for one particular node, or relay it there if that is not this node."""
        seconds = request.timeout_ms / 1000
        with trio.move_on_after(seconds):
            if body.node != self._node:
                return await self._relay(request, body.node, body.group)
            if not isinstance(body, HoldWrites | ReleaseWrites):
                return await self._copies.answer(body)
            group = self._group(body.group)
            if group is None:
                return NoCut("its leader has changed")
            if isinstance(body, HoldWrites):
                return backup_cut.pause_writes(group)
            return await backup_cut.release(group, body.term, body.index, seconds * _WORK_SHARE)
        raise Unavailable(
            f"node {body.node} did not answer for group {body.group} within {seconds:g} s"
        )

    async def _relay(self, request: Request, node: NodeId, group: GroupId) -> Answer:
        """Relay a request, after waiting for a connection for at most half of its timeout."""
        # It was already relayed straight to its target, so it must not travel further.
        if request.hops:
            raise Refused(f"a request for node {node} was relayed to node {self._node}")
        deadline = trio.current_time() + min(_RECONNECT_SECONDS, request.timeout_ms / 2000)
        while not self._peers.connected(node):
            if trio.current_time() >= deadline:
                raise NotFound(f"node {node}, which was to copy group {group}, cannot be reached")
            await trio.sleep(LOOK_SECONDS)
        return await self._peers.relay(node, request)
