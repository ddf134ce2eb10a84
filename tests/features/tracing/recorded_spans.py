"""Fixtures that record OpenTelemetry spans in memory."""

from functools import partial

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from flowactor.client.connection.system import SystemEntropy
from tests.cluster import harness

cluster = partial(harness.cluster, entropy=SystemEntropy())


class Spans(InMemorySpanExporter):
    def paths(self) -> list[str]:
        """Each span with the names of its ancestors. Fails if a parent is missing."""
        spans = self.get_finished_spans()
        by_id = {(span.context.trace_id, span.context.span_id): span for span in spans}

        def path(span) -> str:
            if span.parent is None:
                return span.name
            return f"{path(by_id[span.context.trace_id, span.parent.span_id])}/{span.name}"

        return sorted(map(path, spans))

    def named(self, name: str) -> list:
        return [span for span in self.get_finished_spans() if span.name == name]


@pytest.fixture
def provider(monkeypatch):
    """The global provider, for one test. The API would set it for the whole process."""
    made = TracerProvider(shutdown_on_exit=False)
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", made)
    return made


@pytest.fixture
def spans(provider):
    exporter = Spans()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    return exporter
