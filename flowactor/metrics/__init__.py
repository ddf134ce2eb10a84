"""The metrics of a node in Prometheus' format, and the probes of its health.

- ``NodeMetrics``: counts what happens in a node.
- ``asgi``: ``/metrics`` and the probes, to mount in a service of your own.
"""

from typing import TYPE_CHECKING

from flowactor.metrics.node_metrics import NodeMetrics

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from flowactor.metrics.routes import MeasuredNode

__all__ = ["NodeMetrics", "asgi"]


def asgi(node: "MeasuredNode") -> "ASGIApp":
    """``/metrics``, ``/health``, ``/ready`` and ``/safe-to-stop`` of a node, to mount in a service
    of your own, under Trio or asyncio::

        service.mount("/flowactor", fa.metrics.asgi(node))
    """
    from flowactor.metrics.routes import probe_site  # Starlette is slow to import

    return probe_site(node)
