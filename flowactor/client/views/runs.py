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
    """The answer to a start.

    Keys:
        id, run_id: the workflow id, and the id of this run.
        version: the version of the workflow.
        created: false if the run already existed.
    """
    return shape(reply, _RENAMED)


def failure(value: Failure | None) -> Json | None:
    """A failure with its traceback, its causes and the members of an exception group.

    Keys:
        type, message, notes: the exception's class with its module, its message, and its notes.
        traceback: the lines of your workflow and step code.
        cause: the failure that caused this one, or null.
        members: the failures of an exception group.
        log: only if a step wrote log lines during the failed attempt.
    """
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
    """The outcome of a run, or the status of an open run.

    Keys:
        id, run_id: the workflow id, and the id of this run.
        status: ``completed``, ``failed``, ``cancelled``, ``terminated`` or ``timed_out``.
        result: what the workflow has returned.
        failure: the error of a failed run, or null.
        reason: why the run was stopped.
    """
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
    """A run as an entry of a list.

    Keys:
        id, run_id: the workflow id, and the id of this run.
        type, version: its workflow.
        status, reason: its status, and why it is parked or how it has ended.
        owner, epoch: the node that executes it, and how many owners it has had.
        position: how many turns of its code are recorded.
        started, closed: when it began and ended.
        error_type: only if it has failed.
        attributes, expires: only if it has search attributes, or a time at which it will be
            deleted.
        queued_in, paused: only if it waits in a queue, or is paused.
        failed_message_count: only for an actor with failed messages.
        replaced_by: only if it did not complete, and another run has taken over its id.
        fork_status: only if it did not complete, and has a fork. It is ``completed`` if a fork, or
            a fork of a fork, has completed, and otherwise the status of the latest fork.
        fork_id, fork_run_id: only if that fork has another workflow id, or was deleted.
    """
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
    """A run with its pending items, or with the failure that ended it. It adds these keys to
    ``run``.

    Keys:
        variables, large_variables: the run's variables, and the sizes in bytes of the variables
            that are too large to show.
        steps: its pending steps.
        timers: its pending timers.
        parent: the workflow id of the run that has started it, or null.
        children: up to 50 descendants, nearest first. Their status can also be ``not_found``
            (perhaps not started yet) or ``unknown`` (unreadable).
        children_total: how many children it has requested.
        messages: its oldest 20 undelivered messages.
        undelivered: the number of all its undelivered messages.
        awaited: the oldest 20 replies that it expects from other runs.
        updates: its oldest 100 unanswered updates.
        promises: its oldest 100 unanswered promises, each with the type of its answer and the line
            that created it.
        streams: each stream, with the offset up to which old values were dropped, and the offset of
            its last value.
        heartbeats: the last heartbeats of up to 20 pending steps.
        inbox: the number of events that it has not processed yet.
        diverged: how the answering node's code disagrees with the history, if it does.
        replay: the progress of a replay in history rows, or null.
        pause_note, delayed_until: why it is paused, and when a delayed run begins.
        forked_from: the origin of a fork, or null.
        failure: the error of a failed run, or null.
    """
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
    """A message of a keyed actor whose handler raised.

    Keys:
        number: identifies the message for ``redeliver`` and ``discard``.
        kind, name, arguments: ``signal``, ``reminder`` or ``child``, and the handler with its
            arguments.
        key: the key of a reminder, or the workflow id of a child.
        failed: when the handler failed.
        failure: its error.
    """
    document = shape(message, without=("payload", "failure"))
    return document | {"arguments": message.arguments, "failure": failure(message.failure)}


def step(view: StepView) -> Json:
    """A pending step.

    Keys:
        step, name: the call in this run, and the name of the step.
        state: ``running``, ``backing off``, ``waiting in a queue``, ``waiting for a worker`` or
            ``cancelling``.
        attempt, due: the number of the attempt, and the time of the next one.
        last_failure: the error of the previous attempt, or null.
        label, worker: set while the step waits for a worker or runs on one.
        queue, queue_key: set while it waits in a queue.
    """
    shown = shape(view, _RENAMED, ("is_recovering",))
    return shown | {"last_failure": failure(view.last_failure)}


def event(view: EventView) -> Json:
    """One event of a history.

    Keys:
        id, run_id: the workflow id, and the id of this run.
        time, event: when it happened, and its kind.
        detail, value: what it concerns, such as the name of a step, and its value or null.
        node: the run's owner at that time, or 0.
        group, index, ordinal: its position in the log. ``index`` is -1 if it predates the run's
            move to this group.
        reason: only for ``attempt_failed``, why the attempt has ended.
        failure: only for a failed attempt that wrote log lines.
    """
    logged = {"failure": failure(view.failure)} if view.failure else {}
    reason = {"reason": view.reason} if view.reason else {}
    return shape(view, _RENAMED, without=("failure", "reason")) | logged | reason
