"""The pages that show the cluster's nodes, groups and workers, and the workflow versions in use."""

from itertools import chain

from starlette.responses import Response

from flowactor.limits import DELIVER_SECONDS
from flowactor.protocol.group_health import (
    describe_placement,
    describe_tolerance,
    describe_unchecked,
    health_of_groups,
    is_silent,
    undelivered,
    warnings,
)
from flowactor.protocol.problems import problems_of_workers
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
        tolerance=describe_tolerance(view),
        placement=list(describe_placement(view)),
        unchecked=describe_unchecked(view),
        warnings=list(chain(warnings(view), undelivered(view, DELIVER_SECONDS))),
        placements={placement.group: placement for placement in view.placements},
    )


async def show_workers(visit: Visit) -> Response:
    """The workers and labels of all nodes that answer."""
    view = await visit.client.workers()
    return visit.page("workers.html", view=view, problems=list(problems_of_workers(view)))


async def show_versions(visit: Visit) -> Response:
    """Each version with its open runs, and the nodes that have its code."""
    return visit.page("versions.html", uses=await visit.client.versions())
