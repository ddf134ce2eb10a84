"""``fa.context``: strings such as a tenant id, which follow a call through runs and steps.

Clients and steps keep the context in a context variable. Workflow code keeps it in the running
task, or in the scheduler for code that has no task, so nothing can leak in from the node.
``ACTIVE.scheduler`` is None outside workflow code.

A caller's context is stored inside the encoded arguments (``codec.payloads.context_envelope``). It
therefore reaches children, forks, queues and continued runs without a field in any record. Code
that compares or hashes arguments must call ``without_context`` first. A step gets the context of
its task through ``StepCall``; it is not recorded again, since a replay reproduces it.
"""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Final, Protocol

from flowactor.codec.payloads.context_envelope import (
    NO_CONTEXT,
    Context,
    context_of,
    encode_context,
    json_with_context,
    with_context,
)
from flowactor.errors import InvalidInput
from flowactor.levels import CONTEXTS
from flowactor.limits import CONTEXT_BYTES_MAX
from flowactor.workflow.engine.context import ACTIVE

CONTEXT: Final[ContextVar[Context]] = ContextVar("flowactor_context", default=NO_CONTEXT)
"""The context of code outside workflows."""

_NOTHING: Final = nullcontext()


class _Holder(Protocol):
    """A task, or the scheduler for code that has no task."""

    values: Context


@contextmanager
def context(
    values: Mapping[str, str | None] | None = None, /, **more: str | None
) -> Iterator[None]:
    """Add values to the context inside a ``with`` block: ``with fa.context(tenant="acme"):``.

    The context is sent along with every start, signal, update and query in the block. It then
    reaches the run's handlers, children and steps, where ``current_context`` returns it. You can
    use this function in a client, a workflow or a step.

    The context is stored in the run's history, and any caller can set it. Do not put credentials
    into it, and do not treat it as proof of identity.

    Args:
        values: strings by name, for names that are not valid keywords.
        more: strings by name. None removes a name from the context.

    Raises:
        InvalidInput: a value is not a string, or the context would exceed 2 KiB.
    """
    merged = _merged({} if values is None else values, more)
    scheduler = ACTIVE.scheduler
    with (
        in_context(merged) if scheduler is None else _stored_in(scheduler.task or scheduler, merged)
    ):
        yield


def current_context() -> dict[str, str]:
    """Return a copy of the current context, which is empty if no caller has set one.

    A run has the context in which it was started. A handler has the run's context, overlaid with
    its caller's, and an actor's handler has only its caller's. A step has the context of the code
    that called it.
    """
    return dict(sorted(_current().items()))


def _current() -> Context:
    scheduler = ACTIVE.scheduler
    return CONTEXT.get() if scheduler is None else (scheduler.task or scheduler).values


def _merged(values: object, more: Mapping[str, object]) -> Context:
    """Validate the arguments of ``fa.context``, and apply them to a copy of the current context."""
    if not isinstance(values, Mapping):
        raise InvalidInput(
            f"fa.context takes strings by name, not a {type(values).__name__}: write"
            ' fa.context(tenant="acme")'
        )
    merged = dict(_current())
    for name, value in {**values, **more}.items():
        if not isinstance(name, str) or not name:
            raise InvalidInput(f"fa.context: the name {name!r:.80} must be a non-empty string")
        if value is None:
            merged.pop(name, None)
        elif isinstance(value, str):
            merged[str.__str__(name)] = str.__str__(value)  # a StrEnum becomes its value
        else:
            raise InvalidInput(
                f"fa.context: {name:.80} must be a string, but its type is"
                f" {type(value).__name__}. Convert it with str()"
            )
    if (size := len(encode_context(merged))) > CONTEXT_BYTES_MAX:
        raise InvalidInput(
            f"fa.context: the context would have {size} bytes, which is more than the"
            f" {CONTEXT_BYTES_MAX} allowed. Keep ids in it, and pass large values as arguments"
        )
    return merged


@contextmanager
def in_context(values: Context) -> Iterator[None]:
    """Replace the context of code outside workflows."""
    before = CONTEXT.get()
    CONTEXT.set(values)
    try:
        yield
    finally:
        CONTEXT.set(before)  # reset() fails if a framework ends the block in another thread


@contextmanager
def _stored_in(holder: _Holder, values: Context) -> Iterator[None]:
    """Replace the context of workflow code for the duration of the block."""
    before = holder.values
    holder.values = values
    try:
        yield
    finally:
        holder.values = before


def resuming_context(values: Context) -> AbstractContextManager[None]:
    """Replace the context of the running workflow code with one that it had earlier."""
    scheduler = ACTIVE.scheduler
    return _NOTHING if scheduler is None else _stored_in(scheduler.task or scheduler, values)


def receiving(scheduler: _Holder, arguments: bytes) -> AbstractContextManager[None]:
    """Overlay the run's context with the context of these arguments, which have been decoded
    already. Handler tasks that start inside the block keep the result.
    """
    given = context_of(arguments)
    return _stored_in(scheduler, {**scheduler.values, **given}) if given else _NOTHING


def attach_context(arguments: bytes) -> bytes:
    """Add the caller's context to encoded arguments.

    Raises:
        InvalidInput: the result is too large.
    """
    scheduler = ACTIVE.scheduler
    # A run that began before this feature recorded its calls without a context, and must replay so.
    if scheduler is not None and scheduler.level < CONTEXTS:
        return arguments
    return with_context(arguments, _current())


def attach_context_to_json(arguments: str) -> str:
    """Like ``attach_context``, for a client's JSON arguments."""
    return json_with_context(arguments, _current())
