"""Spans as plain values, which can be passed to another thread or process."""

from collections.abc import Mapping
from typing import Final

from attrs import frozen

from flowactor.machine.traces import TraceContext

__all__ = ["CANCELLED", "Attributes", "EndedSpan", "SpanError", "SpanPlan"]

Attributes = Mapping[str, str | int]


@frozen
class SpanPlan:
    """A span that any node or process can describe in the same way.

    Attributes:
        key: unique in the trace. The span's id is derived from it.
    """

    name: str
    key: str
    parent: "SpanPlan | TraceContext"
    attributes: Attributes
    is_message: bool = False


@frozen
class SpanError:
    """Why the work of a span did not succeed."""

    kind: str
    message: str = ""
    traceback: str = ""


@frozen
class EndedSpan:
    """A span that is recorded afterwards. ``attributes`` are added to those of the plan."""

    plan: SpanPlan
    start_ns: int
    end_ns: int
    attributes: Attributes
    error: SpanError | None


CANCELLED: Final = SpanError("cancelled", "cancelled, or out of time")
