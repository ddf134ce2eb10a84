"""The checkers of updates (I60) and promises (I61). They compare what clients heard with the
history and the stored answers of each run, when the cluster is idle.

I60: an update arrives at most once, and is answered at most once; in a closed run exactly once.
Every caller of its id hears that answer. An update that was refused before it reached the log
does not count as having arrived.

I61: a promise is settled at most once. At most one client is told that its answer was the first,
and the run got the value of that client.

``keys.opened`` decrypts and decompresses the values in a record. ``machine.updates.find`` returns
an update's answer, a pending update, or None if the id is unknown.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Literal

from attrs import frozen

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec import records
from flowactor.codec.payloads.api import payload_to_json
from flowactor.identity import ACTOR_VERSION
from flowactor.machine import Machine, RunSummary
from flowactor.machine.commands import AnswerUpdate
from flowactor.machine.events import PromiseSettled, UpdateReceived
from flowactor.machine.history import Arrived, HistoryRecord
from flowactor.machine.interaction.id_spans import DAY_NS
from flowactor.machine.operations import Advance
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.history import kept_rows
from flowactor.simulation.checks.features.idempotency import ObservedCancellation, ObservedKey
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import AskQuery, Resolve, Start, Update
from flowactor.simulation.sealing import ClusterKeys


@frozen
class Heard:
    """The answer of an update. ``result`` is a JSON value."""

    outcome: Literal["completed", "failed", "refused"]
    result: Any = None


@frozen
class ObservedUpdate:
    """A client's update. ``answer`` is None if the client got none; it may still take effect."""

    act: Update
    update_id: str
    invoked_ns: int
    returned_ns: int
    answer: Heard | None


@frozen
class ObservedResolve:
    """An acknowledged answer to the promise ``key``."""

    act: Resolve
    key: str
    was_first: bool


@frozen
class ObservedQuery:
    """A query, and its answer as a JSON value."""

    act: AskQuery
    invoked_ns: int
    returned_ns: int
    answer: Any


@frozen
class ObservedEnd:
    """The outcome that ``execute`` has reported. ``result`` is a JSON value."""

    act: Start
    status: RunStatus
    result: Any = None


@frozen
class ObservedQueryError:
    """A query whose handler raised an exception."""

    act: AskQuery


Observed = (
    ObservedUpdate
    | ObservedResolve
    | ObservedQuery
    | ObservedQueryError
    | ObservedKey
    | ObservedCancellation
    | ObservedEnd
)


def check_ends(calls: Iterable[Observed], ended: Sequence[RunSummary], keys: ClusterKeys) -> None:
    """Check that ``execute`` has reported only outcomes that are in the log.

    Raises:
        CheckFailed: I63.
    """
    for call in calls:
        if not isinstance(call, ObservedEnd):
            continue
        logged_outcomes = [
            (run.status, payload_to_json(keys.opener.open(run.result)) if run.result else None)
            for run in ended
            if run.workflow_id == call.act.id
        ]
        if (call.status, call.result) not in logged_outcomes:
            outcome = f"{call.status.value} with {call.result!r}"
            raise CheckFailed(
                "I63", f"execute says that {call.act.id!r} is {outcome}, but it is not"
            )


def heard_of(answer: AnswerUpdate) -> Heard:
    """A client's interpretation of an answer."""
    if answer.failure is None:
        return Heard("completed", payload_to_json(answer.result))
    return Heard("refused" if answer.refused else "failed")


def check_answers(calls: Iterable[Observed], group: ExecutionGroup, keys: ClusterKeys) -> None:
    """Check the runs that this group serves. It has applied everything.

    Raises:
        CheckFailed: I60 or I61.
    """
    by_workflow: dict[str, list[Observed]] = {}
    for call in calls:
        if isinstance(call, ObservedUpdate | ObservedResolve):
            by_workflow.setdefault(call.act.id, []).append(call)
    # Pass pending changes to the store, so that the scans see them.
    group.hand_over_rows()
    for workflow_id, workflow_calls in by_workflow.items():
        run = group.machine.find(workflow_id, "")
        if run is None or group.machine.elsewhere(workflow_id) is not None:
            continue
        if run.version == ACTOR_VERSION:
            continue  # ``actor_calls`` checks the updates of keyed actors (I72)
        rows = kept_rows(group.state, run.run_id)
        machine = group.machine
        history = [keys.opened(records.decode(row[-1])) for row in rows]
        updates = [call for call in workflow_calls if isinstance(call, ObservedUpdate)]
        resolves = [call for call in workflow_calls if isinstance(call, ObservedResolve)]
        if _has_forgotten(group, run):
            updates = [each for each in updates if machine.updates.find(run.run_id, each.update_id)]
            resolves = [x for x in resolves if machine.promises.is_settled(run.run_id, x.key)]
        for checker, problems in (
            ("I60", _of_history(group.machine, run, history, keys)),
            ("I60", _of_callers(group.machine, run, updates, keys)),
            ("I61", _of_promises(group.machine, run, history, resolves)),
        ):
            for problem in problems:
                raise CheckFailed(checker, f"run {workflow_id!r}: {problem}", [run.run_id])


def _has_forgotten(group: ExecutionGroup, run: RunSummary) -> bool:
    """True if the run may have deleted old answers: it has continued as new, and has recorded
    an answer at least a day after its start.
    """
    ages = [records.decode(row[-1]) for row in group.state.scan("answer_ages", (run.run_id,))]
    return any(age.answered_ns - run.started_ns >= DAY_NS for age in ages)


def _of_history(
    machine: Machine, run: RunSummary, history: Sequence[HistoryRecord], keys: ClusterKeys
) -> Iterable[str]:
    """Yield a problem for each update that was duplicated, or whose answer is not stored."""
    events = [fact.event for fact in history if isinstance(fact, Arrived)]
    commands = [each for fact in history if isinstance(fact, Advance) for each in fact.commands]
    answers = [each for each in commands if isinstance(each, AnswerUpdate)]
    arrivals = Counter(event.id for event in events if isinstance(event, UpdateReceived))
    answered = Counter(answer.id for answer in answers)
    for update, times in arrivals.items():
        known = machine.updates.find(run.run_id, update)
        if times > 1 or answered[update] > 1:
            yield f"update {update} arrived {times} times, and has {answered[update]} answers"
        elif known is None or not (run.status.is_open or isinstance(known, AnswerUpdate)):
            yield f"update {update} was accepted, and will never be answered"
    for answer in answers:
        if keys.opened(machine.updates.answer_of(run.run_id, answer.id)) != answer:
            yield f"the answer that its code gave to update {answer.id} is not kept"


def _of_callers(
    machine: Machine, run: RunSummary, calls: Sequence[ObservedUpdate], keys: ClusterKeys
) -> Iterable[str]:
    """Yield a problem for each client whose answer differs from the stored answer."""
    callers = Counter(call.update_id for call in calls)
    for call in calls:
        known = machine.updates.find(run.run_id, call.update_id)
        # An id that was refused before the log is free for another call.
        is_free = known is None or callers[call.update_id] > 1
        if call.answer is None or (call.answer == Heard("refused") and is_free):
            continue
        kept = heard_of(keys.opened(known)) if isinstance(known, AnswerUpdate) else known
        if call.answer != kept:
            yield f"a client heard {call.answer} of update {call.update_id}, the run has {kept}"


def _of_promises(
    machine: Machine,
    run: RunSummary,
    history: Sequence[HistoryRecord],
    calls: Sequence[ObservedResolve],
) -> Iterable[str]:
    """Yield a problem for each promise that was settled twice, lost, or got the wrong value."""
    events = [fact.event for fact in history if isinstance(fact, Arrived)]
    settled = [event for event in events if isinstance(event, PromiseSettled)]
    firsts = [call.key for call in calls if call.was_first]
    for promise_keys in ([event.key for event in settled], firsts):
        yield from (
            f"promise {key} has {n} answers" for key, n in Counter(promise_keys).items() if n > 1
        )
    values = {event.key: payload_to_json(event.value) for event in settled if event.value}
    for call in calls:
        # The run converts a value to the promise's type, so only plain integers are compared.
        given = call.act.value
        if not machine.promises.is_settled(run.run_id, call.key):
            yield f"the answer to promise {call.key} was acknowledged, and is lost"
        elif call.was_first and type(given) is int and values.get(call.key, given) != given:
            yield f"promise {call.key} got {values[call.key]!r}, but {given} was first"
