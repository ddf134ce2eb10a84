"""Finds the idempotency keys that a fork gives to the steps that it resumes.

Suppose that a bank has charged a card, but its answers were lost until the step ran out of
attempts. The bank recognizes a retry only if it comes with the same key. On the other hand, a
service that has refused a call may repeat that refusal for as long as it gets the same key. Only
the operator knows which is the case, so ``keys="new"`` is an option. Keeping is the default.

**A kept key is the one that the call had last**, whereas ``original_key`` is its first. If a card
was declined under one key, and a retry with a new key then timed out, the payment may exist under
the second key.

**A change must preserve** these rules (``tests/features/repair/test_kept_keys.py``):

- A call that has completed, or that a saga has compensated, never passes on its key here.
  ``unknown_outcomes`` lists the calls that the fork must ask about.
- A key is passed on with its arguments, which ``workflow.engine.retries.kept_arguments`` compares.
- The keys depend only on the origin's history, so a retry that is repeated after a restore gets the
  same keys.
"""

from collections.abc import Iterator, Sequence
from typing import Final, Literal

from attrs import evolve

from flowactor.identity import RunId, StepKey
from flowactor.levels import STABLE_KEYS
from flowactor.machine.commands import CancelStep, ScheduleStep
from flowactor.machine.events import EarlierCall, Forked, KeptKey, RunEvent, RunStarted, StepEnded
from flowactor.machine.execution.call_identities import digest_of, key_of_step, key_prefix_of
from flowactor.machine.forks.lineage import key_sources
from flowactor.machine.forks.plan import ForkPlan
from flowactor.workflow.forks.effects import RecordedRun
from flowactor.workflow.forks.finished_work import RunWork

Keys = Literal["keep", "new"]
"""Which idempotency keys a fork gives to the steps that it resumes."""

ABOUT_NEW_KEYS: Final = (
    "Choose new keys only if the failed calls had no effect, and either the service would repeat"
    " its refusal for the same key, or your fix changes what they send."
)


class UnfinishedSteps:
    """The calls of steps that a run has neither completed nor compensated.

    Attributes:
        calls: their commands, in order.
        forked: the run's own ``Forked`` event, if it is a fork.
    """

    def __init__(self, run: RecordedRun, work: RunWork) -> None:
        self._run_id: Final = run.run_id
        self._work: Final = work
        self._history: Final = work.history
        self._events: Final = work.events
        self._level: Final = next(e.level for e in self._events if isinstance(e, RunStarted))
        forks = (event for event in self._events if isinstance(event, Forked))
        self.forked: Final = next((event for event in forks if event.run_id == run.run_id), None)
        self.calls: Final = {
            effect.key: effect.command
            for effect in work.effects
            if isinstance(effect.command, ScheduleStep) and effect.key not in work.outcomes
        }

    def last_keys(self) -> list[KeptKey]:
        """The key that each call had last. If the run is a fork, this includes the calls that it
        would have resumed, but has not reached.
        """
        forked = self.forked
        keys = []
        used = set[StepKey]()  # the step keys of its calls, and of the calls that these repeat
        for call, key in self.keys_of_calls():
            used |= {call.step, call.earlier.key} if call.earlier else {call.step}
            if call.step in self.calls:
                keys.append(key)
        inherited = {(x.step, x.first_key): x for x in forked.kept_keys} if forked else {}
        resumed = dict(forked.resumed) if forked else {}
        unclaimed = filter(_is_resumable, self._work.unclaimed)
        unreached = {(x.key, x.first_key): (x.arguments, x.context) for x in unclaimed}
        for step, first_key in resumed.items():
            if step not in used:
                unreached.setdefault((step, first_key), (b"", b""))
        for (step, prefix), (arguments, context) in unreached.items():
            kept = inherited.get((step, prefix)) or inherited.get((step, ""))
            kept = kept or kept_key(step, self._key(step, prefix), arguments, context)
            keys.append(evolve(kept, first_key=prefix if step in used else ""))
            used.add(step)
        return keys

    def keys_of_calls(self) -> Iterator[tuple[ScheduleStep, KeptKey]]:
        """Yield each call of a step with the key that it had last. Completed calls have none."""
        forked = self.forked
        inherited = {(x.step, x.first_key): x for x in forked.kept_keys} if forked else {}
        resumed = dict(forked.resumed) if forked else {}
        ended_earlier = self._ended_before(forked) if forked else set()
        for caller, call in self._calls_with_callers():
            step = call.step
            if step in self._work.completed:
                yield call, KeptKey(step, "")
                continue
            if call.note and call.note.choice:
                key = call.note.choice.key
            else:
                sources = key_sources(call, is_listed=step in resumed or step in ended_earlier)
                key = next((kept.key for kept in map(inherited.get, sources) if kept), "")
            run_id = caller if step in ended_earlier else self._run_id
            key = key or self._key(step, key_prefix_of(run_id, self._level, call))
            yield call, kept_key(step, key, call.arguments, call.note.context if call.note else b"")

    def _key(self, step: StepKey, prefix: str) -> str:
        if self._level < STABLE_KEYS:  # the prefix is a run id
            return key_of_step(prefix, step, "")
        return key_of_step(self._run_id, step, prefix)

    def _calls_with_callers(self) -> Iterator[tuple[RunId, ScheduleStep]]:
        """Yield each call of a step with the run that made it, which may be an ancestor."""
        caller = self._run_id
        for activated in self._history:
            for event in activated.events:
                if isinstance(event, Forked):
                    caller = event.run_id
                elif isinstance(event, RunStarted) and event.origin:
                    caller = event.origin.run_id
            for command in activated.commands:
                if isinstance(command, ScheduleStep):
                    yield caller, command

    def _ended_before(self, forked: Forked) -> set[StepKey]:
        """The calls whose failure or cancellation this fork has copied from its origin."""
        copied = self._history[: self._work.fork_position]
        return _ended_in(
            self._events[: self._events.index(forked) + forked.replayed],
            [command for activated in copied for command in activated.commands],
        )


def kept_key(step: StepKey, key: str, arguments: bytes, context: bytes) -> KeptKey:
    """A key, with the values for which it was used."""
    digest = arguments and digest_of(payload=arguments)
    return KeptKey(step, key, digest, arguments=arguments, context=context)


def _is_resumable(call: EarlierCall) -> bool:
    return bool(call.first_key) and not (call.is_message or call.outcome)


def _ended_in(events: Sequence[RunEvent], commands: Sequence[object]) -> set[StepKey]:
    """The steps that have failed or were cancelled."""
    return {x.step for x in (*events, *commands) if isinstance(x, StepEnded | CancelStep)}


def with_kept_keys(plan: ForkPlan, steps: UnfinishedSteps) -> ForkPlan:
    """Give the steps that a fork resumes the keys that they had last."""
    forked = plan.forked
    resumed = {step for step, _ in forked.resumed}
    resumed |= {call.key for call in plan.own_earlier if call.first_key}
    # A failure that the fork keeps passes on its key too, because a later retry may repair it.
    passed_on = resumed | _ended_in(plan.events, plan.commands)
    # The fork's replay compares the arguments of the calls that it copies.
    copied = {call.step for call in plan.commands if isinstance(call, ScheduleStep)}
    kept = tuple(
        evolve(key, arguments=b"") if key.step in copied and not key.first_key else key
        for key in steps.last_keys()
        if key.step in passed_on
    )
    return plan.with_forked(evolve(forked, kept_keys=kept))


def without_kept_arguments(plan: ForkPlan, *, only_unknown: bool = False) -> ForkPlan:
    """Shrink a plan by leaving only the digests of the arguments that belong to its kept keys, or
    of just the arguments of its checkpointed calls and its calls of unknown outcome.
    """

    def shrunk(event: RunEvent) -> RunEvent:
        if not isinstance(event, Forked):
            return event
        if unknown := event.unknown:
            calls = (evolve(x, kept=evolve(x.kept, arguments=b"")) for x in unknown.calls)
            event = evolve(event, unknown=evolve(unknown, calls=tuple(calls)))
        if checkpointed := event.checkpointed:
            shorter = tuple(evolve(x, arguments=b"") for x in checkpointed.calls)
            event = evolve(event, checkpointed=evolve(checkpointed, calls=shorter))
        if only_unknown:
            return event
        return evolve(event, kept_keys=tuple(evolve(x, arguments=b"") for x in event.kept_keys))

    kept = tuple(evolve(one, events=tuple(map(shrunk, one.events))) for one in plan.kept)
    return evolve(plan, kept=kept, inbox=tuple(map(shrunk, plan.inbox)))
