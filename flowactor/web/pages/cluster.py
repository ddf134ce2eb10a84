"""The cluster: nodes with their clocks and disks, groups, and moves of slots."""

from itertools import chain

from starlette.responses import Response

from flowactor.limits import DELIVER_SECONDS
from flowactor.protocol.group_health import (
    health_of_groups,
    is_silent,
    undelivered,
    warnings,
)
from flowactor.web.visit import Visit


async def show(visit: Visit) -> Response:
    """The cluster as all nodes that answer see it."""
    view = await visit.client.cluster.view(everywhere=True)
    health = health_of_groups(view)
    return visit.page(
        "cluster.html",
        view=view,
        hosts={host.node: host for host in await visit.client.cluster.hosts()},
        nodes=[(node, is_silent(node)) for node in view.nodes],
        groups=[(group, health[group.group]) for group in view.groups if group.group in health],
        warnings=list(chain(warnings(view), undelivered(view, DELIVER_SECONDS))),
        placements={placement.group: placement for placement in view.placements},
    )
