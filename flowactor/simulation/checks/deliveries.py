"""Checks that every acknowledged signal reaches the code of its run (I43).

A signal or cancellation request is *accepted* once a client has its acknowledgement. It has
*arrived* when the run's history lists it. It is *consumed* when an ``Advance`` names it, and
*handled* when the run's code receives it. The last ``Advance`` of a run may consume signals that
the code never receives, because it returned first. When the cluster is idle, every accepted signal

- was handled, if the run is open or was ended by its own code;
- has arrived, and was handled or is listed as unread in the last record of the history, if the run
  was terminated or timed out.

If the run ended while its group was below the level ``SIGNALS_BEFORE_THE_END``, the signal only has
to arrive. A cancellation request never delays the end of a run whose code is done, so it may remain
unhandled.

Accepted signals are known from the clients, everything else from the history of the run.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from attrs import frozen

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec import records
from flowactor.identity import ACTOR_VERSION, RunId
from flowactor.levels import SIGNALS_BEFORE_THE_END
from flowactor.machine import RunSummary
from flowactor.machine.events import CancelRequested, RunEvent, SignalReceived
from flowactor.machine.history import Arrived, Closed, HistoryRecord
from flowactor.machine.operations import Advance, InboxRef
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.history import kept_rows
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Cancel, Signal
from flowactor.simulation.sealing import ClusterKeys
from flowactor.workflow import App, RunInfo, Signature, WorkflowDefinition, activations, replay

Accepted = Signal | Cancel

_BY_ITS_CODE: Final = (RunStatus.COMPLETED, RunStatus.FAILED, RunStatus.CANCELLED)


_Name = tuple[str, bytes]
"""Name and arguments of a signal; both empty for a cancellation request."""
_CANCEL: Final[_Name] = ("", b"")


@frozen
class _Inbox:
    """Signals in the history of a run, by how far they got."""

    arrived: Counter[_Name]
    consumed: Counter[_Name]
    handled: Counter[_Name]


def check_deliveries(
    app: App,
    accepted: Iterable[Accepted],
    group: ExecutionGroup,
    level_of: Callable[[RunId], int],
    keys: ClusterKeys,
) -> None:
    """Check all runs that this group serves.

    Args:
        app: the workflows.
        accepted: acknowledged signals and cancellation requests.
        group: a replica that has applied everything.
        level_of: returns the level of a run's group at the time when the run ended.
        keys: open the stored values.

    Raises:
        CheckFailed: I43; names the signal, the run and how the run ended.
    """
    by_workflow: dict[str, list[Accepted]] = {}
    for act in accepted:
        by_workflow.setdefault(act.id, []).append(act)
    # Pass the applied changes to the store, from which the histories are read below.
    group.hand_over_rows()
    for workflow_id, acts in by_workflow.items():
        # Skip a workflow id that another group serves.
        if group.machine.elsewhere(workflow_id) is not None:
            continue
        run = group.machine.find(workflow_id, "")
        if run is None:
            raise CheckFailed(
                "I43", f"{_describe(acts[0])} was acknowledged, but there is no such run"
            )
        definition = app.find(run.workflow_type, run.version)
        if definition is not None and run.version != ACTOR_VERSION:  # for actors see I72
            rows = kept_rows(group.state, run.run_id)
            history = [keys.opened(records.decode(row[-1])) for row in rows]
            _, last_number, *_ = rows[-1]
            is_complete = last_number == len(rows)  # otherwise it has continued as new
            if is_complete:
                check_run(definition, run, acts, history, level_of(run.run_id))


def check_run(
    definition: WorkflowDefinition,
    run: RunSummary,
    accepted: Sequence[Accepted],
    history: Sequence[HistoryRecord],
    level: int,
) -> None:
    """Check one run.

    Args:
        definition: its workflow.
        run: its current state.
        accepted: acknowledged signals and cancellation requests for this run.
        history: its complete history.
        level: level of its group when it ended.

    Raises:
        CheckFailed: I43.
    """
    if run.status is RunStatus.CANCELLED and not any(activations(history)):
        return  # it was cancelled before its start, so it never had code that could read anything
    strict = level >= SIGNALS_BEFORE_THE_END
    # True if the run's own code has ended it, and had to receive all signals before it could.
    ends_read = strict and run.status in _BY_ITS_CODE
    inbox = _read(definition, history, _unread_count(definition, run, history) if ends_read else 0)
    if strict and not run.status.is_open:
        _check_unread(run, history, inbox)
    names = {_name_of(definition, act): act for act in accepted}
    wanted = Counter(_name_of(definition, act) for act in accepted)
    wanted[_CANCEL] = min(wanted[_CANCEL], 1)  # repeated cancellation requests count as one
    for name, times in wanted.items():
        must_be_handled = run.status.is_open or (ends_read and name != _CANCEL)
        if inbox.arrived[name] < times:
            problem = "its history does not contain it"
        elif must_be_handled and inbox.consumed[name] < times:
            problem = "it never consumed it"
        elif must_be_handled and inbox.handled[name] < times:
            problem = "its code had ended before it received it"
        else:
            continue
        state = "open" if run.status.is_open else run.status.value
        message = (
            f"{_describe(names[name])} was acknowledged; run {run.run_id} is {state}, and {problem}"
        )
        raise CheckFailed("I43", message, [run.run_id])


def _read(
    definition: WorkflowDefinition, history: Sequence[HistoryRecord], left_over: int
) -> _Inbox:
    """Count the signals at each stage. The last ``left_over`` consumed events were not handled."""
    arrived = {fact.number: fact.event for fact in history if isinstance(fact, Arrived)}
    items = [item for fact in history if isinstance(fact, Advance) for item in fact.consumed]
    handled_items = items[: len(items) - left_over]
    consumed = [arrived[item.number] for item in items if isinstance(item, InboxRef)]
    handled = [arrived[item.number] for item in handled_items if isinstance(item, InboxRef)]
    return _Inbox(
        arrived=_count(definition, arrived.values()),
        consumed=_count(definition, consumed),
        handled=_count(definition, handled),
    )


def _check_unread(run: RunSummary, history: Sequence[HistoryRecord], inbox: _Inbox) -> None:
    """The last record of a history lists exactly the signals that were never consumed."""
    unread: Counter[str] = Counter()
    for (name, _), times in (inbox.arrived - inbox.consumed).items():
        unread[name] += times
    del unread[_CANCEL[0]]
    message = history[-1].unread if isinstance(history[-1], Closed) else ()
    if unread != Counter(message):
        names = ", ".join(sorted(unread.elements())) or "none"
        listed = ", ".join(message) or "none"
        raise CheckFailed(
            "I43",
            f"run {run.workflow_id!r} ({run.run_id}) was {run.status.value} with these unread"
            f" signals: {names}; its history lists: {listed}",
        )


def _unread_count(
    definition: WorkflowDefinition, run: RunSummary, history: Sequence[HistoryRecord]
) -> int:
    """Number of events in the last activation that the code did not receive, because it had ended
    before.
    """
    *before, last = activations(history)
    if last.last_turn is not None:  # the code received all remaining events in that turn
        return 0
    info = RunInfo(run.workflow_id, run.run_id, run.workflow_type, run.version, run.started_ns)
    interpreter = replay(definition, info, before)
    if interpreter.unfinished:  # events of earlier activations come first
        interpreter.close()
        return 0
    for number, event in enumerate(last.events, 1):
        interpreter.activate(last.now_ns, (event,), recorded=last.commands)
        if interpreter.closed:
            return len(last.events) - number
    interpreter.close()
    return 0


def _count(definition: WorkflowDefinition, events: Iterable[RunEvent]) -> Counter[_Name]:
    found: Counter[_Name] = Counter()
    for event in events:
        match event:
            case SignalReceived(name=name, arguments=arguments):
                signature = definition.signal_named(name).signature
                found[name, _canonical(signature, arguments)] += 1
            case CancelRequested():
                found[_CANCEL] += 1
            case _:
                pass
    return found


def _name_of(definition: WorkflowDefinition, act: Accepted) -> _Name:
    if isinstance(act, Cancel):
        return _CANCEL
    signature = definition.signal_named(act.name).signature
    return act.name, _canonical(signature, signature.encode_json(list(act.arguments)))


def _canonical(signature: Signature, arguments: bytes) -> bytes:
    """Encode arguments in one form, so that equal arguments compare equal."""
    return signature.encode(*signature.decode(arguments))


def _describe(act: Accepted) -> str:
    if isinstance(act, Cancel):
        return f"the cancellation of {act.id!r}"
    arguments = ", ".join(map(repr, act.arguments))
    return f"signal {act.name}({arguments}) of {act.id!r}"
