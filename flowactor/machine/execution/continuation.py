"""Continue-as-new restarts a run's code with new arguments and an empty history, so that a
long-lived run stays quick to replay. It keeps its run id, so handles and messages still reach it.

Every history row but the first is truncated, and row numbers are never reused. The run's position
becomes part of all task paths in the new history, so the keys of steps and messages do not repeat.
The outbox and the children belong to the run id, and are not affected.
"""

from attrs import evolve

from flowactor.levels import FIRST_INPUTS, LONG_LIVES, SCHEDULED_TIMES, STABLE_KEYS
from flowactor.machine.commands import ContinueAsNew
from flowactor.machine.events import (
    CancelRequested,
    RunEvent,
    RunStarted,
    SignalReceived,
    UpdateReceived,
)
from flowactor.machine.history import Arrived, Held, Released
from flowactor.machine.live_state import LiveState
from flowactor.machine.queues.scheduled_times import time_of_run
from flowactor.machine.state import RunState

_Message = SignalReceived | UpdateReceived


def continue_run(live: LiveState, run: RunState, command: ContinueAsNew) -> None:
    """Begin the history again with ``RunStarted``, followed by all that the code has not read."""
    # Read the unread events and the old start before the inbox and the history are cleared.
    unread = _unread(live, run, command.unread)
    old_start = live.history.started(run.run_id) if live.level >= SCHEDULED_TIMES else None
    scheduled = "" if old_start is None else time_of_run(old_start, run.workflow_id)
    if old_start is not None and live.level >= FIRST_INPUTS:
        live.history.keep_first_input(run.run_id, old_start)
    live.records.tally["runs_continued", run.workflow_type] += 1
    live.inbox.clear(run)
    live.drop_waits(run)
    live.promises.drop(run.run_id)
    if live.level >= LONG_LIVES:
        # Delete only one batch of the old rows now. Later log entries delete the rest.
        live.history.cut(run, live.batch_rows)
        live.old_answers.continued(run.run_id)
    else:
        live.history.cut(run, run.history_length)
    if command.version:
        # An owner that lacks the new version parks the run, and a node that has it takes over.
        run.version = command.version
        live.history.change_version(run)
    # Unread signals may have been sent to any earlier version, so keep those versions' names too.
    signals = set(command.signals)
    if old_start is not None and unread:
        signals.update(old_start.earlier_signals)
    started = RunStarted(
        command.arguments,
        live.level,
        run.position,
        scheduled=scheduled,
        earlier_signals=tuple(sorted(signals)),
    )
    if old_start is not None and live.level >= STABLE_KEYS:
        identity = b"" if old_start.origin else old_start.identity  # a fork has its run id
        started = evolve(started, identity=identity, generation=old_start.generation + 1)
    for event in (started, *unread):
        live.enqueue(run, event)
    if queued := live.queued.of(run):  # a fork finds its queue in the history
        live.record(run, Held("", 0, queued.place, queued.timeout_ns))
        live.record(run, Released(by_queue=queued.place.queue))


def _unread(live: LiveState, run: RunState, consumed: int) -> list[RunEvent]:
    """Return the messages and the cancellation that the new history must receive again, in order.

    ``consumed`` is the number of messages that have left the inbox, but that the code has not read.
    Code reads messages in order, so the unread ones are the last that arrived. A cancellation is
    always unread, or it would have ended the run.
    """
    messages_left = consumed + sum(isinstance(event, _Message) for event in run.inbox.values())
    lacks_cancel = run.cancel_requested
    unread = list[RunEvent]()
    for row in live.history.newest_first(run):
        if not messages_left and not lacks_cancel:
            break
        if isinstance(row, Arrived) and isinstance(row.event, CancelRequested):
            lacks_cancel = False
            unread.append(row.event)
        elif isinstance(row, Arrived) and isinstance(row.event, _Message) and messages_left:
            messages_left -= 1
            unread.append(row.event)
    return unread[::-1]
