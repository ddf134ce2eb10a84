"""Creates spans with OpenTelemetry. Only ``tracing`` imports this, and only if there is a provider.

An error of the program's sampler or processor is logged. It never fails a request or a step.

The OpenTelemetry API cannot choose span ids, which the span of a run needs
(``machine.execution.traces``). So this module copies the SDK's tracer with another
``id_generator``. Other providers get a flat tree.

A run's span is recorded only when the run ends, perhaps on another node, but its children need a
parent before that. So a ``SpanPlan`` describes a span from which every process derives the same id.
Its ``parent`` is another plan, or the ``TraceContext`` of the caller that started the run.
"""

import logging
import traceback
from collections.abc import Callable, Iterator, Sized
from contextlib import AbstractContextManager, contextmanager
from copy import copy
from functools import lru_cache
from importlib.metadata import version
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context

from flowactor._support.lazy_classes import frozen
from flowactor.machine.execution.traces import TraceContext
from flowactor.observability.spans import (
    CANCELLED,
    Attributes,
    EndedSpan,
    SpanError,
    SpanPlan,
    stack_text,
)


@contextmanager
def client_span(name: str, attributes: Attributes) -> Iterator[str]:
    """Wrap a client's request in a span, and yield the trace context to send with it."""
    span: trace.Span = trace.INVALID_SPAN
    with _logged_errors():
        span = _tracer().start_span(name, kind=trace.SpanKind.CLIENT, attributes=attributes)
    ids = span.get_span_context()
    context = TraceContext(ids.trace_id, ids.span_id, ids.trace_flags, ids.trace_state.to_header())
    with _ending(span):
        yield str(context) if ids.is_valid else ""


@contextmanager
def body_span(
    plan: SpanPlan, stopped_at: Sized, totals: Callable[[], Attributes]
) -> Iterator[None]:
    """Wrap a step's function in a span. It counts as cancelled if ``stopped_at`` has frames."""
    span: trace.Span = trace.INVALID_SPAN
    with _logged_errors():
        span = _tracer().start_span(plan.name, _context(plan.parent), attributes=plan.attributes)
    with _ending(span), _current(span):
        try:
            yield
        finally:
            with _logged_errors():
                span.set_attributes(totals())
        if len(stopped_at):
            _fail(span, CANCELLED)


def below(plan: SpanPlan | TraceContext) -> AbstractContextManager[object]:
    """Make this span the parent of the spans that are created in the block."""
    return _current(trace.get_current_span(_context(plan)))


def record(ended: EndedSpan) -> None:
    """Create and end a span, with the id that its children have named as their parent."""
    plan = ended.plan
    with _logged_errors():
        tracer: Any = _tracer()
        if _takes_ids(tracer):
            tracer = copy(tracer)
            tracer.id_generator = _FixedIds(_ids(plan))
        attributes = {**plan.attributes, **ended.attributes}
        span = tracer.start_span(
            plan.name, _context(plan.parent), _kind(plan), attributes, start_time=ended.start_ns
        )
        if ended.error is not None:
            _fail(span, ended.error, ended.end_ns)
        span.end(ended.end_ns)


def _tracer() -> trace.Tracer:
    return _tracer_of(trace.get_tracer_provider())


@lru_cache(maxsize=1)
def _tracer_of(provider: trace.TracerProvider) -> trace.Tracer:
    return provider.get_tracer("flowactor", version("flowactor"))


def _takes_ids(tracer: trace.Tracer) -> bool:
    """True for tracers of the SDK. The API alone has no way to choose the id of a span."""
    return hasattr(tracer, "id_generator") and hasattr(tracer, "sampler")


@frozen
class _FixedIds:
    """An ``IdGenerator`` for one span."""

    ids: TraceContext

    def generate_trace_id(self) -> int:
        return self.ids.trace_id

    def generate_span_id(self) -> int:
        return self.ids.span_id

    def is_trace_id_random(self) -> bool:
        return False


def _ids(span: SpanPlan | TraceContext) -> TraceContext:
    """Derive a planned span's ids from its parent's ids and its own key."""
    return span if isinstance(span, TraceContext) else _ids(span.parent).child(span.key)


def _kind(plan: SpanPlan) -> trace.SpanKind:
    if plan.is_message:
        return trace.SpanKind.PRODUCER
    is_run = isinstance(plan.parent, TraceContext)
    return trace.SpanKind.CONSUMER if is_run else trace.SpanKind.INTERNAL


def _context(span: SpanPlan | TraceContext) -> Context:
    """The context for the children of a span that does not exist in this process, or not yet.

    The children inherit the decision whether the trace is sampled. Unless a caller has made that
    decision, the sampler is asked now what it will decide when the span is recorded.
    """
    ids = _ids(span)
    tracer = _tracer()
    if isinstance(span, SpanPlan):
        parent = _context(span.parent)
        if not _takes_ids(tracer):
            return parent  # the span cannot get its planned id, so its children skip it
        flags = _sampled(tracer, parent, ids.trace_id, span.name, _kind(span), span.attributes)
    elif span.flags is not None:  # the caller has decided
        flags = span.flags
    elif span.span_id and _takes_ids(tracer):  # a derived span, in a trace that no caller began
        flags = _sampled(tracer, Context(), ids.trace_id, "run")
    else:
        return Context()  # there is no parent span
    context = trace.SpanContext(
        ids.trace_id,
        ids.span_id,
        is_remote=isinstance(span, TraceContext),
        trace_flags=trace.TraceFlags(flags),
        trace_state=trace.TraceState.from_header([ids.state]),
    )
    return trace.set_span_in_context(trace.NonRecordingSpan(context), Context())


def _sampled(tracer: Any, *span: object) -> int:
    """The flags that the sampler will give a span when it is recorded: 1 if sampled, else 0.
    ``span`` is the parent context, the trace id and the name, and optionally the kind and the
    attributes.
    """
    return int(tracer.sampler.should_sample(*span).decision.is_sampled())


def _current(span: trace.Span) -> AbstractContextManager[object]:
    return trace.use_span(span, record_exception=False, set_status_on_exception=False)


@contextmanager
def _ending(span: trace.Span) -> Iterator[None]:
    """End the span after the block, and mark it as failed if the block raises."""
    try:
        yield
    except BaseException as error:
        with _logged_errors():
            _fail(span, _error_of(error))
        raise
    finally:
        with _logged_errors():
            span.end()


def _error_of(error: BaseException) -> SpanError:
    if not isinstance(error, Exception):
        return CANCELLED
    return SpanError(_name_of(error), _stack_of(error, set()))


def _name_of(error: BaseException) -> str:
    return f"{type(error).__module__}.{type(error).__qualname__}"


def _stack_of(error: BaseException, seen: set[int]) -> str:
    """Format the stacks of an error, its causes and its group's members, without their messages.
    ``seen`` has the ids of the errors that were visited, because causes can form a cycle.
    """
    seen.add(id(error))
    inner = [error.__cause__ if error.__suppress_context__ else error.__context__]
    if isinstance(error, BaseExceptionGroup):
        inner += error.exceptions
    frames = [
        (frame.f_code.co_filename, line, frame.f_code.co_name)
        for frame, line in traceback.walk_tb(error.__traceback__)
    ]
    stacks = (_stack_of(each, seen) for each in inner if each is not None and id(each) not in seen)
    return stack_text(_name_of(error), frames, stacks)


def _fail(span: trace.Span, error: SpanError, at_ns: int | None = None) -> None:
    kind = error.kind.removeprefix("builtins.")
    span.set_status(trace.StatusCode.ERROR, kind)
    span.set_attribute("error.type", kind)
    if error.traceback:
        details = {"exception.type": kind, "exception.stacktrace": error.traceback}
        span.add_event("exception", details, at_ns)


@contextmanager
def _logged_errors() -> Iterator[None]:
    try:
        yield
    except Exception:
        logging.getLogger("flowactor").exception("OpenTelemetry failed on a span")
