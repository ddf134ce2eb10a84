"""Formats a node's views of runs, steps and events as the lines and tables that commands print."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from textwrap import indent
from typing import Final

from flowactor.cli.output import Output
from flowactor.client.queue_lines import Line
from flowactor.client.views.family import Branch, tree_rows
from flowactor.client.views.json_shapes import payload, time
from flowactor.client.views.runs import failed_count, failure_line, sequel
from flowactor.client.views.values import brief
from flowactor.identity import ACTOR_VERSION, describe_version
from flowactor.limits import NANOSECONDS
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import describe_attributes
from flowactor.protocol.calls import CallsView, FailedMessage
from flowactor.protocol.requests import EventView
from flowactor.protocol.run_views import RunView, StepView
from flowactor.workflow import failure_lines

RUN_COLUMNS: Final = ("id", "type", "status", "owner", "started", "closed")
FAILING_COLUMNS: Final = ("id", "type", "step", "attempt", "next try", "last failure")
EVENT_COLUMNS: Final = ("time", "node", "event", "detail")
PAYLOAD_CHARACTERS_MAX: Final = 60
"""Maximum length of a value in a line. JSON output is never truncated."""


def clock(stamp_ns: int) -> str:
    """Date and time in UTC, to the millisecond."""
    if not stamp_ns:
        return "-"
    return f"{datetime.fromtimestamp(stamp_ns / NANOSECONDS, UTC):%Y-%m-%d %H:%M:%S.%f}"[:-3]


def day_and_time(stamp_ns: int) -> str:
    """Date and time in UTC, to the second."""
    if not stamp_ns:
        return "-"
    return f"{datetime.fromtimestamp(stamp_ns // NANOSECONDS, UTC):%Y-%m-%d %H:%M:%S}"


def run_row(view: RunView) -> Sequence[object]:
    notes = (
        "queued" if view.repair.queued_in else "",
        "paused" if view.paused else "",
        sequel(view),
    )
    return (
        view.workflow_id,
        _type_of(view),
        ", ".join(filter(None, (view.status.value, *notes))),
        owner(view),
        day_and_time(view.started_ns),
        day_and_time(view.closed_ns),
    )


def failing_rows(view: RunView) -> Iterator[Sequence[object]]:
    """A row for each step of a run that fails, and one for the failed messages of an actor."""
    if view.failed_messages:
        yield view.workflow_id, view.workflow_type, "-", "-", "-", failed_count(view)
    for step in view.steps:
        why = "-" if step.last_failure is None else one_line(failure_line(step.last_failure))
        yield (
            view.workflow_id,
            view.task or view.workflow_type,
            step.key,
            step.attempt,
            day_and_time(step.due_ns),
            why,
        )


def _type_of(view: RunView) -> str:
    return view.task or f"{view.workflow_type} {describe_version(view.version)}"


def owner(view: RunView) -> str:
    return f"node {view.owner}" if view.owner and view.status is RunStatus.RUNNING else "-"


def shortened(data: bytes) -> str:
    text = brief(payload(data))
    return text if len(text) <= PAYLOAD_CHARACTERS_MAX else text[: PAYLOAD_CHARACTERS_MAX - 1] + "…"


def one_line(text: str) -> str:
    """Join the lines of a string, such as the reason why a run was parked."""
    return " ".join(text.split())


def event_row(view: EventView) -> Sequence[object]:
    words = [one_line(view.detail), f"= {shortened(view.payload)}" if view.payload else ""]
    return clock(view.stamp_ns), view.node or "-", view.kind, " ".join(filter(None, words))


def event_line(view: EventView) -> str:
    when, node, kind, detail = event_row(view)
    return f"{when}  node {node}  {view.workflow_id}  {kind}  {detail}".rstrip()


def print_run(output: Output, view: RunView, failure: Failure | None = None) -> None:
    """Print everything about a run except its history. ``failure`` is how it ended."""
    output.text(f"{view.workflow_id}  {_type_of(view)}  run {view.run_id}")
    output.text(f"status    {view.status.value}")
    if failure is not None:
        for line in failure_lines(failure):
            output.block(indent(line, " " * 10))
    elif view.reason:
        output.message(f"reason    {view.reason}")
    output.text(f"owner     {owner(view)}, epoch {view.epoch}, position {view.position}")
    closed = f", closed {time(view.closed_ns)}" if view.closed_ns else ""
    output.text(f"started   {time(view.started_ns)}{closed}")
    if view.expires_ns:
        output.text(f"expires   {time(view.expires_ns)}")
    if view.filing and view.filing.attributes:
        output.text(f"found by  {describe_attributes(view.filing.attributes)}")
    if view.paused:
        output.text(f"paused    {view.repair.note or 'until it is resumed'}")
    if view.repair.delayed_until_ns:
        output.text(f"begins    {time(view.repair.delayed_until_ns)}")
    if origin := view.repair.forked_from:
        output.text(f"fork of   {origin.workflow_id}, run {origin.run_id}")
    if view.repair.replaced_by:
        output.text(f"replaced  by run {view.repair.replaced_by}")
    if view.fork_id:
        output.text(f"{sequel(view):<9} by {view.fork_id}, run {view.fork_run_id}")
    if view.family.parent:
        output.text(f"parent    {view.family.parent}")
    if view.replay_total:
        output.text(f"replay    {view.replayed:,} of {view.replay_total:,} history rows")
    if view.inbox:
        output.text(f"inbox     {view.inbox} waiting")
    if view.diverged and view.diverged != view.reason:
        output.message(f"diverged on the answering node: {view.diverged}")
    if view.variables or view.large:
        rows = [(name, shortened(value)) for name, value in view.variables]
        rows += [(name, f"({size} bytes)") for name, size in view.large]
        output.table(
            "state" if view.version == ACTOR_VERSION else "variables", ("name", "value"), rows
        )
    if view.steps:
        columns = ("step", "attempt", "state", "due", "last failure")
        output.table("pending steps", columns, map(step_row, view.steps))
    for step in view.steps:
        if step.last_failure is not None and step.last_failure.traceback:
            output.text(f"last failure of {step.key}")
            for line in failure_lines(step.last_failure):
                output.block(indent(line, "  "))
    if view.timers:
        rows = [(name, day_and_time(due_ns)) for name, due_ns in view.timers]
        output.table("timers", ("timer", "due"), rows)
    print_calls(output, view.calls)


def print_logged_attempt(output: Output, history: Sequence[EventView]) -> None:
    """Print the last failed attempt that has log lines. The failure of a run does not have them."""
    # An event has a ``failure`` only if that has log lines, so ``log[0]`` exists.
    failures = [event.failure for event in history if event.failure]
    if failures:
        failure = failures[-1]
        output.text(f"failed attempt {failure.log[0].attempt} of {failure.log[0].step}")
        for line in failure_lines(failure):
            output.block(indent(line, "  "))


def print_lines(output: Output, view: RunView, lines: Mapping[str, Line]) -> None:
    """Print why the run or its steps wait in queues, and how to list the runs that have the slots.

    ``lines`` maps a step's key, or "" for the run itself, to the waiting line that it is in. Steps
    with the same queue and queue key share a line, which is printed once.
    """
    if view.paused or view.repair.delayed_until_ns:
        return
    queues = {"": view.repair.queued_in} | {step.key: step.queue for step in view.steps}
    distinct_lines = {(queues[step], line.view.key): line for step, line in lines.items()}
    for (queue, key), line in distinct_lines.items():
        why = "; ".join(line.limits.values()) or "no limit is reached"
        with_key = f" with the key {key}" if key else ""
        output.text(f"queued    in {queue}{with_key}: {why}")
        if terms := line.holders(queue):
            output.text(f"          its slots: flowactor list {shlex.quote(terms)}")


def print_failed_messages(output: Output, view: RunView, messages: Sequence[FailedMessage]) -> None:
    """Print failed messages of an actor, the traceback of the first one, and what to do."""
    rows = [
        (
            each.number,
            f"{each.kind} {each.name} {each.key}".rstrip(),
            shortened(each.payload) if each.payload else "-",
            day_and_time(each.failed_ns),
            one_line(failure_line(each.failure)),
        )
        for each in messages
    ]
    output.table("failed messages", ("number", "message", "arguments", "failed", "error"), rows)
    output.text(f"failure of message {messages[0].number}")
    for line in failure_lines(messages[0].failure):
        output.block(indent(line, "  "))
    if len(messages) < view.failed_messages:
        output.text(
            f"{len(messages)} of {failed_count(view)}; later ones with --failed-after"
            f" {messages[-1].number}"
        )
    output.text(
        "Fix the cause and run `flowactor redeliver`, or delete them with `flowactor discard`."
    )


def print_calls(output: Output, calls: CallsView) -> None:
    if calls.heartbeats:
        beats = [
            (b.step, shortened(b.details), day_and_time(b.reported_ns)) for b in calls.heartbeats
        ]
        output.table("heartbeats", ("step", "details", "reported"), beats)
    if calls.updates:
        updates = [(each.name, each.id, day_and_time(each.accepted_ns)) for each in calls.updates]
        output.table("pending updates", ("update", "id", "accepted"), updates)
    for each in calls.promises:  # a table would break the token into lines
        output.text(
            f"promise   {each.token}  of {each.expects}, since {day_and_time(each.created_ns)}"
        )
    if calls.streams:
        streams = [(each.name, each.last, each.dropped) for each in calls.streams]
        output.table("streams", ("stream", "values", "dropped"), streams)


def step_row(view: StepView) -> Sequence[object]:
    last = view.last_failure
    why = "-" if last is None else failure_line(last)
    state = view.state
    if view.queue:
        state = f"waiting in the queue {view.queue}" + (view.queue_key and f" as {view.queue_key}")
    if view.label:
        state += f" on {view.worker}" if view.worker else f" with the label {view.label}"
    return view.key, view.attempt, state, day_and_time(view.due_ns), why


# -- children and messages -------------------------------------------------------------------------


def print_family(output: Output, run: RunView, tree: Sequence[Branch]) -> None:
    """Print the run's children, the runs that it waits for, and its undelivered messages."""
    family = run.family
    if tree:
        rows = [_row(lines, branch) for lines, branch in tree_rows(run, tree)]
        output.table("children", ("id", "type", "status", "on parent close"), rows)
    if family.awaited:
        rows = [(each.target, each.message, day_and_time(each.since_ns)) for each in family.awaited]
        output.table("waits for other runs", ("run", "for", "since"), rows)
    if family.messages:
        rows = [
            (each.target, each.message, day_and_time(each.since_ns)) for each in family.messages
        ]
        title = f"undelivered messages: {family.undelivered}, oldest first"
        output.table(title, ("to", "message", "since"), rows)


def _row(lines: str, branch: Branch | None) -> Sequence[object]:
    """A row of the table of children. ``lines`` is the drawing of the tree to the left of the
    id.
    """
    # This row only says how many children are not shown.
    if branch is None:
        return lines, "", "", ""
    kind = "?" if branch.run is None else branch.run.workflow_type
    return lines + branch.child.workflow_id, kind, branch.status, branch.child.on_parent_close
