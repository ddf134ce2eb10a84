"""The connected workers, and the steps that wait for them."""

from starlette.responses import Response

from flowactor.protocol.problems import problems_of_workers
from flowactor.web.visit import Visit


async def show(visit: Visit) -> Response:
    """The workers and labels of all nodes that answer."""
    view = await visit.client.workers()
    return visit.page("workers.html", view=view, problems=list(problems_of_workers(view)))
