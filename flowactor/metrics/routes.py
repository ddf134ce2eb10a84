"""Serves ``/metrics``, ``/health``, ``/ready`` and ``/safe-to-stop``. No answer has values of
users.
"""

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import anyio
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp

from flowactor.client import Client
from flowactor.client.views.health import node_health, stop_safety
from flowactor.client.views.json_shapes import Json
from flowactor.errors import FlowactorError
from flowactor.metrics.exposition import merged_pages
from flowactor.metrics.node_metrics import NodeMetrics, Readings
from flowactor.protocol.node_checks import NodeCheck

_ANSWER_SECONDS: Final = 5.0
"""A node that needs longer is not healthy."""
_READING_SECONDS: Final = 2.0
"""Prometheus gives up after 10 s. Without the readings the counters still show what happened."""
_METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_ELSEWHERE: Final = (
    "Another process runs this shared node and has its metrics. Set NodeConfig(metrics=HOST:PORT)"
    " and scrape that address, which the process that runs the node always serves.\n"
)


class MeasuredNode(Protocol):
    """The part of a ``Node`` that the routes use."""

    @property
    def client(self) -> Client: ...

    @property
    def metrics(self) -> NodeMetrics: ...


def probe_site(node: MeasuredNode) -> ASGIApp:
    """An application with these routes alone."""
    return Starlette(routes=routes(node))


def routes(node: MeasuredNode) -> tuple[Route, ...]:
    """The routes of a node."""

    async def metrics(_: Request) -> Response:
        if node.metrics.is_elsewhere:
            return PlainTextResponse(_ELSEWHERE, 503)
        readings: Readings = {"flowactor_engine_responds": {(): 0}}
        with anyio.move_on_after(_READING_SECONDS):
            readings = {**await node.metrics.read(), "flowactor_engine_responds": {(): 1}}
        text = await run_in_threadpool(node.metrics.text, readings)
        # With ``--cores``, this is process 1, which also serves the other processes' metrics.
        if node.metrics.has_cores:
            pages = {}
            with anyio.move_on_after(2 * _READING_SECONDS):
                pages = await node.metrics.other_pages(_READING_SECONDS)
            text = await run_in_threadpool(merged_pages, {1: text, **pages})
        return PlainTextResponse(text, media_type=_METRICS_TYPE)

    async def health(_: Request) -> Response:
        return await _judged(node.client.cluster.check_ready, node_health, "ready", failed=200)

    async def ready(_: Request) -> Response:
        if node.metrics.is_stopping:
            return JSONResponse({"ready": False, "error": "the node is stopping"}, 503)
        return await _judged(node.client.cluster.check_ready, node_health, "ready")

    async def safe_to_stop(_: Request) -> Response:
        return await _judged(node.client.cluster.check_safe_to_stop, stop_safety, "safe_to_stop")

    return (
        Route("/metrics", metrics),
        Route("/health", health),
        Route("/ready", ready),
        Route("/safe-to-stop", safe_to_stop),
    )


async def _judged(
    check: Callable[[], Awaitable[NodeCheck]],
    show: Callable[[NodeCheck], Json],
    key: str,
    failed: int = 503,
) -> Response:
    """200 if the check passes, ``failed`` if it does not, and 503 if one of the node's processes
    does not answer.

    ``show`` turns the result into JSON. If there is no result, the body has the error, and False
    under ``key``.
    """
    error = f"the node did not answer within {_ANSWER_SECONDS:g} s"
    try:
        with anyio.move_on_after(_ANSWER_SECONDS):
            result = await check()
            code = failed if result.reasons else 200
            return JSONResponse(show(result), 503 if result.silent else code)
    except FlowactorError as trouble:
        error = str(trouble)
    return JSONResponse({key: False, "error": error}, 503)
