"""Spans as plain values, which can be passed to another thread or process."""

from collections.abc import Iterable, Mapping
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.machine.execution.traces import TraceContext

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
    """The error that ended the work of a span.

    It never has the message of an exception or a line of source code: both may quote arguments.

    Attributes:
        kind: the type of the exception, or how the run was ended.
        traceback: from ``stack_text``.
    """

    kind: str
    traceback: str = ""


def stack_text(kind: str, frames: Iterable[tuple[str, int, str]], inner: Iterable[str]) -> str:
    """The traceback of an exception, without messages and source code.

    Args:
        kind: its type.
        frames: the file, line number and function of each frame.
        inner: the tracebacks of its cause, and of the members of an exception group.
    """
    lines = [f'  File "{file}", line {line}, in {function}' for file, line, function in frames]
    own = "\n".join(["Traceback (most recent call last):", *lines, kind.removeprefix("builtins.")])
    return "\n\nwhich led to:\n\n".join([*inner, own])


@frozen
class EndedSpan:
    """A span that is recorded afterwards. ``attributes`` are added to the plan's attributes."""

    plan: SpanPlan
    start_ns: int
    end_ns: int
    attributes: Attributes
    error: SpanError | None


CANCELLED: Final = SpanError("cancelled")
