"""Lets a long step report that it is alive, and how far it has got."""

from typing import TypeVar

from flowactor.codec.changes.envelope import without_description
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.limits import HEARTBEAT_BYTES_MAX
from flowactor.workflow.engine.context import inside
from flowactor.workflow.guards.awaits import refuse_await
from flowactor.workflow.steps.calls import Reporter, current_step, outside_a_step, step_info
from flowactor.workflow.steps.checkpoint_positions import without_note

T = TypeVar("T")
_WHERE = "details of the heartbeat"


def heartbeat(details: object = None) -> None:
    """Report that the current step attempt is still alive.

    The next attempt can read ``details`` with ``last_heartbeat``. Passing None keeps the previous
    details. This function does not block, so you can call it as often as you like.

    To send heartbeats from a thread that the step starts, take ``contextvars.copy_context()`` in
    the step and call ``context.copy().run(fa.heartbeat)`` in the thread.

    The first 20 values in a row are recorded immediately. After that, only the newest value is
    recorded, about twice a second and when the attempt fails. A value is never recorded before the
    stream values that preceded it, so a step that resumes leaves no gap in its stream.

    Raises:
        Cancelled: in a plain step, if the attempt was cancelled or has timed out.
        InvalidInput: the details cannot be stored.
        WorkflowMisuse: the caller is not the body of a step.
    """
    reporter = reporter_for("fa.heartbeat works only")
    data = b"" if details is None else payloads.encode_exact(details, None, _WHERE)
    if len(data) > HEARTBEAT_BYTES_MAX:
        # The description of the value's classes is optional, so try without it.
        data = without_description(data)
    if len(data) > HEARTBEAT_BYTES_MAX:
        raise InvalidInput(
            f"{_WHERE}: {len(data)} bytes, but at most {HEARTBEAT_BYTES_MAX} are allowed"
        )
    if data and (checkpoints := step_info().checkpoints):
        data = checkpoints.with_position(data, reporter.last_details)
    reporter.heartbeat(data)
    refuse_await("fa.heartbeat")


def last_heartbeat(type: type[T]) -> T | None:  # noqa: A002 - the name in the public API
    """Return the last heartbeat details recorded by an earlier attempt of this step, or None.

    After this call, the step may skip the calls of ``fa.compute`` that came before that heartbeat.

    Raises:
        InvalidInput: the details do not have the requested type.
        WorkflowMisuse: the caller is not the body of a step.
    """
    data = reporter_for("fa.last_heartbeat works only").last_details
    if checkpoints := step_info().checkpoints:
        checkpoints.resume(data)
    data = without_note(data)
    details: T | None = payloads.decode_payload(data, type, _WHERE) if data else None
    return details


def reporter_for(rule: str) -> Reporter:
    """The reporter of the calling step body. ``rule`` begins the error for other callers."""
    info = current_step()
    if info is None or info.reporter is None or inside():
        raise outside_a_step(rule)
    return info.reporter
