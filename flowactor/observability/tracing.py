"""Passes spans to the global provider of OpenTelemetry.

OpenTelemetry is imported only after the program has imported it. Samplers, processors and exporters
belong to the program, so the engine thread only describes spans, and other threads create them.
"""

import logging
import sys
from collections.abc import Callable, Sized
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from flowactor.machine.execution.traces import TraceContext
from flowactor.observability.background import BackgroundQueue
from flowactor.observability.spans import Attributes, EndedSpan, SpanPlan

_LOGGER: Final = logging.getLogger("flowactor")


def is_tracing() -> bool:
    """True if the program has set a global tracer provider."""
    api = sys.modules.get("opentelemetry.trace")
    get_provider = getattr(api, "get_tracer_provider", None)  # missing while it is being imported
    if api is None or get_provider is None:
        return False
    return type(get_provider()) not in (api.ProxyTracerProvider, api.NoOpTracerProvider)


class SpanRecorder(BackgroundQueue[EndedSpan]):
    """Records the ended spans of a node, in a thread."""

    def __init__(self) -> None:
        super().__init__("flowactor spans", _record, _report_lost)


def _record(span: EndedSpan) -> None:
    from flowactor.observability import otel

    otel.record(span)


def _report_lost(count: int) -> None:
    _LOGGER.warning("%d spans were not recorded: use a BatchSpanProcessor", count)


def client_span(name: str, attributes: Attributes) -> AbstractContextManager[str]:
    """A span around a request, below the caller's current one. Yields its context as text."""
    from flowactor.observability import otel

    return otel.client_span(name, attributes)


def body_span(
    plan: SpanPlan, stopped_at: Sized, totals: Callable[[], Attributes]
) -> AbstractContextManager[None]:
    """Return a context manager that makes a span current while a step's function runs.

    ``stopped_at`` is a collection to which the caller adds stack frames if the step is cancelled.
    ``totals`` returns the attributes that are known only when the step ends.
    """
    from flowactor.observability import otel

    return otel.body_span(plan, stopped_at, totals)


def below(plan: SpanPlan | TraceContext) -> AbstractContextManager[object]:
    """Make spans in the block children of a span that another process records."""
    if not is_tracing():
        return nullcontext()
    from flowactor.observability import otel

    return otel.below(plan)
