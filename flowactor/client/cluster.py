"""``client.cluster``: lets an operator change the nodes and groups of the cluster."""

from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import Literal

from flowactor._support.conversions import argument_to_seconds
from flowactor.client.connection.level_hold import set_level_hold
from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.connection.slot_moves import move_slots
from flowactor.client.search import moment_ns
from flowactor.identity import GroupId, NodeId, Slot
from flowactor.machine.replies import Done
from flowactor.placement.level_hold import HELD, RELEASED
from flowactor.placement.operations import (
    AbortMove,
    AddMember,
    ChangeSettings,
    CreateGroup,
    DrainGroup,
    ManagementBody,
    MoveSlots,
    PinNode,
    RemoveMember,
    RemoveNode,
    SplitGroup,
)
from flowactor.placement.replies import Created
from flowactor.placement.terms import MoveId, Pin
from flowactor.protocol.inspection import DescribeHosts, Hosts, HostView
from flowactor.protocol.node_checks import CheckReady, CheckSafeToStop, NodeCheck
from flowactor.protocol.requests import DescribeCluster, TransferLead
from flowactor.protocol.statistics import GetStatistics, RunStatistics
from flowactor.protocol.views import ClusterView


class Cluster:
    """Manages the cluster's nodes and groups. Available as ``Client.cluster``.

    The management group commits each change. Its leader then carries out the change step by step,
    and a new leader takes over after a failure. Methods return as soon as the change is committed,
    with True if the call changed something. Use ``view`` to follow the progress.

    Nodes join on their own (``NodeConfig.join``).

    Besides the usual ``Client`` errors, methods raise ``NotFound`` if the node, group or move does
    not exist. If the change is not possible, they raise ``InvalidInput``, ``AlreadyClosed`` or
    ``AlreadyExists`` with the reason.
    """

    def __init__(self, sender: RequestSender) -> None:
        self._sender = sender

    async def hosts(self) -> tuple[HostView, ...]:
        """The version, clock and disk of each node that answers within a second."""
        return expect(await self._sender.read(DescribeHosts()), Hosts).hosts

    async def view(self, *, everywhere: bool = False) -> ClusterView:
        """The cluster as the contacted node sees it. With ``everywhere``, that node also asks the
        others about their groups, for at most a second.
        """
        return expect(await self._sender.read(DescribeCluster(everywhere)), ClusterView)

    async def statistics(
        self, since: datetime, bucket: float | timedelta, buckets: int
    ) -> RunStatistics:
        """Count the runs that have started and ended since a time, as the dashboard's overview
        does. The counts are divided into 1 to 200 ``buckets`` of the length ``bucket``, and the
        last bucket also includes everything after it. Deleted runs and keyed actors are not
        counted.

        A group that does not answer within three seconds is left out, and listed in ``missing``.
        """
        bucket_ns = round(argument_to_seconds(bucket) * 1_000_000) * 1000
        body = GetStatistics(moment_ns("since", since), bucket_ns, buckets)
        return expect(await self._sender.read(body), RunStatistics)

    async def check_ready(self) -> NodeCheck:
        """Check that the contacted node has caught up with its groups, and that they can commit. It
        is ready if the result has no ``reasons``. This can take two seconds.
        """
        return expect(await self._sender.read(CheckReady()), NodeCheck)

    async def check_safe_to_stop(self) -> NodeCheck:
        """Check that every group keeps a majority of up-to-date voters without the contacted node.
        It is safe to stop if the result has no ``reasons``. This can take three seconds.

        The answer reserves nothing, so check and stop one node at a time.
        """
        return expect(await self._sender.read(CheckSafeToStop()), NodeCheck)

    # -- nodes ------------------------------------------------------------------------------------

    async def remove(self, node: int) -> bool:
        """Remove a node permanently, with all processes of its machine. A live node first hands
        over everything it has, then shuts down. A dead node is removed at once, and is rejected if
        it returns.
        """
        return await self._change(RemoveNode(NodeId(node)))

    async def pin(self, node: int, role: Literal["voter", "learner", "none"]) -> bool:
        """Keep a node as a ``"voter"`` or ``"learner"`` of the management group. ``"none"`` lets
        the engine choose again.
        """
        return await self._change(PinNode(NodeId(node), Pin(role)))

    async def transfer(self, group: int, to: int = 0) -> bool:
        """Transfer the leadership of a group (0: the management group) to one of its voters.
        ``to=0`` picks the best candidate. Returns once the new node is the leader, or returns False
        if ``to`` was already the leader.

        Raises:
            Refused: the node does not answer, is too far behind, or did not take over in time. The
                leader is unchanged.
            Unavailable: no leader is known, or the leader has changed.
        """
        body = TransferLead(GroupId(group), NodeId(to))
        return expect(await self._sender.read(body), Done).changed

    # -- groups -----------------------------------------------------------------------------------

    async def create(self, nodes: Iterable[int]) -> int:
        """Create a group on exactly these nodes and return its id. Slots are moved to it
        afterwards.
        """
        members = tuple(sorted({NodeId(node) for node in nodes}))
        reply = await self._sender.change(CreateGroup(members))
        return expect(reply, Created).group

    async def add_to_group(self, group: int, node: int) -> bool:
        """Add a node to an execution group. From then on you choose the group's members; the engine
        only replaces those that leave or die.
        """
        return await self._change(AddMember(GroupId(group), NodeId(node)))

    async def remove_from_group(self, group: int, node: int) -> bool:
        """Remove a node from an execution group; see ``add_to_group``."""
        return await self._change(RemoveMember(GroupId(group), NodeId(node)))

    async def split(self, group: int) -> int:
        """Create a group on the least loaded nodes, which takes over some of this group's slots.
        Returns its id.
        """
        reply = await self._sender.change(SplitGroup(GroupId(group)))
        return expect(reply, Created).group

    async def drain(self, group: int) -> bool:
        """Move all slots away from a group. It is deleted when it is empty."""
        return await self._change(DrainGroup(GroupId(group)))

    async def move(self, slots: Iterable[int], to: int) -> bool:
        """Move slots (see ``flowactor.identity.slot_of``) from their current groups to a group. A
        group that was just created is given a few seconds to elect a leader.

        Raises:
            Overloaded: the target group still has no leader.
        """
        body = MoveSlots(tuple(sorted({Slot(slot) for slot in slots})), GroupId(to))
        return await self._sender.run(move_slots, body)

    async def abort(self, move: int) -> bool:
        """Cancel a slot move. This is possible until the target group starts serving the slots."""
        return await self._change(AbortMove(MoveId(move)))

    # -- settings ---------------------------------------------------------------------------------

    async def configure(self, **settings: int) -> bool:
        """Change settings of the cluster (``flowactor.placement.settings.Settings``).
        ``view().settings`` contains all of them. ``failures=-1`` restores that setting's default.
        """
        return await self._change(ChangeSettings(tuple(settings.items())))

    # -- upgrades ---------------------------------------------------------------------------------

    async def hold_level(self) -> bool:
        """Keep the cluster at its current level until ``release_level``, even when all nodes are
        upgraded. The older version of flowactor can then still open the data. Call this before you
        upgrade the nodes; they may all run an older version.
        """
        return await self._sender.run(set_level_hold, HELD)

    async def release_level(self) -> bool:
        """Let the cluster move to the highest level that all its nodes support. Once it has, you
        cannot go back to the older version of flowactor.
        """
        return await self._sender.run(set_level_hold, RELEASED)

    async def _change(self, body: ManagementBody) -> bool:
        return expect(await self._sender.change(body), Done).changed
