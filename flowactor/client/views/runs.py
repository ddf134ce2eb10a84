"""Converts runs, their steps, histories and results to JSON."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from textwrap import indent
from typing import Final

import attrs

from flowactor.client.views.family import Branch, family
from flowactor.client.views.json_shapes import Json, payload, shape, time
from flowactor.codec.escaping import escaped, escaped_message
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus, Started
from flowactor.protocol.calls import FailedMessage
from flowactor.protocol.requests import Ended, EventView
from flowactor.protocol.run_views import RunView, StepView
from flowactor.workflow import failure_lines, members_of, summary
from flowactor.workflow.engine.errors.tracebacks import frame_lines

_RENAMED: Final[Mapping[str, str]] = {
    "workflow_id": "id",
    "workflow_type": "type",
    "stamp_ns": "time",
    "kind": "event",
    "payload": "value",
    "key": "step",
    "error_type": "type",
}
_DETAIL_FIELDS: Final = frozenset(
    field.name for field in attrs.fields(RunView) if field.default is not attrs.NOTHING
)
"""The optional fields of a run. They appear in JSON only where a function here adds them."""


def started(reply: Started) -> Json:
    """The answer to a start."""
    return shape(reply, _RENAMED)


def failure(value: Failure | None) -> Json | None:
    """A failure with its traceback, its causes and the members of an exception group."""
    if value is None:
        return None
    document = shape(
        value,
        _RENAMED,
        without=(
            "details",
            "retryable",
            "was_handled",
            "was_cut_off",
            "retry_after_ns",
            "retry_at_ns",
            "log",
            "reason",
        ),
    )
    if value.log:
        document["log"] = [
            {"time": time(x.stamp_ns), "level": x.level, "text": x.text} for x in value.log
        ]
    return document | {
        "cause": failure(value.cause),
        "traceback": "\n".join(frame_lines(value.traceback)),
        "members": [failure(member) for member in members_of(value)],
    }


def ended(workflow_id: str, view: Ended) -> Json:
    """The outcome of a run, or the status of an open run."""
    fields = shape(view, without=("withheld",))
    return {"id": workflow_id} | fields | {"failure": failure(view.failure)}


def ended_text(workflow_id: str, view: Ended) -> str:
    """The reason why a run did not complete, as text."""
    reason = f": {escaped_message(view.reason)}" if view.reason else ""
    line = f"{escaped(workflow_id)} {view.status.value}{reason}"
    below = () if view.failure is None else failure_lines(view.failure)
    return "\n".join([line, *(indent(text, "  ") for text in below)])


def failure_line(value: Failure) -> str:
    """A failure as Python prints exceptions, in one line."""
    return summary(value)


def run(view: RunView) -> Json:
    """A run as an entry of a list."""
    document = shape(view, _RENAMED, without=_DETAIL_FIELDS)
    if view.failed_messages:
        document["failed_message_count"] = view.failed_messages
    if view.repair.queued_in:
        document["queued_in"] = view.repair.queued_in
    if view.error_type:
        document["error_type"] = view.error_type
    if view.paused:
        document["paused"] = True
    if view.repair.replaced_by:
        document["replaced_by"] = view.repair.replaced_by
    if view.fork_status:
        document["fork_status"] = view.fork_status
    if view.fork_id:
        document |= {"fork_id": view.fork_id, "fork_run_id": view.fork_run_id}
    # The filing holds the run's search attributes and its retention.
    if view.filing is None:
        return document
    attributes = {
        name: value.isoformat() if isinstance(value, datetime) else value
        for name, value in view.attributes.items()
    }
    return document | {"attributes": attributes, "expires": time(view.expires_ns)}


def failing_run(view: RunView) -> Json:
    """A run as an entry of a list, together with its failing steps."""
    return run(view) | {"steps": [step(failing) for failing in view.steps]}


def run_in_full(
    view: RunView, ended_with: Failure | None = None, tree: Sequence[Branch] = ()
) -> Json:
    """A run with its pending items, or with the failure that ended it."""
    return run(view) | {
        "variables": {name: payload(value) for name, value in view.variables},
        "large_variables": dict(view.large),
        "steps": [step(pending) for pending in view.steps],
        "timers": [{"timer": name, "due": time(due_ns)} for name, due_ns in view.timers],
        **family(view, tree),
        **shape(view.calls),
        "inbox": view.inbox,
        "diverged": view.diverged,
        "replay": {"done": view.replayed, "total": view.replay_total}
        if view.replay_total
        else None,
        **shape(view.repair, {"note": "pause_note"}),
        "failure": failure(ended_with),
    }


def sequel(view: RunView) -> str:
    """One word for what has become of a run that was forked or replaced."""
    if not view.fork_status:
        return "replaced" if view.repair.replaced_by else ""
    return "repaired" if view.fork_status == RunStatus.COMPLETED.value else "retried"


def failed_count(view: RunView) -> str:
    """The number of an actor's failed messages in words."""
    plural = "" if view.failed_messages == 1 else "s"
    return f"{view.failed_messages:,} failed message{plural}"


def failed_message(message: FailedMessage) -> Json:
    """A message of a keyed actor whose handler raised."""
    document = shape(message, without=("payload", "failure"))
    return document | {"arguments": message.arguments, "failure": failure(message.failure)}


def step(view: StepView) -> Json:
    """A pending step."""
    shown = shape(view, _RENAMED, ("is_recovering",))
    return shown | {"last_failure": failure(view.last_failure)}


def event(view: EventView) -> Json:
    """One event of a history."""
    logged = {"failure": failure(view.failure)} if view.failure else {}
    reason = {"reason": view.reason} if view.reason else {}
    return shape(view, _RENAMED, without=("failure", "reason")) | logged | reason
