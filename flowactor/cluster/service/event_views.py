"""Converts the stored rows of a history to the events that clients see.

An event's position in its group is the index of its log entry and its *ordinal*, which counts the
events of that entry. Clients continue reading from such positions, so an item that is not shown
must still take up its ordinal.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, NamedTuple

from flowactor.cluster.service.revealing import Reveal
from flowactor.codec import records
from flowactor.codec.sealing import HEAD, plain_size
from flowactor.identity import (
    GroupId,
    NodeId,
    RunId,
    StepKey,
    describe_key,
    describe_version,
)
from flowactor.machine import commands, events, history
from flowactor.machine.actors.rows import LAYOUT, subject_of
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.commands import Send
from flowactor.machine.events import MessageAnswered, ReplyReceived
from flowactor.machine.failures import Failure
from flowactor.machine.messages.kinds import StartChild, describe_message, payload_of
from flowactor.machine.operations import Advance, InboxRef
from flowactor.machine.replies import Rejected, RunStatus
from flowactor.machine.retention.attributes import describe_attributes
from flowactor.machine.start_policy import QueuePlace
from flowactor.protocol.event_kinds import EventKind
from flowactor.protocol.requests import EventView
from flowactor.workflow import message_of, summary
from flowactor.workflow.steps.checkpoint_positions import START_PREFIX

_ALL: Final = slice(None)


class HistoryRow(NamedTuple):
    """A history row: its number in the history, its position in the log, and its encoded record.
    ``data`` is empty if the row is being deleted, and the values that it shares are already gone.
    """

    number: int
    run_id: str
    workflow_id: str
    log_index: int
    ordinal: int
    stamp_ns: int
    node: int
    data: bytes


def event_bytes(event: EventView) -> int:
    """Return the approximate size of an event in a message."""
    failure = len(records.encode(event.failure)) if event.failure else 0
    return plain_size(event.payload) + len(event.detail) + len(event.workflow_id) + failure


def event_views(
    row: HistoryRow,
    group: GroupId,
    reveal: Reveal,
    part: slice = _ALL,
    decode: Callable[[bytes], history.HistoryRecord] = records.decode,
) -> Iterator[EventView]:
    """Yield the events in one history row of a group. Their payloads are in the stored form.

    Their ordinals start at the row's ordinal. An activation is followed by the events it consumed
    and then by its commands (``machine.history.HistoryJournal``). It can have thousands of them, so
    only the events in ``part`` are converted.
    """
    if not row.data:
        return
    record = decode(row.data)
    # ``HEAD`` begins each sealed value. Errors must be opened before they are turned into text.
    if HEAD in row.data:
        record = reveal.failures_in(record)
    entry_at: Callable[[int], _Entry]
    if isinstance(record, Advance):
        count = 1 + len(record.consumed) + len(record.commands)
        entry_at = partial(_in_activation, record)
    else:
        entries = [*_entries(record)]
        count = len(entries)
        entry_at = entries.__getitem__
    # An event carries the whole failure only if it has log lines, which the detail cannot show.
    failed = record if isinstance(record, history.AttemptFailed) else None
    for offset in range(count)[part]:
        kind, detail, payload = entry_at(offset)
        if kind:
            yield EventView(
                group,
                row.log_index,
                row.ordinal + offset,
                row.stamp_ns,
                row.workflow_id,
                RunId(row.run_id),
                kind.value,
                detail,
                NodeId(row.node),
                payload,
                failed.failure if failed and failed.failure.log else None,
                failed.reason.label if failed else "",
            )


_Entry = tuple[EventKind | None, str, bytes]
"""The kind, the detail and the payload of an event."""

_NO_EVENT: _Entry = (None, "", b"")
"""Takes up an ordinal but is not shown, because another event has the same information."""


def _entries(record: history.HistoryRecord) -> Iterator[_Entry]:
    """Yield the entries of a row other than an activation."""
    match record:
        case history.Opened():
            yield (
                EventKind.STARTED,
                f"{record.workflow_type} {describe_version(record.version)}",
                b"",
            )
        case history.Arrived():
            yield _arrival(record.event)
        case history.AttemptFailed():
            attempt = f"{describe_key(record.step)} attempt {record.attempt}"
            why = "" if record.reason is Reason.RAISED else f"({record.reason.label}) "
            yield EventKind.ATTEMPT_FAILED, f"{attempt}: {why}{_failure(record.failure)}", b""
        case history.AttemptStarted():
            yield (
                EventKind.ATTEMPT_STARTED,
                f"{describe_key(record.step)} attempt {record.attempt}",
                b"",
            )
        case history.Checkpoint() if record.key.startswith(START_PREFIX):
            pass  # it only guards an idempotency key
        case history.Checkpoint():
            yield EventKind.CHECKPOINT, f"{describe_key(record.step)}: {record.key}", record.value
        case history.OwnerAssigned():
            yield EventKind.OWNER_CHANGED, f"node {record.owner}, epoch {record.epoch}", b""
        case history.Parked():
            yield EventKind.PARKED, record.reason, b""
        case history.Resumed():
            yield EventKind.RESUMED, "", b""
        case history.Held(place=QueuePlace(queue, key, priority)):
            key_text = f", key {key}" if key else ""
            priority_text = f", priority {priority}" if priority else ""
            yield EventKind.QUEUED, queue + key_text + priority_text, b""
        case history.Released() if record.by_queue:
            yield EventKind.ADMITTED, record.by_queue, b""
        case history.Held():
            yield EventKind.DELAYED if record.until_ns else EventKind.PAUSED, record.note, b""
        case history.Released():
            yield EventKind.DELAY_ENDED if record.of_delay else EventKind.UNPAUSED, "", b""
        case history.Closed():
            yield from ((EventKind.SIGNAL_UNREAD, name, b"") for name in record.unread)
            ended_by_code = (RunStatus.COMPLETED, RunStatus.FAILED, RunStatus.CANCELLED)
            if record.status in ended_by_code and not record.never_began:
                yield _NO_EVENT  # a command of the last activation already shows the ending
            else:
                yield EventKind(record.status.value), record.reason, b""


def _arrival(event: events.RunEvent) -> _Entry:
    match event:
        case events.RunStarted():
            # ``position`` is 0 only for the run's first input.
            return EventKind.INPUT, "continued as new" if event.position else "", event.arguments
        case events.Forked():
            return EventKind.FORKED, f"from {event.origin_id}, run {event.origin_run_id}", b""
        case events.CallDecided():
            choice = "reuse" if event.reuses else "rerun"
            remaining = " and the remaining calls of its step" if event.is_for_remaining else ""
            if event.subject is not events.Subject.RESULT:
                choice = "reuse the key for" if event.reuses else "rerun with a new key:"
            return EventKind.CALL_DECIDED, f"{choice} {event.call}{remaining}", b""
        case events.SignalReceived():
            return EventKind.SIGNAL_RECEIVED, event.name, event.arguments
        case events.UpdateReceived():
            return EventKind.UPDATE_RECEIVED, f"{event.name} ({event.id})", event.arguments
        case events.PromiseSettled(key, value, failure):
            if failure is not None:
                return EventKind.PROMISE_REJECTED, f"{key:.8}: {_failure(failure)}", b""
            return EventKind.PROMISE_RESOLVED, f"{key:.8}", value
        case events.CancelRequested():
            return EventKind.CANCEL_REQUESTED, event.reason, b""
        case events.MessageAnswered() | events.ReplyReceived():
            return _message(event)
        case events.Reminder():
            return EventKind.REMINDED, f"{event.name} {event.key}".rstrip(), event.arguments
        case events.TimerFired():
            return EventKind.TIMER_FIRED, describe_key(event.timer), b""
        case events.StepEnded():
            text = f"{describe_key(event.step)} after {event.attempts}: {_failure(event.failure)}"
            return EventKind.STEP_FAILED, text, b""
        case events.StepCompleted():
            return EventKind.STEP_COMPLETED, describe_key(event.step), event.result


def _in_activation(advance: Advance, offset: int) -> _Entry:
    """Return one entry of an activation. Offset 0 is the activation itself, which is not shown. The
    consumed events follow it, and then the commands.
    """
    if offset == 0:
        return _NO_EVENT
    first_command = 1 + len(advance.consumed)
    if offset >= first_command:
        return _command(advance.commands[offset - first_command])
    event = advance.consumed[offset - 1]
    if isinstance(event, InboxRef):
        return _NO_EVENT  # it was already shown when it arrived in the inbox
    return _arrival(event)


def _command(command: commands.Command) -> _Entry:
    match command:
        case commands.ScheduleStep():
            return EventKind.STEP_SCHEDULED, describe_key(command.step), command.arguments
        case commands.Send():
            return _message(command)
        case commands.MarkPatch():
            return EventKind.PATCHED, command.name, b""
        case commands.MarkReading():
            return _NO_EVENT
        case commands.MarkUndo():
            return _compensation(command)
        case commands.CancelStep():
            return EventKind.STEP_CANCELLED, describe_key(command.step), b""
        case commands.ArmTimer():
            return EventKind.TIMER_ARMED, describe_key(command.timer), b""
        case commands.CancelTimer():
            return EventKind.TIMER_CANCELLED, describe_key(command.timer), b""
        case commands.SetAttributes():
            return EventKind.ATTRIBUTES_SET, describe_attributes(command.changes), b""
        case commands.SetVariable():
            return EventKind.VARIABLE_SET, command.name, command.value
        case commands.AnswerUpdate():
            return _answer(command)
        case commands.SendValue():
            return EventKind.VALUE_SENT, command.stream, command.value
        case commands.CreatePromise():
            return EventKind.PROMISE_CREATED, f"{command.key:.8} of {command.expects}", b""
        case commands.BeginMessage() | commands.EndMessage():
            return _actor_message(command)
        case commands.ContinueAsNew():
            return _NO_EVENT  # the row is deleted at once
        case commands.CompleteRun():
            return EventKind.COMPLETED, "", command.result
        case commands.FailRun():
            return EventKind.FAILED, _failure(command.failure), b""
        case commands.RunEndedCancelled():
            return EventKind.CANCELLED, command.reason, b""


def _message(item: Send | MessageAnswered | ReplyReceived) -> _Entry:
    """Describe an exchange with another run. The detail begins with the id of that run."""
    match item:
        case Send(message=StartChild() as start):
            return (
                EventKind.CHILD_REQUESTED,
                f"{item.target}: {start.workflow_type}",
                start.arguments,
            )
        case Send(message=message):
            return (
                EventKind.MESSAGE_SENT,
                f"{item.target}: {describe_message(message)}",
                payload_of(message),
            )
        case MessageAnswered(answer=Rejected(code, text)):
            kind = EventKind.CHILD_REFUSED if _is_start(item.key) else EventKind.MESSAGE_REFUSED
            return kind, f"{item.target}: {code}: {text}", b""
        case MessageAnswered():
            return (
                EventKind.CHILD_STARTED if _is_start(item.key) else EventKind.MESSAGE_DELIVERED,
                item.target,
                b"",
            )
        case ReplyReceived(outcome=outcome):
            why = summary(outcome.failure) if outcome.failure else outcome.reason
            detail = ": ".join(filter(None, (item.workflow_id, outcome.status.value, why)))
            return (
                EventKind.CHILD_ENDED if _is_start(item.key) else EventKind.REPLY_RECEIVED,
                detail,
                outcome.result,
            )


def _compensation(mark: commands.MarkUndo) -> _Entry:
    """Name the saga's task, and count its branches that are older than the saga's block."""
    parts = [f"in branch {'.'.join(map(str, mark.scope))}"] if mark.scope else []
    if mark.spawned:
        noun = "branches" if mark.spawned > 1 else "branch"
        parts.append(f"beside {mark.spawned} earlier {noun}")
    kind = EventKind.COMPENSATION_ENDED if mark.is_finished else EventKind.COMPENSATION_STARTED
    return kind, ", ".join(parts), b""


def _is_start(key: StepKey) -> bool:
    """True if the message with this key starts a child."""
    _, name, _ = key
    return name.startswith("start ")


def _answer(answer: commands.AnswerUpdate) -> _Entry:
    update = f"{answer.name} ({answer.id})"
    if answer.failure is None:
        return EventKind.UPDATE_COMPLETED, update, answer.result
    kind = EventKind.UPDATE_REFUSED if answer.refused else EventKind.UPDATE_FAILED
    return kind, f"{update}: {_failure(answer.failure)}", b""


def _actor_message(command: commands.BeginMessage | commands.EndMessage) -> _Entry:
    if isinstance(command, commands.BeginMessage):
        return EventKind.HANDLER_WAITS, events.handler_name(command.event), b""
    if command.failure is not None:
        return EventKind.HANDLER_FAILED, f"{command.name}: {_failure(command.failure)}", b""
    keys = (*command.cleared, *(key for key, _ in command.writes if key != LAYOUT))
    changed = ", ".join(sorted({*map(subject_of, keys)})) or "nothing"
    return EventKind.HANDLER_ENDED, f"{command.name} changed {changed}", b""


def _failure(failure: Failure) -> str:
    return f"{failure.error_type.rpartition('.')[2]}: {message_of(failure)}"
