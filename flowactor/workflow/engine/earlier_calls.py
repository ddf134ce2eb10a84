"""Applies the rule of ``call_matching`` to the calls of a retry, and the operator's decisions.

A retry is a new run that gets a list of the failed run's steps and messages, the *earlier calls*.
After repeating a failed call, a task is in a *repair*: it makes the calls that the error had
skipped. A *doubt* arises if a new call may or may not repeat finished work. This module connects
the rule to the tasks of a running workflow. For example, when a retry awaits ``pay("cid")``:

1. ``claim`` looks for the equal calls of the failed run, which is the retry's *origin*.
2. ``Matching.judge`` picks the finished one, and the step's command gets a note with its number.
3. The state machine completes the step with the earlier result, and no attempt is started.

A replay follows these notes instead of applying the rule again, so it never has a doubt.

A doubt makes the activation unrecordable, and the owner parks the run. The decision arrives in the
inbox, and the activation is then executed again. So a call that the operator reruns can get fresh
random values, although the code draws them before the call.

A call that resumes a failed step takes the key of that step, because the checkpoints and the
original idempotency key belong to it. Other calls skip those keys.

A key is (task path, name, occurrence). An earlier call has an ``outcome`` only if it completed. It
``is_kept`` if it was made before the point where the retry begins, and is executed again. A match
is ``EQUAL``, ``CHOSEN`` (an operator reuses it despite other values), or ``CHANGED`` (the new call
runs in its place).

A retry has the random seed of its origin. A repair that draws a random id may therefore get the id
that a later item has already used. ``_has_drawn`` detects that risk, and ``_draw_afresh`` and
``_reseed`` avoid it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from attrs import define, evolve, field

from flowactor.codec.payloads.context_envelope import context_of, encode_context
from flowactor.codec.record_layouts import without_later_fields
from flowactor.errors import DeterminismViolation
from flowactor.identity import StepKey, describe_key
from flowactor.machine.commands import CallNote, Likeness, ScheduleStep, Send
from flowactor.machine.events import CallDecided, CallRole, EarlierCall
from flowactor.machine.forks.decisions import END, parts_of, question, question_about_end
from flowactor.machine.level import REUSED_CALLS
from flowactor.workflow.engine.call_matching import (
    AfterRepair,
    Doubt,
    Evidence,
    Matching,
    TaskCursor,
)
from flowactor.workflow.engine.calls_by_arguments import meaning_of
from flowactor.workflow.engine.item_values import ANY_TARGET
from flowactor.workflow.engine.retry_questions import explanation, shown_calls
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.engine.tasks import Task

if TYPE_CHECKING:
    from flowactor.workflow.engine.scheduler import Scheduler


class UndecidedCall(DeterminismViolation):
    """A retry cannot tell whether a call repeats finished work."""

    def __init__(self, text: str, without_values: str) -> None:
        super().__init__(text)
        self.without_values: Final = without_values


class Claim(NamedTuple):
    """The key and the note of a call, and the earlier call whose arguments and work it takes."""

    key: StepKey
    note: CallNote | None
    earlier: EarlierCall | None = None


@define
class _Branch:
    """A task of the retry. ``drawn`` is the state of its generator when its repair began."""

    path: tuple[int, ...]
    random: Callable[[], Random]
    place: TaskCursor
    parent: "_Branch | None" = field(repr=False)
    drawn: int = 0

    def note_state(self) -> None:
        self.drawn = hash(self.random().getstate())

    @property
    def lineage(self) -> list["_Branch"]:
        return [self, *(self.parent.lineage if self.parent else ())]


class EarlierCalls:
    """The earlier calls of a retry.

    Attributes:
        doubt: set if the current activation must not be recorded.
    """

    def __init__(
        self, calls: Sequence[EarlierCall], scheduler: "Scheduler", warn: Callable[..., Any]
    ) -> None:
        self.doubt: UndecidedCall | None = None
        self._scheduler: Final = scheduler
        self._warn: Final = warn
        self._matching: Final = Matching([call for call in calls if not call.is_kept])
        self._reserved: Final = {x.key for x in calls if _resumes_step(x) and not x.is_kept}
        self._by_meaning: Final[dict[tuple[str, bool], dict[bytes, list[EarlierCall]]]] = {}
        self._branches: Final[dict[tuple[int, ...], _Branch]] = {}
        self._decisions: dict[tuple[str, str], CallDecided] = {}
        self._reruns: Final[list[CallDecided]] = []
        # Generators that are reseeded for this activation, with the states to restore after it.
        self._states: Final[list[tuple[Random, Any]]] = []
        self._notes: dict[tuple[object, ...], deque[CallNote | None]] | None = None
        self._warned: Final[set[tuple[str, bool]]] = set()
        for task in scheduler.tasks:
            self.spawned(task, None)
        self._matching.repeated.extend(call for call in calls if call.is_kept)
        for call in calls:
            if call.is_kept and (branch := self._branches.get(call.key[0])):
                branch.place.latest = call
                self._begin_repair(branch, call)

    def spawned(self, task: Task, spawner: Task | None) -> None:
        """Note a task. Without a ``spawner``, it makes the calls of the task with the same path."""
        is_main = task.path == self._scheduler.root_path
        parent = self._branches.get(spawner.path if spawner else task.path[:-1])
        # The failure may not have been a call, but a promise or a deadline.
        place = evolve(parent.place) if parent and spawner else TaskCursor(task.path, -1, is_main)
        branch = _Branch(task.path, lambda: self._scheduler.random_of(task), place, parent)
        self._branches[task.path] = branch
        if place.is_repairing:
            branch.note_state()
        self._draw_afresh(branch)

    def begin(self, decisions: Sequence[CallDecided]) -> None:
        """Prepare for an activation that has these decisions."""
        self._notes = None
        while self._states:
            generator, state = self._states.pop()
            generator.setstate(state)
        self._decisions = {(each.run_id, each.call): each for each in decisions}
        self._reruns[:] = [each for each in decisions if not each.reuses]
        for branch in self._branches.values() if self._reruns else ():
            self._draw_afresh(branch)

    def _draw_afresh(self, branch: _Branch) -> None:
        """For one activation, replace the random values of a task whose call is rerun. Later calls
        then draw the same values as in the origin.
        """
        for decision in self._reruns:
            path, _ = parts_of(decision.call)
            is_above = path[: len(branch.path)] == branch.path
            if path == branch.path or (is_above and branch.place.failed is not None):
                self._states.append((generator := branch.random(), generator.getstate()))
                generator.seed(f"{decision.run_id}/{branch.path}/{decision.call}")
                return

    def claim(
        self,
        task: Task,
        new: EarlierCall,
        signature: Signature | None,
        note: CallNote | None,
        declared: AfterRepair | None,
    ) -> Claim:
        """Match a call, which has the task's next key. A step may get another key."""
        branch = self._branches[task.path]
        note = note or CallNote()
        new = evolve(new, context=note.context, is_handling=note.is_handling)
        decision = self._decisions.pop((self._scheduler.info.run_id, self._name_of(new)), None)
        if decision and decision.is_for_remaining:
            self._matching.for_remaining[new.kind] = decision
        if recorded := self._recorded_note(new):
            call = self._matching.left.get(recorded.earlier)
            likeness = recorded.likeness
        else:
            call, likeness = self._choose(branch, new, signature, decision, declared)
        key = new.key if new.is_message else self._key_for(task, new.key, call)
        standing = decision or self._matching.for_remaining.get(new.kind)
        may_rerun = declared == "rerun" or (standing is not None and not standing.reuses)
        chosen = call if likeness is Likeness.CHOSEN else None
        self._matching.note_call(branch.place, new, chosen, is_rerun=may_rerun and call is None)
        self._matching.take(branch.place, call)
        if call is None:
            return Claim(key, None if note == CallNote() else note)
        if likeness is Likeness.CHOSEN:
            self._reseed(branch, key)
            if (other := self._branches.get(call.key[0], branch)) is not branch:
                self._reseed(other, key)
        if call.outcome is None and not call.is_handling:
            self._begin_repair(branch, call)
        if call.outcome is not None and likeness is not Likeness.CHANGED:
            self._report_reuse(key, call, is_intended=bool(declared or standing))
        note = evolve(note, earlier=call.number, likeness=likeness)
        return Claim(key, note, None if likeness is Likeness.CHANGED else call)

    def _report_reuse(self, key: StepKey, call: EarlierCall, *, is_intended: bool) -> None:
        """Log the first reused call of each step, and its first undecided closing call."""
        may_be_outdated = call.role is CallRole.CLOSING and not is_intended
        if (key[1], may_be_outdated) in self._warned:
            return
        self._warned.add((key[1], may_be_outdated))
        if may_be_outdated:
            self._warn(
                "the retry does not run %s, which had finished, although it ran without the"
                ' repaired work. To choose, give the step after_repair="rerun" or "reuse"',
                describe_key(key),
            )
        else:
            self._warn("the retry does not run %s, which had finished", describe_key(key))

    def check_end(self) -> None:
        """Raise ``UndecidedCall`` if the retry may not complete, because it has left out work."""
        left_out = self._matching.left_out()
        if left_out and (self._scheduler.info.run_id, END) not in self._decisions:
            steps = ", ".join(dict.fromkeys(call.key[1] for call in left_out))
            raise UndecidedCall(
                question_about_end(shown_calls(left_out)),
                question_about_end(f"calls of {steps:.500}"),
            )

    def _reseed(self, branch: _Branch, key: StepKey) -> None:
        """A call with other values was reused. It may have had the random values that this task
        would draw next.
        """
        generator = branch.random()
        self._states[:] = [each for each in self._states if each[0] is not generator]
        generator.seed(f"{self._scheduler.info.run_id}/{branch.path}/{describe_key(key)}")

    def _begin_repair(self, branch: _Branch, failed: EarlierCall) -> None:
        """The error may have ended the task's spawners too."""
        for each in branch.lineage:
            each.place.is_repairing = True
            each.place.failed = failed
            each.note_state()
            for generator, state in self._states:
                if generator is each.random():
                    each.drawn = hash(state)

    def _recorded_note(self, new: EarlierCall) -> CallNote | None:
        """None unless this is a replay. A message may also have been recorded later."""
        if self._notes is None:
            self._notes = {}
            for each in self._scheduler.recorded or ():
                if isinstance(each, ScheduleStep | Send):
                    key = each.key if isinstance(each, Send) else each.step[:2]
                    self._notes.setdefault(key, deque()).append(each.note)
        notes = self._notes.get(new.key if new.is_message else new.key[:2])
        if notes or (self._scheduler.recorded is not None and not new.is_message):
            return (notes.popleft() if notes else None) or CallNote()
        return None

    def _key_for(self, task: Task, key: StepKey, call: EarlierCall | None) -> StepKey:
        """The key of the resumed step if it is in this task, or else the next unreserved key."""
        path, name, count = key
        if call and call.key in self._reserved and call.key[0] == path:
            key = call.key
        else:
            while key in self._reserved:
                key = path, name, key[2] + 1
        task.keys[name] = max(count, key[2] + 1)
        return key

    def _choose(
        self,
        branch: _Branch,
        new: EarlierCall,
        signature: Signature | None,
        decision: CallDecided | None,
        declared: AfterRepair | None,
    ) -> tuple[EarlierCall | None, Likeness]:
        """Match a call that has no recorded note. An unresolved doubt is left in ``doubt``."""
        place = branch.place
        matching = self._matching
        known = Evidence(
            self._equal_to(new, signature),
            has_drawn=self._has_drawn(branch, new),
            declared=declared,
        )
        verdict = matching.judge(place, new, known)
        if isinstance(verdict, EarlierCall) and verdict.has_work and verdict in known.equal:
            if not verdict.is_known and new.context:
                verdict = Doubt("its history has neither contexts nor captured data", verdict)
            elif not verdict.is_reused and verdict.key[0] != new.key[0]:
                verdict = Doubt("another branch has recorded its checkpoints", None)
        if not isinstance(verdict, Doubt):
            return verdict, Likeness.EQUAL if verdict in known.equal else Likeness.CHANGED
        resolved = matching.resolve(place, new, known, verdict, decision)
        # Older versions did not ask about batches, and a replay must send what they have sent.
        was_sent = verdict.is_batch and self._scheduler.recorded is not None
        if resolved is None and self.doubt is None and not was_sent:
            lines = explanation(new, verdict, matching, place, signature.names if signature else ())
            self.doubt = _undecided(self._name_of(new), lines, verdict)
        return resolved or (None, Likeness.EQUAL)

    def _name_of(self, new: EarlierCall) -> str:
        """The key that the call gets as a new call."""
        path, name, count = new.key
        while not new.is_message and (path, name, count) in self._reserved:
            count += 1
        return describe_key((path, name, count))

    def _has_drawn(self, branch: _Branch, new: EarlierCall) -> bool:
        """An earlier retry may have moved a call, with this task's values, to another task."""
        fresh = [generator for generator, _ in self._states]
        matching = self._matching
        return any(
            each.place.failed is not None
            and each.random() not in fresh
            and each.drawn != hash(each.random().getstate())
            and (
                any(map(matching.has_calls_below, (each.place.path, each.path)))
                or matching.has_value_of_another(new, each.place.failed)
            )
            for each in branch.lineage
        )

    def _equal_to(self, new: EarlierCall, signature: Signature | None) -> list[EarlierCall]:
        """The unmatched calls with the same name, arguments, context and target."""
        level = self._scheduler.level
        if (by_meaning := self._by_meaning.get(new.kind)) is None:
            by_meaning = self._by_meaning[new.kind] = {}
            for call in self._matching.of_kind(new.kind):
                meaning = meaning_of(call.arguments, signature, level) + _context_of(call)
                by_meaning.setdefault(meaning, []).append(call)
        if not by_meaning:
            return []
        meaning = meaning_of(new.arguments, signature, level)
        found = by_meaning.get(meaning + _context_of(new), [])
        found[:] = [call for call in found if call.number in self._matching.left]
        if new.context:
            found = found + [call for call in by_meaning.get(meaning, ()) if not call.is_known]
        left = self._matching.left
        return [x for x in found if x.number in left and new.target in (x.target, ANY_TARGET)]


def _context_of(call: EarlierCall) -> bytes:
    return encode_context(context_of(call.arguments)) if call.is_message else call.context


def _resumes_step(call: EarlierCall) -> bool:
    return bool(call.first_key) and call.outcome is None and not call.is_message


def _undecided(name: str, lines: Iterable[str], doubt: Doubt) -> UndecidedCall:
    rival = describe_key(doubt.rival.key) if doubt.rival else None
    values = "".join(f"\n{line}" for line in lines)
    return UndecidedCall(question(name, doubt.why, rival, values), question(name, doubt.why, rival))


def as_recorded(call: EarlierCall | None) -> EarlierCall | None:
    """The form of a claimed call in a command, which already has the arguments."""
    return call and evolve(without_later_fields(call, REUSED_CALLS), arguments=b"")
