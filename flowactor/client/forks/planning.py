"""Plans a fork from the history of the original run, its origin.

Take this history::

    position   events              commands
    0          started             call reserve
    1          reserve completed   call charge
    2          charge failed       fail the run

The default point here is ``ForkPoint(1, repeats=True)``. The fork keeps one activation, and
``repeats`` means that it receives all events of the next one again. So its code gets the result of
``reserve``, and calls ``charge`` anew. A point can also name steps to ``redo``: their calls are
kept, but they are executed again.

``fork_point`` chooses where the fork leaves that history, and ``fork_request`` builds the request.
The fork keeps the activations before that point. Anything the code is waiting for at that point
keeps its later outcome if it succeeded, and is started again otherwise. A retry also reuses the
calls that finished after the point (``finished_work``), and the client refuses it if it would
repeat the work of a child or of another fork (``relatives``).

``RunWork`` lists the origin's steps and messages (``effects``), and the ``outcomes`` of the
completed ones.

A node replays the plan, and one operation writes it as the new run's history, so that history must
fit into one operation. Until the ``Forked`` event, the code sees the original run's ids, so that
recorded values match.

**Why a plan.** A fork may belong to a different group than its origin, and must survive the
origin's deletion. Choosing the fork point in the client lets us improve that choice without
changing replicated rules.

From level 6, histories record what a safe fork needs. Without it, a fork could ship a refunded
order, return an outdated child's result, or apply an update twice:

- A saga adds ``MarkUndo`` when its compensations begin and end. A fork is refused if these marks
  leave no safe point. Replaying could not find the compensations, because the code has often
  changed by then.
- A fork and its descendants record the run that they repeat (``Rerun``). A child is replaced only
  if the original started it after the fork point, so ids that guard one-time work stay effective.
- The plan includes the answers of earlier updates, because the original run may be deleted.
- ``RunStarted`` includes the scheduled time of a scheduled run.

**Costs.** Runs that started below level 6 have no marks, so their default fork is refused if they
may have run compensations. Older clients plan forks by the old rules. Nodes remove the marks and
the scheduled time from exports for these clients, and restore the time in their forks.

**A change must preserve** these rules (``tests/features/repair``). A retry does not keep a
compensated call, and does not silently repeat a finished one. Every step or message that the kept
code awaits either gets an outcome in the inbox, or is started again.
"""

import logging
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, Literal, NamedTuple, get_args

from attrs import evolve

from flowactor.client.exports import ExportedHistory
from flowactor.client.forks.checkpoints import (
    inherited_checkpoints,
    with_checkpointed_calls,
    with_resumed_steps,
)
from flowactor.client.forks.old_compensations import OldCompensations
from flowactor.codec.records import encode
from flowactor.codec.sealing import Sealer
from flowactor.errors import AlreadyExists, InvalidInput, NotFound
from flowactor.identity import (
    ACTOR_VERSION,
    CLEANUP_TIMER,
    NodeId,
    RunId,
    StepKey,
    TimerKey,
    describe_key,
)
from flowactor.levels import FAITHFUL_FORKS, RUN_CONTEXTS
from flowactor.limits import FORK_BYTES_MAX
from flowactor.machine import commands, events
from flowactor.machine.commands import CreatePromise, FailRun, ScheduleStep, Send
from flowactor.machine.events import RunEvent
from flowactor.machine.failures import Failure
from flowactor.machine.forks.decisions import is_named
from flowactor.machine.forks.failed_calls import call_failed_by, failed_calls, repair_advice
from flowactor.machine.forks.plan import (
    ForkedFrom,
    ForkPlan,
    KeptActivation,
    calls_to_decide,
    without_earlier,
)
from flowactor.machine.forks.plan_values import packed
from flowactor.machine.history import Arrived, Held, Opened, Released
from flowactor.machine.messages.kinds import (
    AwaitEnd,
    SendCancel,
    SendTerminate,
    SendUpdate,
    StartChild,
    Wanted,
    id_of_message,
)
from flowactor.machine.operations import Advance
from flowactor.machine.replies import Done, RunStatus
from flowactor.machine.requests import ForkRun, StartRun
from flowactor.machine.retention.attributes import Filing
from flowactor.machine.start_policy import StartPolicy
from flowactor.protocol.run_views import RunView
from flowactor.workflow import Activated, Step, members_of
from flowactor.workflow.engine.replay import unread_events
from flowactor.workflow.engine.retries.kept_keys import NEVER_ASKS
from flowactor.workflow.engine.run_updates import refusals_in
from flowactor.workflow.forks.cautions import cautions_about_kept, cautions_at
from flowactor.workflow.forks.compensations import Compensations
from flowactor.workflow.forks.effects import ForkPoint, check_repeats
from flowactor.workflow.forks.finished_work import RunWork, names_of
from flowactor.workflow.forks.keys import (
    Keys,
    with_kept_keys,
    without_kept_arguments,
)
from flowactor.workflow.forks.unknown_outcomes import UnknownOutcomes

_FAILURE: Final = "@failure"
"""A value of ``before``: fork at the error or cancellation, even if steps were compensated."""
Before = Step[..., Any] | StepKey | str | None
"""A step, its name, or the key of one call."""

Matching = Literal["strict", "arguments"]
"""How a retry recognizes the calls that had finished."""

_HAS_REPLY: Final = (StartChild, SendUpdate, AwaitEnd)
_RESULT_NOT_KEPT: Final = Failure(
    "flowactor.errors.NotFound",
    "the update was applied before the run was forked, but its result was too large to keep",
    retryable=False,
)


class Ancestors(NamedTuple):
    """What the ancestors of a run mean for its retry.

    Attributes:
        undone: names a call by which one of them may have undone the run's unknown calls, if any.
        cautions: they may have undone work that the run relies on, or done its work.
    """

    undone: str = ""
    cautions: tuple[events.Caution, ...] = ()


NO_ANCESTORS: Final = Ancestors()


class _Ending(NamedTuple):
    """The error or cancellation that ended a run.

    Attributes:
        point: the fork point just before it.
        position: the activation that received it.
        cause: the event that carried the error; None if the workflow code raised the error itself.
    """

    point: ForkPoint
    position: int
    cause: RunEvent | None = None


def step_name(before: object, option: str = "before") -> str:
    """Convert the option ``before`` or ``repair`` to a string, which is empty for None.

    Raises:
        InvalidInput: the value is not a step, a step's name or the key of a call.
    """
    match before:
        case None:
            return ""
        case str() if before:
            return before
        case Step():
            return before.name
        case (tuple() as scope, str() as name, int() as occurrence):
            return f"{describe_key((scope, name, 0))}#{occurrence}"
        case _:
            raise InvalidInput(
                f"{option} is {before!r:.80}, but it must be a step, or the name of one"
            )


def check_options(matching: object, before: str, repair: str, keys: object) -> None:
    """Raise ``InvalidInput`` unless a fork can have these options."""
    if matching not in get_args(Matching):
        raise InvalidInput(
            f"matching is {matching!r:.80}, but it must be 'strict' or 'arguments'. Leave the"
            " option out to get the default, 'strict'"
        )
    if keys not in get_args(Keys):
        raise InvalidInput(
            f"keys is {keys!r:.80}, but it must be 'keep' or 'new'. Leave the option out to get the"
            " default, 'keep'"
        )
    if before and repair:
        raise InvalidInput(
            "pass either before, to repeat all later calls, or repair, to keep finished work"
        )


def with_cause(origin: ExportedHistory, repair: str) -> ExportedHistory:
    """The history as it would be if the run's error had named the failed calls of this step.

    That is all that the option ``repair`` does. The retry is then planned like any other.

    Raises:
        InvalidInput: the run has not failed.
        NotFound: no call of this step has failed.
    """
    if not repair:
        return origin
    history = origin.activations()
    end = _last_command(history)
    if not isinstance(end, FailRun):
        raise InvalidInput(f"repair is for runs that have failed, but this one is {origin.status}")
    failed = failed_calls(history)
    names = (repair, f"start {repair}")  # a child can be given by its workflow type
    named = [key for key in failed if any(is_named(describe_key(key), name) for name in names)]
    if not named:
        known = ", ".join(dict.fromkeys(name for _, name, _ in failed)) or "none"
        raise NotFound(f"no call of {repair!r} has failed; these steps have failed: {known:.500}")
    _, event = _cause(history, end)
    if event and (recorded := call_failed_by(event)):
        named.append(recorded)
    rows = list(origin.rows)
    index, last = [(at, row) for at, row in enumerate(rows) if isinstance(row, Advance)][-1]
    rows[index] = evolve(last, commands=(*last.commands[:-1], evolve(end, causes=tuple(named))))
    return evolve(origin, rows=tuple(rows))


def with_cause_if_failed(origin: ExportedHistory, repair: str) -> ExportedHistory:
    """Apply ``repair`` in a bulk retry. A run in which that step has not failed is retried as
    usual, because it may be the parent or the child of a run in which it has.
    """
    try:
        return with_cause(origin, repair)
    except (NotFound, InvalidInput):
        return origin


def check_forkable(run: RunView) -> None:
    """Raise ``InvalidInput`` for a keyed actor."""
    if run.version == ACTOR_VERSION:
        raise InvalidInput(f"{run.workflow_id!r} is a keyed actor, which cannot be forked")


def fork_request(
    origin: ExportedHistory,
    before: str,
    workflow_id: str,
    run_id: RunId,
    version: int,
    filing: Filing | None = None,
    answers: Sequence[commands.AnswerUpdate] = (),
    joins: Mapping[str, RunId] = MappingProxyType({}),
    *,
    matching: Matching = "strict",
    keys: Keys = "keep",
    above: Ancestors = NO_ANCESTORS,
) -> ForkRun:
    """The request for a fork with these ids. ``version`` 0 is the origin's version. ``answers``
    are the stored answers of the origin's updates. ``joins`` has the run that continues each
    unfinished child, by workflow id.

    Raises:
        InvalidInput, NotFound: the run cannot be forked, or not at that point.
        AlreadyExists: the run is open, so the fork cannot take over its id.
    """
    info = origin.info
    forked = events.Forked(workflow_id, run_id, info.workflow_id, info.run_id)
    plan = _plan(origin, before, forked, joins, matching, keys, above)
    plan = _with_answers(plan, origin, answers)
    # Refuse to repeat an at-most-once call, unless ``before`` asks for that.
    check_repeats(origin.rows, plan, before)
    computed = sum(len(each.value) for each in plan.checkpoints)
    plan = _as_sent(plan)
    if (plan.has_unknown_calls or plan.has_checkpointed_calls) and len(
        encode(plan)
    ) > FORK_BYTES_MAX:
        plan = without_kept_arguments(plan, only_unknown=True)
    if plan.keeps_keys and len(encode(plan)) > FORK_BYTES_MAX:
        plan = without_kept_arguments(plan)
    if (size := len(encode(plan))) > FORK_BYTES_MAX:
        problem = f"the fork would keep {size} bytes of history, but the limit is {FORK_BYTES_MAX}"
        if computed:
            raise InvalidInput(
                f"{problem}. The results of fa.compute in unfinished steps take {computed} bytes."
                " Fork before an earlier step or start a new run, which both repeat those calls"
            )
        raise InvalidInput(f"{problem}: fork before an earlier step")
    if workflow_id == info.workflow_id and origin.status == "open":
        # The cluster would accept this plan if the run has ended by then. But the plan lacks all
        # that the run did meanwhile, such as compensations.
        raise AlreadyExists(
            f"workflow id {workflow_id!r} has an open run: terminate it first, or give the fork"
            " another id"
        )
    start = _start_request(origin, plan, forked, version, filing)
    return ForkRun(start, plan, is_strict=matching == "strict")


def _start_request(
    origin: ExportedHistory,
    plan: ForkPlan,
    forked: events.Forked,
    version: int,
    filing: Filing | None,
) -> StartRun:
    """The start of the fork, with the origin's arguments, timeout and queue.

    ``filing`` has the search attributes and the retention.
    """
    first = plan.events[0]
    assert isinstance(first, events.RunStarted), "every history begins with this record"
    start = StartRun(
        forked.workflow_id,
        forked.run_id,
        origin.info.workflow_type,
        version or origin.info.version,
        first.arguments,
        NodeId(0),
        _timeout_ns(origin),
    )
    for row in origin.rows:
        if isinstance(row, Held):  # the fork waits in the same queue as its origin
            policy = StartPolicy(place=row.place) if row.place else start.policy
            start = evolve(start, policy=policy, timeout_ns=row.timeout_ns or start.timeout_ns)
    return evolve(start, filing=filing and evolve(filing, expires_ns=0))


def _as_sent(plan: ForkPlan) -> ForkPlan:
    """Use deltas only if the plan needs them, because older clusters do not accept them."""
    return packed(plan, Sealer()) if len(encode(plan)) > FORK_BYTES_MAX else plan


def era_of(origin: ExportedHistory) -> int:
    """The position at which the history begins: 0, unless the run has continued as new."""
    given = (row.event for row in origin.rows if isinstance(row, Arrived))
    return next((event.position for event in given if isinstance(event, events.RunStarted)), 0)


def children_after(origin: ExportedHistory, before: str) -> set[str]:
    """The workflow ids of the children that must not run before the fork has reached them: those
    after a point that the caller or a saga has chosen. Raises like ``fork_request``.
    """
    history = origin.activations()
    point = fork_point(history, origin.status, before)
    ending = _ending(history, origin.status)
    later = _children_in(history[point.position :])
    is_at_failure = not before and ending is not None and point == ending.point
    if is_at_failure and _records_compensations(history):
        # Nobody has moved the point back, so only the children that a saga has undone must wait.
        undone = Compensations(history).undone()
        later = [each for each in later if each.key in undone]
    return {send.target for send in later}


def _children_in(history: Sequence[Activated]) -> list[Send]:
    sends = (each for one in history for each in one.commands if isinstance(each, Send))
    return [send for send in sends if isinstance(send.message, StartChild)]


def restarted_children(origin: ExportedHistory, keys: Keys, above: Ancestors) -> list[Send]:
    """The starts that a retry may send again, although their child has neither completed nor been
    compensated. Raises like ``fork_request``.
    """
    work = RunWork(origin)
    if not (children := work.unfinished_children()):
        return []
    point = fork_point(work.history, origin.status, "")
    unknown = UnknownOutcomes(origin, work, above.undone)
    point, _ = guarded_point(work, unknown, point, keys, above)
    later, pending = starts_around(origin, work.history, point)
    return [send for send in children if send.key in later or send.key in pending]


def guarded_point(
    work: RunWork, unknown: UnknownOutcomes, point: ForkPoint, keys: Keys, above: Ancestors
) -> tuple[ForkPoint, tuple[events.Caution, ...]]:
    """Move the point of a retry back until it can ask its questions. Also return its cautions."""
    while True:
        cautions = (*cautions_at(work, unknown, point), *above.cautions)
        # A step in ``redo`` would be executed before the retry could ask about it.
        asks_first = bool(cautions) or not work.unaccounted.keys().isdisjoint(point.redo)
        moved = unknown.point_before(point, keeps_keys=keys == "keep", asks_first=asks_first)
        if moved == point:
            return point, tuple(dict.fromkeys(cautions))
        point = moved


def starts_around(
    origin: ExportedHistory, history: Sequence[Activated], point: ForkPoint
) -> tuple[set[StepKey], set[StepKey]]:
    """The starts of children after a fork point, and the messages that are pending there."""
    waits = _Waits(origin.run_id)
    waits.inbox_at(point, history, origin)  # this fills ``waits.sends``
    return {send.key for send in _children_in(history[point.position :])}, set(waits.sends)


def kept_starts(origin: ExportedHistory) -> set[StepKey]:
    """The starts of the children before a retry's fork point."""
    history = origin.activations()
    position = fork_point(history, origin.status, "").position
    return {send.key for send in _children_in(history[:position])}


def resumable_children(origin: ExportedHistory) -> set[StepKey]:
    """The starts of the children that a retry may retry too: those before its fork point. There
    are none if the run has finished a later call, because that may have undone their work.
    """
    work = RunWork(origin)
    position = fork_point(origin.activations(), origin.status, "").position
    if any(each.key in work.outcomes for each in work.effects if each.position >= position):
        return set()
    return {each.key for each in work.effects if each.position < position}


# -- choosing the fork point -----------------------------------------------------------------------


def fork_point(history: Sequence[Activated], status: str, before: str) -> ForkPoint:
    """Choose the fork point: just before the last call of the step named by ``before``.

    If ``before`` is empty, the point is before the error or cancellation that ended the run, and
    before any steps that sagas compensated as a result.

    Raises:
        NotFound: the run has not called that step.
        InvalidInput: the run has completed, and no step is given; or a saga may have compensated,
            and no point is known to be safe.
    """
    if before and before != _FAILURE:
        calls = _calls_in(history)
        step = _last_call([command for _, command in calls.values()], before)
        position, _ = calls[step]
        return _before_step(history, step, position, min(position + 1, len(history) - 1))
    if status == RunStatus.COMPLETED.value:
        raise InvalidInput("the run has completed: name the step before which to fork it")
    ending = _ending(history, status)
    if ending is None:  # for example, the run is open or was terminated
        return ForkPoint(len(history))
    if before == _FAILURE:
        return ending.point
    if not _records_compensations(history):
        OldCompensations(history, ending.position, ending.cause).check(ending.point)
        return ending.point
    return _before_sagas(history, ending)


def kept_but_compensated(
    history: Sequence[Activated], status: str, point: ForkPoint
) -> StepKey | None:
    """The first call that a fork at this point keeps although a saga may have compensated it."""
    if _records_compensations(history):
        return Compensations(history).kept_at(point)
    ending = _ending(history, status)
    if ending is None:
        return None
    return OldCompensations(history, ending.position, ending.cause).kept_at(point)


def _records_compensations(history: Sequence[Activated]) -> bool:
    """True if the run records when its sagas compensate, or if its code has not run at all."""
    if not history:  # a retry that has asked at once still passes on the work of its origin
        return True
    first = history[0].events[0]
    return isinstance(first, events.RunStarted) and first.level >= FAITHFUL_FORKS


def _calls_in(history: Sequence[Activated]) -> dict[StepKey, tuple[int, ScheduleStep]]:
    return {
        command.step: (position, command)
        for position, activated in enumerate(history)
        for command in activated.commands
        if isinstance(command, ScheduleStep)
    }


def _last_command(history: Sequence[Activated]) -> commands.Command | None:
    return history[-1].commands[-1] if history and history[-1].commands else None


def _ending(history: Sequence[Activated], status: str) -> _Ending | None:
    """None unless the run has failed, or was cancelled by a request or by its timeout."""
    if status in (RunStatus.CANCELLED.value, RunStatus.TIMED_OUT.value):
        for position, activated in enumerate(history):
            if any(isinstance(event, events.CancelRequested) for event in activated.events):
                return _Ending(ForkPoint(position), position)
    end = _last_command(history)
    if not isinstance(end, FailRun):
        return None
    position, cause = _cause(history, end)
    point = ForkPoint(position)
    if isinstance(cause, events.StepEnded):
        called_at, _ = _calls_in(history)[cause.step]
        point = _before_step(history, cause.step, called_at, position)
    elif cause is None and not end.causes:
        # The code raised the error itself. If a saga compensated for it, it was raised back then.
        position = Compensations(history).passed_through(set(_errors_in(end.failure))) or position
    return _Ending(point, position, cause)


def _before_sagas(history: Sequence[Activated], ending: _Ending) -> ForkPoint:
    """Move the point back until the fork does not keep any step that was later compensated."""
    restart = Compensations(history).restart(ending.point.position, ending.position)
    if restart is None:
        return ending.point
    position, redo = restart  # where the first compensated call is, and the steps to redo there
    # A saga that began only after the failure must not make the fork keep that failure.
    if ending.point.redo and position == ending.point.position:
        return ending.point
    return ForkPoint(position + 1, redo=redo) if redo else ForkPoint(position, repeats=True)


def _last_call(calls: Sequence[ScheduleStep], name: str) -> StepKey:
    """Find a call by its step's name or by its key, such as ``charge#0`` for the first call."""
    for call in reversed(calls):
        key = describe_key(call.step)
        _, name_in_key, _ = call.step
        if name in (call.name, name_in_key, key, f"{key}#0"):
            return call.step
    known = ", ".join(dict.fromkeys(call.name for call in calls)) or "none"
    raise NotFound(f"the run has not called step {name!r}; it has called: {known:.500}")


def _before_step(history: Sequence[Activated], step: StepKey, called: int, last: int) -> ForkPoint:
    """The point just before a call, which allows fixed code to call something else instead.

    If other branches had side effects between the call and activation ``last``, those must not be
    repeated. The point is then ``last``, and the call is kept and executed again.
    """
    commands = (command for activated in history[called:last] for command in activated.commands)
    effects = sum(isinstance(command, ScheduleStep | Send | CreatePromise) for command in commands)
    return ForkPoint(last, redo=(step,)) if effects > 1 else ForkPoint(called, repeats=True)


def _cause(history: Sequence[Activated], end: FailRun) -> tuple[int, RunEvent | None]:
    """Find the first activation that received an error which failed the run, and that event.

    A step that a deadline has cancelled has no such event. If the run's error came from no call,
    the result is the last activation.
    """
    # From level 10 on, a failed run records the keys of the calls whose errors have failed it.
    causes = set(end.causes)
    for key, position in failed_calls(history).items():
        if key in causes:
            reports = (event for event in history[position].events if call_failed_by(event) == key)
            return position, next(reports, None)
    return _cause_by_text(history, end.failure)


def _cause_by_text(history: Sequence[Activated], end: Failure) -> tuple[int, RunEvent | None]:
    """Like ``_cause``, for a run from below level 10, or one that has raised a copy of an error.

    If an error arrived more often than the failure contains it, the code must have handled the
    first ones. If several errors contributed, the earliest is the cause.
    """
    errors = Counter(_errors_in(end))
    arrivals: dict[tuple[str, str], list[tuple[int, RunEvent | None]]] = {}
    for position, activated in enumerate(history):
        for event in activated.events:
            failure = _failure_of(event)
            if failure is not None and (error := (failure.error_type, failure.message)) in errors:
                arrivals.setdefault(error, []).append((position, event))
    # An error that the failure contains n times is explained by its last n arrivals.
    unhandled = (of_error[-errors[error] :] for error, of_error in arrivals.items())
    firsts = (of_error[0] for of_error in unhandled)
    return min(firsts, key=lambda arrival: arrival[0], default=(len(history) - 1, None))


def _errors_in(failure: Failure) -> Iterator[tuple[str, str]]:
    yield failure.error_type, failure.message
    for inner in filter(None, (failure.cause, *members_of(failure))):
        yield from _errors_in(inner)


def _failure_of(event: RunEvent) -> Failure | None:
    if isinstance(event, events.ReplyReceived):
        return event.outcome.failure
    return event.failure if isinstance(event, events.StepEnded | events.PromiseSettled) else None


# -- planning what the fork keeps ------------------------------------------------------------------


def _with_answers(
    plan: ForkPlan, origin: ExportedHistory, answers: Sequence[commands.AnswerUpdate]
) -> ForkPlan:
    """Add the answers to updates from before the last continue-as-new.

    The effects of those updates are already part of the run's input. If the answers do not fit, the
    largest results are dropped, but their update ids still count as used.
    """
    if not answers:
        return plan
    given = (row.event for row in origin.rows if isinstance(row, Arrived))
    in_history = {event.id for event in given if isinstance(event, events.UpdateReceived)}
    earlier = [each for each in answers if not each.refused and each.id not in in_history]
    excess = len(encode(_as_sent(evolve(plan, answers=tuple(earlier))))) - FORK_BYTES_MAX
    earlier.sort(key=lambda answer: len(answer.result), reverse=True)
    for at, answer in enumerate(earlier):
        short = evolve(answer, result=b"", failure=_RESULT_NOT_KEPT)
        if excess <= 0 or (saved := len(encode(answer)) - len(encode(short))) <= 0:
            break
        earlier[at] = short
        excess = excess - saved
    return evolve(plan, answers=tuple(earlier))


def _delayed_until_ns(origin: ExportedHistory) -> int:
    """The time at which the delay of the origin ends. 0 if it had none, or the delay is over."""
    until_ns = 0
    for row in origin.rows:
        if isinstance(row, Held) and row.until_ns:
            until_ns = row.until_ns
        elif isinstance(row, Released) and row.of_delay:
            return 0
    return until_ns


def _timeout_ns(origin: ExportedHistory) -> int:
    """The origin's run timeout, recovered from its deadline. 0 if it had no deadline."""
    opened = origin.rows[0]
    assert isinstance(opened, Opened), "every history begins with this record"
    delays = [row.until_ns for row in origin.rows if isinstance(row, Held)]
    return max(0, opened.deadline_ns - max([origin.started_ns, *delays]))


def _plan(
    origin: ExportedHistory,
    before: str,
    forked: events.Forked,
    joins: Mapping[str, RunId],
    matching: Matching,
    keys: Keys,
    above: Ancestors,
) -> ForkPlan:
    """Split the history into the activations that the fork keeps and the events in its inbox."""
    work = RunWork(origin)
    history = work.history
    unknown = UnknownOutcomes(origin, work, above.undone)
    if before:
        chosen = fork_point(history, origin.status, before)
    else:
        chosen = retry_point(history, origin.status, work)
    cautions: tuple[events.Caution, ...] = ()
    if before or matching == "arguments":
        if matching == "strict":
            cautions = cautions_about_kept(work, chosen)
        point = unknown.point_before(chosen, keeps_keys=keys == "keep", asks_first=bool(cautions))
    else:
        point, cautions = guarded_point(work, unknown, chosen, keys, above)
    if matching == "strict":
        forked = evolve(forked, guards=events.Guards(cautions))
    if before:
        earlier = _calls_kept_by(work, chosen, point)
        if not cautions and (undone := kept_but_compensated(history, origin.status, point)):
            _warn(
                "a fork of %r before %r keeps the result of %r, which a saga may have compensated."
                " That call does not run again. To repeat it, fork before it",
                *(forked.origin_id, before, describe_key(undone)),
            )
    else:
        earlier = later_calls(history, work, point, joins, matching)
        _report(forked.origin_id, work, point, earlier)
    waits = _Waits(origin.run_id)
    # This also fills the attributes of ``waits``, which ``copied`` and the plan read below.
    inbox = waits.inbox_at(point, history, origin)
    kept = [
        KeptActivation(one.now_ns, one.events, waits.copied(one.commands, joins), one.last_turn)
        for one in history[: point.position]
    ]
    # Count the inherited events that the origin's code had already received.
    # Compare by identity, because two signals can be equal.
    handled = {id(event) for one in history[point.position :] for event in one.events}
    if replayed := sum(id(event) in handled for event in inbox):
        forked = evolve(forked, replayed=replayed + 1)  # this event is among them
    # The earlier calls go into the event at which the code gets the fork's own ids. That is
    # ``Forked``, unless no activation is kept: then it is ``RunStarted``, the first in the inbox.
    if kept:
        first, *rest = kept[0].events
        kept[0] = evolve(kept[0], events=(_as_origin(first, origin, history, None), *rest))
        inbox.insert(0, evolve(forked, earlier=earlier))
    else:
        inbox[:1] = _as_origin(inbox[0], origin, history, evolve(forked, earlier=earlier)), forked
    plan = ForkPlan(
        ForkedFrom(forked.origin_id, forked.origin_run_id),
        tuple(kept),
        tuple(inbox),
        deadlines=tuple(waits.deadlines.items()),
        again=tuple((key, waits.update_ids.get(key, "")) for key in waits.sends),
        until_ns=_delayed_until_ns(origin),
    )
    plan = with_resumed_steps(origin.rows, history, point, plan)
    plan = with_checkpointed_calls(origin.rows, history, plan)
    if keys == "keep":
        plan = _with_keys(plan, unknown, point, may_ask=matching == "strict")
    inherited = inherited_checkpoints(origin.rows, history, point, plan, is_retry=not before)
    return evolve(plan, checkpoints=inherited)


def _calls_kept_by(
    work: RunWork, chosen: ForkPoint, point: ForkPoint
) -> tuple[events.EarlierCall, ...]:
    """The earlier calls of a fork with ``before``. If its point was moved back from the ``chosen``
    one, it must still reuse the calls in between.
    """
    if point == chosen:
        return later_calls(work.history, work, point, {}, matching="")
    between = {each.key for each in work.every if each.position < chosen.position}
    calls = (
        evolve(call, outcome=None, first_key="")
        if call.outcome and call.key in chosen.redo
        else call
        for call in later_calls(work.history, work, point, {}, "strict")
        if call.key in between
    )
    return tuple(evolve(call, number=at) for at, call in enumerate(calls))


def _with_keys(
    plan: ForkPlan, unknown: UnknownOutcomes, point: ForkPoint, *, may_ask: bool
) -> ForkPlan:
    """Let the fork keep its idempotency keys.

    Raises:
        InvalidInput: the fork would have to ask about a key, but may not.
    """
    plan = with_kept_keys(plan, unknown.steps)
    checkpointed = plan.forked.checkpointed.calls if plan.forked.checkpointed else ()
    agents = {call.step for call in checkpointed if call.digest}
    forked = evolve(plan.forked, unknown=unknown.for_fork(point, may_ask=may_ask, agents=agents))
    if not may_ask and (undecided := calls_to_decide(forked)):
        names = names_of([call.kept.step for call in undecided])
        why = undecided[0].doubt or "the fork does not resume it"
        raise InvalidInput(
            f"{plan.origin.workflow_id!r} cannot keep its keys: {names} may have had an effect, but"
            f" {why}. {NEVER_ASKS}"
        )
    return plan.with_forked(forked)


def retry_point(history: Sequence[Activated], status: str, work: RunWork) -> ForkPoint:
    """The fork point of a retry, which does not execute a finished call again."""
    point = fork_point(history, status, "")
    if not _records_compensations(history):
        return point
    return point._replace(redo=tuple(key for key in point.redo if key not in work.outcomes))


def later_calls(
    history: Sequence[Activated],
    work: RunWork,
    point: ForkPoint,
    joins: Mapping[str, RunId],
    matching: str,
) -> tuple[events.EarlierCall, ...]:
    """The calls after the point that a fork is told about.

    Only a retry has a ``matching``. Other forks just need the arguments to which their checkpoints
    belong.
    """
    if not _records_compensations(history):
        matching = ""  # a saga may have undone any call, so none is reused
    # The unfinished steps that were called in the activation which the fork repeats.
    resumed = [
        each
        for each in work.effects
        if each.is_step and each.position == point.position and point.repeats
        if each.key not in work.outcomes
    ]
    keys = {each.key for each in resumed}
    # If the origin is itself a retry, it may have numbered these steps out of sequence.
    if work.has_moved(keys):  # their checkpoints and idempotency keys belong to these keys
        needed = (x for x in work.checked_calls(point, (), joins) if matching or x.key in keys)
        return tuple(evolve(call, number=at) for at, call in enumerate(needed))
    if matching:
        checked = work.checked_calls(point, keys, joins) if matching != "arguments" else ()
        return checked or work.earlier_calls(point.position, keys, joins)
    calls = (work.as_earlier(each, {}) for each in resumed if each.key in work.checkpointed)
    return tuple(evolve(call, number=at, first_key="") for at, call in enumerate(calls))


def unexplained_failures(history: Sequence[Activated], point: ForkPoint) -> list[StepKey]:
    """The failed calls that a retry keeps as failures, if the run's error names no call."""
    end = _last_command(history)
    if not isinstance(end, FailRun) or end.causes:
        return []
    _, cause = _cause(history, end)
    if cause is not None:
        return []
    return [key for key, position in failed_calls(history).items() if point.reaches(position)]


def check_explained(origin: ExportedHistory) -> None:
    """Refuse a retry that would repeat only the last of several items that failed alike.

    A newsletter that fails for its last three readers and then raises its own error would be
    retried for the very last one. A node cannot notice that, because the retry does make a call.
    """
    history = origin.activations()
    point = fork_point(history, origin.status, "")
    failures = unexplained_failures(history, point)
    if not failures:
        return
    repeated = {name for _, name, _ in failed_calls(history[point.received :])}
    if any(name in repeated for _, name, _ in failures):
        raise InvalidInput(
            f"the retry of {origin.info.workflow_id!r} repeats only the last failure."
            f" {repair_advice(failures)}. If the last one is enough, pass before={_FAILURE!r}"
        )


def _report(
    workflow_id: str, work: RunWork, point: ForkPoint, earlier: Sequence[events.EarlierCall]
) -> None:
    """Tell the caller of a retry which finished calls it repeats, although it is unknown whether
    they were undone. A strict retry asks about most of them instead.
    """
    known = work.cleanup | {call.key for call in earlier if call.outcome is not None}
    others = [each for each in work.effects if each.key in work.outcomes and each.key not in known]
    unasked = work.unaccounted.keys() - known
    doubtful = [each for each in work.every if each.key in unasked]
    if repeated := [each.key for each in (*doubtful, *others) if not point.keeps(each)]:
        _warn(
            "the retry of %r repeats %s, which had finished, but may have been undone by a saga or"
            " by the restart of a child",
            *(workflow_id, names_of(repeated)),
        )


def _warn(text: str, *values: str) -> None:
    logging.getLogger("flowactor").warning(text, *values)


def _as_origin(
    first: RunEvent,
    origin: ExportedHistory,
    history: Sequence[Activated],
    own: events.Forked | None,
) -> RunEvent:
    """The fork's first event. A fork that keeps no activations starts with its ``own`` ids."""
    assert isinstance(first, events.RunStarted), "every history begins with this record"
    info = origin.info
    seen = first.origin or events.Origin(
        info.workflow_id, info.run_id, info.started_ns, info.run_id
    )
    if own is not None:
        seen = evolve(seen, workflow_id=own.workflow_id, run_id=own.run_id, earlier=own.earlier)
        if history and first.level >= RUN_CONTEXTS:
            seen = evolve(seen, decimals=commands.recorded_decimals(history[0].commands))
    return evolve(first, origin=seen)


class _Waits:
    """Tracks the steps, timers, promises and messages that the workflow code is waiting for.

    Attributes:
        deadlines: the timers of cancel scopes, with their durations.
        sends: the messages that have not been answered yet.
        update_ids: the ids of the updates in ``sends``. An update that failed gets a new id.
    """

    def __init__(self, run_id: RunId) -> None:
        self.deadlines: Final[dict[TimerKey, int]] = {}
        self.sends: Final[dict[StepKey, commands.Send]] = {}
        self.update_ids: Final[dict[StepKey, str]] = {}
        self._steps: Final[set[StepKey]] = set()
        self._promises: Final[set[str]] = set()
        # The starts of the children that the code has cancelled or terminated.
        self._abandoned: Final[set[StepKey]] = set()
        # The messages that their targets refused after the fork point.
        self._refused: Final[set[StepKey]] = set()
        # The run id that the code saw at this point. The ids of its updates are derived from it.
        self._sender = run_id

    def inbox_at(
        self, point: ForkPoint, history: Sequence[Activated], origin: ExportedHistory
    ) -> list[RunEvent]:
        """Follow the history up to the point, and return the events that the fork receives next."""
        for activated in history[: point.position]:
            self._follow(activated)
        later = history[point.position :]
        unread = unread_events(origin.rows)
        # The order matters. Both remove entries from ``sends``, and ``_answers`` handles only the
        # messages without a real answer. Whatever then remains in ``sends`` is sent again.
        return [*self._inherited_events(later, unread, point), *self._answers()]

    def copied(
        self, issued: Sequence[commands.Command], joins: Mapping[str, RunId]
    ) -> tuple[commands.Command, ...]:
        """The kept commands. A start that is sent again names the run that continues its child."""
        return tuple(self._copy_of(command, joins) for command in issued)

    def _copy_of(self, command: commands.Command, joins: Mapping[str, RunId]) -> commands.Command:
        if isinstance(command, ScheduleStep | Send) and command.note and command.note.choice:
            command = evolve(command, note=evolve(command.note, choice=None))  # it was the origin's
        if isinstance(command, Send) and isinstance(command.message, StartChild):
            run_id = joins.get(command.target)
            if run_id and command.key in self.sends:
                # Its number is -1, because it is not in the fork's list of earlier calls.
                joined = events.EarlierCall(-1, command.key, b"", None, command.target, run_id)
                return evolve(command, earlier=joined)
        return without_earlier(command)

    def _follow(self, activated: Activated) -> None:
        """Account for an activation that the fork keeps."""
        for event in activated.events:
            self._receive(event)
        for command in activated.commands:
            match command:
                case commands.ScheduleStep():
                    self._steps.add(command.step)
                case commands.CancelStep():
                    self._steps.discard(command.step)
                case commands.ArmTimer(timer=(_, name, _)) if name in ("deadline", CLEANUP_TIMER):
                    self.deadlines[command.timer] = command.due_ns - activated.now_ns
                case commands.CancelTimer():
                    self.deadlines.pop(command.timer, None)
                case commands.CreatePromise():
                    self._promises.add(command.key)
                case commands.Send():
                    self._sent(command)
                case _:
                    pass

    def _sent(self, send: commands.Send) -> None:
        if isinstance(send.message, SendUpdate):
            given = send.message.id or (send.earlier and send.earlier.first_key)
            self.update_ids[send.key] = given or id_of_message(self._sender, send.key)
        if send.wanted is not Wanted.NONE:
            self.sends[send.key] = send
        if isinstance(send.message, SendCancel | SendTerminate):
            for key, start in self.sends.items():  # do not restart a child that the code ended
                if isinstance(start.message, StartChild) and start.target == send.target:
                    self._abandoned.add(key)

    def _receive(self, event: RunEvent) -> None:
        match event:
            case events.StepCompleted() | events.StepEnded():
                self._steps.discard(event.step)
            case events.TimerFired():
                self.deadlines.pop(event.timer, None)
            case events.ReplyReceived():
                self.sends.pop(event.key, None)
            case events.MessageAnswered() if event.key in self.sends:
                # An answer only says whether the target has accepted the message. The result of a
                # child or an update follows in a reply, so the code keeps waiting for that.
                has_reply = isinstance(self.sends[event.key].message, _HAS_REPLY)
                if not has_reply or not isinstance(event.answer, Done):
                    del self.sends[event.key]
            case (
                events.RunStarted(origin=events.Origin(run_id=run_id))
                | events.Forked(run_id=run_id)
            ):
                self._sender = run_id
            case _:
                pass

    def _inherited_events(
        self, later: Sequence[Activated], unread: Sequence[RunEvent], point: ForkPoint
    ) -> Iterator[RunEvent]:
        """Yield the events after the fork point that the fork also receives."""
        succeeded = {
            command.id
            for activated in later
            for command in activated.commands
            if isinstance(command, commands.AnswerUpdate) and command.failure is None
        }
        # This many leading events belong to the repeated activation, so even failures are kept.
        repeated = len(later[0].events) if point.repeats else 0
        refused = refusals_in(later[0].commands) if point.repeats else {}
        self._steps.difference_update(point.redo)
        for at, event in enumerate([*(each for one in later for each in one.events), *unread]):
            if isinstance(event, events.UpdateReceived):
                is_kept = event.id in succeeded or (at < repeated and event.id not in refused)
            else:
                is_kept = at < repeated or self._is_inherited(event)
            if is_kept and not isinstance(event, events.Forked):
                self._receive(event)
                yield event
            elif isinstance(event, events.ReplyReceived):
                # A reply that is not inherited is a failure, which the old id would only repeat.
                self.update_ids.pop(event.key, None)

    def _is_inherited(self, event: RunEvent) -> bool:
        """True for external input, and for the success of something the code is waiting for.

        This also notes refused messages in ``_refused``, so that they are sent again.
        """
        match event:
            case events.StepCompleted():
                return event.step in self._steps
            case events.PromiseSettled():
                return event.key in self._promises and event.failure is None
            case events.ReplyReceived():
                has_completed = event.outcome.status is RunStatus.COMPLETED
                return event.key in self.sends and (has_completed or event.key in self._abandoned)
            case events.MessageAnswered():
                if not isinstance(event.answer, Done):
                    self._refused.add(event.key)
                return event.key in self.sends and isinstance(event.answer, Done)
            case _:
                return isinstance(event, events.SignalReceived | events.RunStarted)

    def _answers(self) -> Iterator[RunEvent]:
        """Yield answers for the messages that must not be sent again. The origin still delivers
        them, even after it has ended.
        """
        for key, send in list(self.sends.items()):
            if key in self._abandoned:
                outcome = events.Outcome(RunStatus.CANCELLED, reason="before its parent was forked")
                yield events.ReplyReceived(key, send.target, RunId(send.run_id), outcome)
            elif key not in self._refused and not isinstance(send.message, _HAS_REPLY):
                yield events.MessageAnswered(key, send.target, Done())
            else:
                continue
            del self.sends[key]
