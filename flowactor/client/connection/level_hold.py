"""Holds or releases the level of the cluster, with requests that every released version knows.

Holding the level during an upgrade keeps a rollback possible. The level hold is stored as ordinary
metadata of each group.
"""

from contextlib import suppress

from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.errors import NotFound, Unavailable
from flowactor.machine.replies import Done
from flowactor.placement.level_hold import HOLD_NAME
from flowactor.placement.operations import SetMetadata
from flowactor.protocol.requests import DescribeCluster
from flowactor.protocol.views import ClusterView


async def set_level_hold(sender: RequestSender, value: str) -> bool:
    """Store ``HELD`` or ``RELEASED`` for every execution group. Return True if any changed."""
    view = expect(await sender.read(DescribeCluster(everywhere=False)), ClusterView)
    changes = []
    for placement in view.placements:
        with suppress(NotFound):  # the group has just ended
            reply = await sender.change(SetMetadata(placement.group, HOLD_NAME, value))
            changes.append(expect(reply, Done).changed)
    if not changes:
        raise Unavailable(f"node {view.node} does not know the cluster's groups yet: try again")
    return any(changes)
