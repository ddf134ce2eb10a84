"""Lists the work that a run has finished, so that its fork does not repeat that work.
``workflow.engine.retries.earlier_calls`` matches this list with the calls of the fork.

For example, a run pays Ann, fails to pay Bob, pays Cid, and raises Bob's error. Its retry has the
fork point just before Bob's payment. The calls from there on become its earlier calls: Bob's
without an outcome, so that it is repeated, and Cid's with its result. If that retry fails before it
reaches Cid, his call is *unclaimed*, and is passed on to the next retry.

**Why.** A retry must start before the failure, but the run may have finished other calls after it.
Refusing all such retries would also refuse every run that has an ``except`` or ``finally`` block.

**Matching.** A retry that matches by *arguments* reuses the first finished call with equal
arguments. Any other retry asks the user where it cannot tell calls apart, and about calls that may
have needed the failed work.

**A change must preserve** these rules (``tests/features/repair``):

- A compensated call passes on neither its outcome nor its ``first_key``. Either would keep the
  retry from really repeating it. If it is unknown whether a call was compensated, the retry asks.
- Unclaimed results are passed on, or a second retry would repeat finished work.
- Calls are numbered only once their list is final, because a fork claims them by that number.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from attrs import evolve

from flowactor.codec.payloads.compact_form import comparable
from flowactor.codec.record_layouts import without_later_fields
from flowactor.identity import RunId, StepKey, describe_key
from flowactor.levels import CHECKED_RETRIES, REUSED_CALLS
from flowactor.machine.commands import (
    CallNote,
    CancelStep,
    Command,
    FailRun,
    RunEndedCancelled,
    ScheduleStep,
    Send,
)
from flowactor.machine.events import (
    CallRole,
    EarlierCall,
    Forked,
    MessageAnswered,
    Outcome,
    ReplyReceived,
    RunEvent,
    RunStarted,
    StepCompleted,
    StepEnded,
)
from flowactor.machine.execution.call_identities import key_prefix_of
from flowactor.machine.forks.failed_calls import failed_calls
from flowactor.machine.history import Checkpoint
from flowactor.machine.messages.kinds import (
    AwaitEnd,
    SendUpdate,
    StartChild,
    Wanted,
    id_of_message,
    payload_of,
)
from flowactor.machine.replies import Rejected, RunStatus
from flowactor.workflow.engine.replay import unread_events
from flowactor.workflow.engine.retries.batch_calls import elements_of
from flowactor.workflow.engine.retries.call_roles import MadeCall, roles_of
from flowactor.workflow.engine.retries.item_values import context_in
from flowactor.workflow.forks.compensations import Compensations
from flowactor.workflow.forks.effects import (
    ForkPoint,
    RecordedEffect,
    RecordedRun,
    effects_in,
    issued_in,
)
from flowactor.workflow.steps.checkpoint_positions import START_PREFIX

_NAMES_MAX: Final = 5
_GENERATED_ID: Final = re.compile(r".*-[0-9a-f]{20}")


class RunWork:
    """The calls of one run. Compensations and the calls that they have undone are left out.

    Attributes:
        effects: the steps and the messages, in order.
        outcomes: the outcomes of the calls that have completed.
        every, completed: the same calls and keys, including compensations and undone calls.
        history, events, replies, sagas: what the run has recorded. ``events`` includes unread ones.
        unaccounted: the outcomes of the calls that count as compensated only because they are in
            the block of a saga that uses ``on_failure``.
        cleanup: the completed calls that cleaned up after the run's error. A retry repeats them.
        checkpointed: the steps that have checkpoints.
        fork_position: if the run is a fork, the position of its first own activation; otherwise 0.
        unclaimed: if the run is a fork, the earlier calls that it has not made.
    """

    def __init__(self, run: RecordedRun) -> None:
        history = run.activations()
        events = [*(each for one in history for each in one.events), *unread_events(run.rows)]
        sagas = Compensations(history)
        every = effects_in(issued_in(history))
        left_out = sagas.undone() | sagas.compensations()
        self._run_id: Final = run.run_id
        self._level: Final = next((e.level for e in events if isinstance(e, RunStarted)), 1)
        self.replies: Final = {e.key: e for e in events if isinstance(e, ReplyReceived)}
        self._answers: Final = {e.key: e.answer for e in events if isinstance(e, MessageAnswered)}
        self.every: Final = every
        self.sagas: Final = sagas
        self.events: Final = events
        self.history: Final = history
        self._undone: Final = sagas.undone() - sagas.compensations()
        outcomes = dict(self._outcomes(every, events))
        self.completed: Final = outcomes.keys()
        self.effects: Final = [each for each in every if each.key not in left_out]
        self.outcomes: Final = {k: v for k, v in outcomes.items() if k not in left_out}
        self.unaccounted: Final = {key: outcomes[key] for key in sagas.unaccounted(outcomes)}
        end = history[-1].commands[-1] if history and history[-1].commands else None
        self.cleanup: Final = self.outcomes.keys() & _cleanup(end, events)
        self.checkpointed: Final = {
            row.step
            for row in run.rows
            if isinstance(row, Checkpoint) and not row.key.startswith(START_PREFIX)
        }
        self.fork_position: Final = _fork_position(run.run_id, [one.events for one in history])
        # A call claims the earlier call that it has matched, by number, in its command or its note.
        claimed = {e.command.earlier.number for e in every if e.command.earlier is not None}
        notes = (e.command.note for e in every if e.position >= self.fork_position)
        claimed |= {note.earlier for note in notes if note}
        given = _given(run.run_id, events)
        own = (e for e in events if isinstance(e, Forked) and e.run_id == run.run_id)
        self._resumed: Final = {step: prefix for forked in own for step, prefix in forked.resumed}
        # True if this run or an ancestor is a retry that has used ``call_matching``.
        forks = (e.origin if isinstance(e, RunStarted) else e for e in events)
        self._is_checked: Final = any(
            call.is_checked for fork in forks for call in getattr(fork, "earlier", ())
        )
        self.unclaimed: Final = [c for c in given if c.number not in claimed and not c.is_kept]

    def _outcomes(
        self, effects: Sequence[RecordedEffect], events: Sequence[RunEvent]
    ) -> Iterator[tuple[StepKey, Outcome]]:
        """Yield the completed calls. A child or an update needs a successful reply to count."""
        for event in events:
            if isinstance(event, StepCompleted):
                yield event.step, Outcome(RunStatus.COMPLETED, event.result)
        for send in (each.command for each in effects):
            if not isinstance(send, Send) or self.is_refused(send):
                continue
            if isinstance(send.message, StartChild | SendUpdate):
                reply = self.replies.get(send.key)
                if reply and reply.outcome.status is RunStatus.COMPLETED:
                    yield send.key, reply.outcome
            elif send.wanted is not Wanted.NONE and not isinstance(send.message, AwaitEnd):
                yield send.key, Outcome(RunStatus.COMPLETED)  # it is delivered even after the end

    def is_refused(self, send: Send) -> bool:
        """True if the target has not accepted this message."""
        return isinstance(self._answers.get(send.key), Rejected)

    def calls(self) -> list[RecordedEffect]:
        """The calls that a retry may make again, including those that a saga has undone."""
        keys = {each.key for each in self.effects} | self._undone
        return [each for each in self.every if each.key in keys and _is_matched(each)]

    def described(self, effect: RecordedEffect) -> EarlierCall:
        """A call with its arguments and its context, for display."""
        return self._checked(effect, {}, ())

    def has_started(self, child: Send) -> bool:
        """True if the history proves that this child has existed."""
        return child.key in self.replies or child.key in self._answers

    def runs_of(self, child: Send) -> set[str]:
        """The ids of the runs that the history knows as this child."""
        reply = self.replies.get(child.key)
        # If this run is a fork that has repeated a kept start, no reply may have told the new id.
        restarted = id_of_message(self._run_id, child.key)
        return {restarted, *(each.run_id for each in (child, child.earlier, reply) if each)}

    def unfinished_children(self) -> list[Send]:
        """The starts of the children that have not completed, as far as the run knows."""
        return [
            send
            for send in (each.command for each in self.effects)
            if isinstance(send, Send) and isinstance(send.message, StartChild)
            if send.key not in self.outcomes and not self.is_refused(send)
        ]

    def finished(self, *, only_own: bool = False) -> list[StepKey]:
        """The calls that have completed or have checkpoints. With ``only_own``, those that a fork
        has taken from its origin are left out.
        """
        if not only_own:
            inherited = [call.key for call in self.unclaimed if call.is_reused]
            done = self.outcomes.keys() | self.checkpointed
            return [each.key for each in self.effects if each.key in done] + inherited
        return [
            each.key
            for each in self.effects
            if (each.key in self.outcomes or each.key in self.checkpointed)
            and each.position >= self.fork_position
            # A command whose matched earlier call has an outcome was not executed by this run.
            and not (each.command.earlier and each.command.earlier.outcome)
        ]

    def has_moved(self, keys: Collection[StepKey]) -> bool:
        """True if a retry in this run's history has numbered one of these steps out of sequence.

        The calls of a step are normally numbered 0, 1, 2 and so on within their task. A fork can
        reproduce any other numbering only with the list from ``checked_calls``.
        """
        if not self._is_checked:
            return False
        next_occurrence = Counter[object]()
        for key in (each.key for each in self.every if each.is_step):
            path, name, occurrence = key
            expected = next_occurrence[path, name]
            if key in keys and occurrence != expected:
                return True
            next_occurrence[path, name] = max(expected, occurrence + 1)
        return False

    def earlier_calls(
        self, position: int, resumed: Collection[StepKey], joins: Mapping[str, RunId]
    ) -> tuple[EarlierCall, ...]:
        """What a retry that matches by arguments must know about the calls from this activation on.

        Args:
            position: the number of activations that the retry keeps.
            resumed: the steps that it resumes whatever their arguments are.
            joins: the runs that continue the work of unfinished children, by workflow id.
        """
        restarted = self._restarted(joins)
        later = [x for x in self.effects if x.position >= position and x.key not in self.cleanup]
        unclaimed = [without_later_fields(call, REUSED_CALLS) for call in self.unclaimed]
        calls = [self.as_earlier(each, joins) for each in later] + unclaimed
        reused_names = {_name_of(call) for call in calls if call.is_reused}
        wanted = []
        for call in calls:
            if call.is_reused and call.target in restarted:
                continue  # the restarted child needs this message again
            passes_on_key = call.first_key and call.key not in resumed
            # List a call if a call of its name is reused, or if it has checkpoints or a key to pass
            # on.
            if _name_of(call) in reused_names or call.key in self.checkpointed or passes_on_key:
                wanted.append(call)
        return tuple(evolve(call, number=number) for number, call in enumerate(wanted))

    def checked_calls(
        self, point: ForkPoint, resumed: Collection[StepKey], joins: Mapping[str, RunId]
    ) -> tuple[EarlierCall, ...]:
        """The earlier calls for a retry that uses strict matching (``call_matching``).

        Unlike ``earlier_calls``, the list includes the calls that will be repeated, so that the
        retry can tell them from similar finished calls. It is empty if there is no result to reuse,
        no decision to ask for, and no idempotency key to pass on.
        """
        restarted = self._restarted(joins)
        calls = {each.number: self._checked(each, joins, restarted) for each in self.calls()}
        calls |= self._with_roles(calls, point)
        later = [
            self._with_doubt(calls[x.number])
            for x in self.every
            if x.position >= point.position and x.number in calls
        ]
        later += self._unclaimed_as_checked()
        later = [self._with_question(call) for call in later]
        if not any(
            x.is_reused or x.needs_decision or (x.first_key and x.key not in resumed) for x in later
        ):
            return ()
        counts = Counter(map(_sameness, (*calls.values(), *self.unclaimed)))
        pending = self._pending_at(point, calls)
        return tuple(
            evolve(call, number=number, is_unique=call.is_unique and counts[_sameness(call)] == 1)
            for number, call in enumerate((*pending, *later))
        )

    def _unclaimed_as_checked(self) -> list[EarlierCall]:
        """The unclaimed calls, in the form in which a checked retry gets them."""
        used_keys = {each.key for each in self.every}
        calls = []
        for call in self.unclaimed:
            # An unchecked call has no record of its uniqueness. ``checked_calls`` counts it later.
            checked = evolve(call, is_checked=True, is_unique=call.is_unique or not call.is_checked)
            if call.key in used_keys and not call.is_message:  # another call has taken its key
                checked = evolve(checked, first_key="")
            calls.append(checked)
        return calls

    def _pending_at(self, point: ForkPoint, calls: Mapping[int, EarlierCall]) -> list[EarlierCall]:
        """The calls before the fork point that never completed, and that the retry executes again.

        ``calls`` is indexed by the number of the command.
        """
        settled = self.settled_before(point)
        pending = []
        for effect in self.every:
            call = calls.get(effect.number)
            if call is None or effect.position >= point.position or effect.key in self.outcomes:
                continue
            if effect.key in point.redo or effect.key not in settled:
                pending.append(
                    evolve(call, is_kept=True, first_key="", run_id="", has_checkpoints=False)
                )
        return pending

    def _with_doubt(self, call: EarlierCall) -> EarlierCall:
        """Offer the result of a call that a saga may or may not have compensated."""
        if (outcome := self.unaccounted.get(call.key)) is None:
            return call
        reply = self.replies.get(call.key)
        run_id = reply.run_id if reply and _name_of(call).startswith("start ") else ""
        return evolve(
            call, outcome=outcome, run_id=run_id, role=CallRole.CLOSING, may_be_undone=True
        )

    def _with_question(self, call: EarlierCall) -> EarlierCall:
        """Mark a call if this retry must ask the user about it.

        It asks about a closing call, which may have needed the failed work (``publish()`` after a
        loop), and about cleanup that has handled a batch of items (``finally: flush(rows)``).
        """
        if call.is_handling and call.key in self.cleanup and elements_of(call):
            call = evolve(call, role=CallRole.CLEANUP_BATCH)
        may_ask = call.role in (CallRole.CLOSING, CallRole.CLEANUP_BATCH)
        return evolve(call, needs_decision=may_ask)

    def _with_roles(
        self, calls: Mapping[int, EarlierCall], point: ForkPoint
    ) -> dict[int, EarlierCall]:
        """Give each call its ``CallRole``, which says how it relates to the failed calls.

        Only the failures that the retry repeats count.
        """
        repeated = {
            key: position
            for key, position in failed_calls(self.history).items()
            if not point.reaches(position) and key not in self.outcomes
        }
        made = {
            x.number: MadeCall(calls[x.number], x.command.site, x.position, repeated.get(x.key))
            for x in self.every
            if x.number in calls
        }
        roles = zip(made, roles_of(list(made.values())), strict=True)
        return {number: evolve(calls[number], role=role) for number, role in roles}

    def _checked(
        self, effect: RecordedEffect, joins: Mapping[str, RunId], restarted: Collection[str]
    ) -> EarlierCall:
        """Like ``as_earlier``, with the additional fields that checked matching needs.

        Cleanup, compensated calls and messages to a restarted child lose their outcome, because the
        retry must execute them again.
        """
        call = self.as_earlier(effect, joins)
        note = effect.command.note or CallNote()
        is_cleanup = effect.key in self.cleanup
        is_for_restarted_child = call.target in restarted and call.is_reused
        if is_cleanup or effect.key in self._undone or is_for_restarted_child:
            call = evolve(call, outcome=None, run_id="", first_key="")
        is_resumable = bool(call.first_key) and not call.outcome
        return evolve(
            call,
            is_checked=True,
            context=note.context,
            is_handling=note.is_handling or is_cleanup,
            is_known=self._level >= CHECKED_RETRIES or effect.command.note is not None,
            is_unique=True,
            has_checkpoints=is_resumable and call.key in self.checkpointed,
        )

    def settled_before(self, point: ForkPoint) -> set[StepKey]:
        """The calls whose end the fork keeps."""
        received = self.history[: point.received]
        events = [event for one in received for event in one.events]
        commands = (each for one in self.history[: point.position] for each in one.commands)
        return {
            *(x.step for x in events if isinstance(x, StepEnded | StepCompleted)),
            *(x.key for x in events if isinstance(x, ReplyReceived)),
            *(x.step for x in commands if isinstance(x, CancelStep)),
        }

    def _restarted(self, joins: Mapping[str, RunId]) -> set[str]:
        """The children that start again, and so need their messages again."""
        starts = [
            (x.key, x.command.target)
            for x in self.every
            if _is_child(x) and isinstance(x.command, Send)
        ]
        completed = {target for key, target in starts if key in self.outcomes}
        return {target for _, target in starts} - joins.keys() - completed

    def as_earlier(self, effect: RecordedEffect, joins: Mapping[str, RunId]) -> EarlierCall:
        """Describe a call for a fork. Its number is 0 until the caller has built the whole list."""
        call = effect.command
        outcome = self.outcomes.get(effect.key)
        first_key = ""
        if call.earlier and call.earlier.key == effect.key:  # this run has itself resumed the call
            first_key = call.earlier.first_key
        if isinstance(call, ScheduleStep):
            if not first_key and not call.starts_over_in(self._run_id):  # resumed by its place
                first_key = self._resumed.get(call.step, "")
            first_key = first_key or key_prefix_of(self._run_id, self._level, call)
            return EarlierCall(0, call.step, call.arguments, outcome, first_key=first_key)
        reply = self.replies.get(call.key)
        run_id = ""
        if isinstance(call.message, StartChild):
            run_id = reply.run_id if reply and outcome else joins.get(call.target, "")
        elif isinstance(call.message, SendUpdate) and not (reply or self.is_refused(call)):
            # An unanswered update may have been applied, so the retry must send the same id.
            first_key = call.message.id or first_key or id_of_message(self._run_id, call.key)
        else:
            first_key = ""
        # ``given`` has the arguments as the code passed them, if the owner has added defaults.
        arguments = call.given or payload_of(call.message)
        return EarlierCall(0, call.key, arguments, outcome, call.target, run_id, first_key)


def _cleanup(end: Command | None, events: Sequence[RunEvent]) -> set[StepKey]:
    """The calls that the run has recorded as cleanup. There are none if one of them has failed the
    run, because they are then just as likely a fallback that did not finish.
    """
    calls = set(end.cleanup if isinstance(end, FailRun | RunEndedCancelled) else ())
    if calls and isinstance(end, FailRun):
        errors = [
            e.outcome.failure for e in events if isinstance(e, ReplyReceived) and e.key in calls
        ]
        errors += [e.failure for e in events if isinstance(e, StepEnded) and e.step in calls]
        final_errors = {(x.error_type, x.message) for x in (end.failure, end.failure.cause) if x}
        if any(error and (error.error_type, error.message) in final_errors for error in errors):
            return set()
    return calls


def _is_matched(effect: RecordedEffect) -> bool:
    """False for the messages that a retry sends without looking for an earlier one."""
    send = effect.command
    if not isinstance(send, Send):
        return True
    # ``Wanted.NONE`` means that the code awaits no answer, as for an automatic cancellation.
    return send.wanted is not Wanted.NONE and not isinstance(send.message, AwaitEnd)


def _name_of(call: EarlierCall) -> str:
    _, name, _ = call.key
    return name


def _sameness(call: EarlierCall) -> tuple[object, ...]:
    """A key that is equal for calls that a retry cannot tell apart.

    The generated id of a child is left out, because the retry generates a different id.
    """
    has_generated_id = _GENERATED_ID.fullmatch(call.target) and _name_of(call).startswith("start ")
    target = "" if has_generated_id else call.target
    return call.kind, target, comparable(call.arguments), *sorted(context_in(call).items())


def _is_child(effect: RecordedEffect) -> bool:
    return isinstance(effect.command, Send) and isinstance(effect.command.message, StartChild)


def _fork_position(run_id: RunId, events: Sequence[Sequence[RunEvent]]) -> int:
    """The activation in which a fork has left its origin. 0 for other runs."""
    for position, given in enumerate(events):
        if any(isinstance(event, Forked) and event.run_id == run_id for event in given):
            return position
    # A fork that has not received its ``Forked`` event yet has only inherited activations.
    first = events[0][0] if events else None
    return len(events) if isinstance(first, RunStarted) and first.origin else 0


def _given(run_id: RunId, events: Sequence[RunEvent]) -> tuple[EarlierCall, ...]:
    """The earlier calls with which the run has started."""
    for event in events:
        if isinstance(event, RunStarted) and event.origin and event.origin.run_id == run_id:
            return event.origin.earlier
        if isinstance(event, Forked) and event.run_id == run_id:
            return event.earlier
    return ()


def names_of(keys: Sequence[StepKey]) -> str:
    """List the first few calls for a message."""
    names = ", ".join(islice(map(describe_key, keys), _NAMES_MAX))
    return names + (f" and {len(keys) - _NAMES_MAX} more" if len(keys) > _NAMES_MAX else "")
