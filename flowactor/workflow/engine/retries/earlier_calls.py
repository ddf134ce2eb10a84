"""Applies the rule of ``call_matching`` to the calls of a retry, and the operator's decisions.

A match is ``EQUAL``, ``CHOSEN`` (an operator reuses it despite other values), or ``CHANGED`` (the
new call runs in its place).

This module connects the rule to the tasks of a running workflow. For example, when a retry awaits
``pay("cid")``:

1. ``claim`` looks for the equal calls of the retry's origin.
2. ``Matching.judge`` picks the finished one, and the step's command gets a note with its number.
3. The state machine completes the step with the earlier result, and no attempt is started.

A replay follows these notes instead of applying the rule again, so it never has a doubt.

A doubt makes the activation unrecordable, and the run is suspended. The operator's decision arrives
as an event, and the activation is then executed again. So a call that the operator reruns can get
fresh random values, although the code draws them before the call.

A call that resumes a failed step takes the key of that step, because the checkpoints and the
original idempotency key belong to it. Other calls skip those keys.

A retry has the random seed of its origin. A repair that draws a random id may therefore get the id
that a later item has already used. ``_has_drawn`` detects that risk, and ``_draw_afresh`` and
``_reseed`` avoid it.

A change must keep the seed strings and the choice of keys, because recorded retries replay with
them. The tests are in ``tests/features/repair``, such as ``test_decisions.py``.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from attrs import define, evolve, field

from flowactor.codec.changes.compared_values import NewFields
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.payloads.context_envelope import context_of, encode_context
from flowactor.codec.record_layouts import without_later_fields
from flowactor.errors import DeterminismViolation
from flowactor.identity import StepKey, describe_key
from flowactor.levels import REUSED_CALLS
from flowactor.machine.commands import CallNote, Likeness, ScheduleStep, Send
from flowactor.machine.events import CallDecided, EarlierCall
from flowactor.machine.forks.decisions import END, parts_of, question, question_about_end
from flowactor.workflow.engine.recorded_commands import is_same_call
from flowactor.workflow.engine.retries.call_matching import (
    AfterRepair,
    Doubt,
    Evidence,
    Matching,
    TaskCursor,
)
from flowactor.workflow.engine.retries.calls_by_arguments import meaning_of
from flowactor.workflow.engine.retries.item_values import ANY_TARGET
from flowactor.workflow.engine.retries.retry_questions import explanation, shown_calls
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.engine.tasks import Task

if TYPE_CHECKING:
    from flowactor.workflow.engine.scheduler import Scheduler


class UndecidedCall(DeterminismViolation):
    """A retry cannot tell whether a call repeats finished work, or the call whose key it gets."""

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
    """A task of the retry.

    Attributes:
        path: the path of the task in this run. It may be repeating the calls of an earlier task
            with another path, which is ``cursor.path``.
        random: returns the task's random generator, which is created on first use.
        cursor: how far the task has got among the earlier calls.
        parent: the task above it in the tree of tasks, if that is known.
        drawn: a hash of the generator's state when the task's latest repair began, or 0 before the
            first repair. If the hash differs now, the task has drawn a random value since then.
    """

    path: tuple[int, ...]
    random: Callable[[], Random]
    cursor: TaskCursor
    parent: "_Branch | None" = field(repr=False)
    drawn: int = 0

    def note_state(self) -> None:
        self.drawn = hash(self.random().getstate())

    @property
    def lineage(self) -> list["_Branch"]:
        """This task and its ancestors, innermost first."""
        return [self, *(self.parent.lineage if self.parent else ())]


class EarlierCalls:
    """Matches the calls of a retry with the calls of its origin.

    The interpreter calls ``begin`` before each activation, checks ``doubt`` after it, and calls
    ``check_end`` before the run succeeds. The scheduler calls ``spawned`` for each new task, and
    ``RetryState`` calls ``claim`` for each step or message.

    Attributes:
        doubt: set if the current activation must not be recorded.
        keeps_keys: the steps that the retry resumes keep their idempotency keys.
    """

    def __init__(
        self,
        calls: Sequence[EarlierCall],
        scheduler: "Scheduler",
        warn: Callable[..., Any],
        *,
        keeps_keys: bool = False,
        rule: type[Matching] = Matching,
    ) -> None:
        self.doubt: UndecidedCall | None = None
        self.keeps_keys: Final = keeps_keys
        self._scheduler: Final = scheduler
        self._warn: Final = warn
        self._matching: Final = rule([call for call in calls if not call.is_kept])
        # The keys of the unfinished steps that the retry may resume. New calls skip these keys.
        self._reserved: Final = {x.key for x in calls if _resumes_step(x) and not x.is_kept}
        # The index of ``_equal_to``. Its outer key is a call's ``kind``: (name, is a message).
        self._by_meaning: Final[dict[tuple[str, bool], dict[bytes, list[EarlierCall]]]] = {}
        # By kind, the fields that classes have gained since the earlier calls were made.
        self._new_fields: Final[dict[tuple[str, bool], NewFields]] = {}
        self._branches: Final[dict[tuple[int, ...], _Branch]] = {}
        # The unused decisions of this activation, by the run that asked and the name of the call.
        self._decisions: dict[tuple[str, str], CallDecided] = {}
        # All "rerun" decisions of this activation, including any that the origin had received.
        self._reruns: Final[list[CallDecided]] = []
        # Generators that are reseeded for this activation, with the states to restore after it.
        self._states: Final[list[tuple[Random, Any]]] = []
        # The recorded notes that this activation has yet to use. None until the first lookup.
        self._notes: dict[tuple[object, ...], deque[CallNote | None]] | None = None
        self._reported: Final[set[str]] = set()  # the steps whose reuse has been logged
        for task in scheduler.tasks:
            self.spawned(task, spawner=None)
        # The code has already made the kept calls, so they never reach ``claim``. They are executed
        # again, which puts their tasks in a repair from the start.
        self._matching.repeated.extend(call for call in calls if call.is_kept)
        for call in calls:
            path, _, _ = call.key
            if call.is_kept and (branch := self._branches.get(path)):
                branch.cursor.latest = call
                self._begin_repair(branch, call)

    def spawned(self, task: Task, spawner: Task | None) -> None:
        """Note a task. Without a ``spawner``, it makes the calls of the task with the same path."""
        is_main = task.path == self._scheduler.root_path
        parent = self._branches.get(spawner.path if spawner else task.path[:-1])
        if parent and spawner:
            cursor = evolve(parent.cursor)  # a copy, which continues from where the spawner is
        else:
            # The main task may be in a repair without repeating a call, because the failure may
            # have come from a promise or a deadline.
            cursor = TaskCursor(task.path, is_repairing=is_main)
        branch = _Branch(task.path, lambda: self._scheduler.random_of(task), cursor, parent)
        self._branches[task.path] = branch
        if cursor.is_repairing:
            branch.note_state()
        self._draw_afresh(branch)

    def begin(self, decisions: Sequence[CallDecided]) -> None:
        """Prepare for an activation that has these decisions."""
        self._notes = None
        # Undo the previous activation's ``_draw_afresh``. Tasks can share a generator, so the
        # oldest state must be restored last.
        while self._states:
            generator, state = self._states.pop()
            generator.setstate(state)
        self._decisions = {(each.run_id, each.call): each for each in decisions}
        self._reruns[:] = [each for each in decisions if not each.reuses]
        if self._reruns:
            for branch in self._branches.values():
                self._draw_afresh(branch)

    def _draw_afresh(self, branch: _Branch) -> None:
        """For one activation, replace the random values of a task whose call is rerun. Later calls
        then draw the same values as in the origin.
        """
        for decision in self._reruns:
            caller_path, _ = parts_of(decision.call)
            is_caller = caller_path == branch.path
            # An ancestor in a repair may draw the value and pass it down to the caller.
            is_ancestor = caller_path[: len(branch.path)] == branch.path
            if is_caller or (is_ancestor and branch.cursor.failed is not None):
                generator = branch.random()
                self._states.append((generator, generator.getstate()))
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
        """Match a new call with an earlier call, which no other call can match afterwards.

        A doubt is not raised here, where workflow code could catch it. The call is treated as
        unmatched, and ``doubt`` makes the interpreter discard the activation.

        Args:
            task: the caller.
            new: the call, with the task's next key. A step may get another key in the result.
            signature: the types of its arguments, if they are known.
            note: its context, and whether it is cleanup. None if it has nothing to note.
            declared: the ``after_repair`` option of its step.
        """
        branch = self._branches[task.path]
        matching = self._matching
        note = note or CallNote()
        new = evolve(new, context=note.context, is_handling=note.is_handling)

        # 1. Take the operator's decision about this call, if there is one.
        decision = self._decisions.pop((self._scheduler.info.run_id, self._name_of(new)), None)
        if decision and decision.is_for_remaining:
            matching.for_remaining[new.kind] = decision

        # 2. Find the earlier call. Only this part may differ in a replay, because the other parts
        # build the state from which the run continues afterwards.
        if recorded := self._recorded_note(new):
            earlier = matching.left.get(recorded.earlier)  # the number is -1 if nothing matched
            likeness = recorded.likeness
        else:
            earlier, likeness = self._choose(branch, new, signature, decision, declared)
        key = new.key if new.is_message else self._key_for(task, new.key, earlier)

        # 3. Advance the task's cursor. ``check_end`` lets each unmatched rerun account for one
        # finished call that the retry has not made.
        applicable = decision or matching.for_remaining.get(new.kind)
        may_rerun = declared == "rerun" or (applicable is not None and not applicable.reuses)
        chosen = earlier if likeness is Likeness.CHOSEN else None
        matching.note_call(branch.cursor, new, chosen, is_rerun=may_rerun and earlier is None)
        matching.take(branch.cursor, earlier)
        if earlier is None:
            return Claim(key, None if note == CallNote() else note)  # an empty note is not stored

        # 4. Apply the match. Reseeding comes first, because a repair notes the generator's state.
        if likeness is Likeness.CHOSEN:
            self._reseed_both_callers(branch, earlier, key)
        takes_over_work = likeness is not Likeness.CHANGED
        if earlier.outcome is None:
            if not earlier.is_handling:  # repeated cleanup does not begin a repair
                self._begin_repair(branch, earlier)
        elif takes_over_work:
            self._report_reuse(key)
        note = evolve(note, earlier=earlier.number, likeness=likeness)
        return Claim(key, note, earlier if takes_over_work else None)

    def _report_reuse(self, key: StepKey) -> None:
        """Log the first reused call of each step."""
        _, name, _ = key
        if name not in self._reported:
            self._reported.add(name)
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

    def _reseed_both_callers(self, branch: _Branch, earlier: EarlierCall, key: StepKey) -> None:
        """Reseed the task that reuses a call, and the task that made that call in the origin."""
        self._reseed(branch, key)
        earlier_path, _, _ = earlier.key
        earlier_caller = self._branches.get(earlier_path, branch)
        if earlier_caller is not branch:
            self._reseed(earlier_caller, key)

    def _reseed(self, branch: _Branch, key: StepKey) -> None:
        """Give a task a new seed permanently, after a call with other values was reused.

        That call may have had the random values that this task would draw next.
        """
        generator = branch.random()
        # Drop its saved state, or the next ``begin`` would undo the new seed.
        self._states[:] = [(each, state) for each, state in self._states if each is not generator]
        generator.seed(f"{self._scheduler.info.run_id}/{branch.path}/{describe_key(key)}")

    def _begin_repair(self, branch: _Branch, failed: EarlierCall) -> None:
        """Begin a repair in a task and in its ancestors, which the error may have ended too."""
        for each in branch.lineage:
            each.cursor.is_repairing = True
            each.cursor.failed = failed
            each.note_state()
            # A seed from ``_draw_afresh`` is temporary, so note the state that will be restored.
            for generator, state in self._states:
                if generator is each.random():
                    each.drawn = hash(state)

    def _recorded_note(self, new: EarlierCall) -> CallNote | None:
        """In a replay, consume and return the note that was recorded for this call.

        The note is empty if the call had none. Returns None if the call must be matched by the
        rule: this is not a replay, or the call is a message that a later activation has recorded.
        """
        if self._notes is None:
            self._notes = {}
            for command in self._scheduler.replay.recorded or ():
                if isinstance(command, ScheduleStep | Send):
                    # A step's occurrence depends on the match (``_key_for``). So steps are indexed
                    # only by (path, name), and take their notes in order.
                    key = command.key if isinstance(command, Send) else command.step[:2]
                    self._notes.setdefault(key, deque()).append(command.note)
        path, name, _ = new.key
        notes = self._notes.get(new.key if new.is_message else (path, name))
        if notes:
            return notes.popleft() or CallNote()
        is_replay = self._scheduler.replay.recorded is not None
        return CallNote() if is_replay and not new.is_message else None

    def _key_for(self, task: Task, key: StepKey, call: EarlierCall | None) -> StepKey:
        """The key of the resumed step if it is in this task, or else the next unreserved key."""
        path, name, proposed = key
        occurrence = proposed
        if call and call.key in self._reserved and call.key[0] == path:
            key = call.key
            _, _, occurrence = key
        else:
            while key in self._reserved:
                occurrence += 1
                key = path, name, occurrence
        # Set the task's next occurrence. If a step with a lower occurrence was resumed, the
        # proposed key is still free.
        task.keys[name] = max(proposed, occurrence + 1)
        return key

    def _choose(
        self,
        branch: _Branch,
        new: EarlierCall,
        signature: Signature | None,
        decision: CallDecided | None,
        declared: AfterRepair | None,
    ) -> tuple[EarlierCall | None, Likeness]:
        """Match a call that has no recorded note, and return the earlier call and its likeness.

        Without an earlier call, the likeness has no meaning. The first doubt that no decision or
        declaration resolves is stored in ``doubt``.
        """
        cursor = branch.cursor
        matching = self._matching
        evidence = Evidence(
            self._equal_to(new, signature),
            has_drawn=self._has_drawn(branch, new),
            declared=declared,
        )
        verdict = matching.judge(cursor, new, evidence)
        if isinstance(verdict, EarlierCall) and verdict.has_work and verdict in evidence.equal:
            verdict = _obstacle_to_reuse(verdict, new) or verdict
        if not isinstance(verdict, Doubt):
            is_equal = verdict in evidence.equal or self._keeps_arguments(verdict, new, signature)
            return verdict, Likeness.EQUAL if is_equal else Likeness.CHANGED
        resolved = matching.resolve(cursor, new, evidence, verdict, decision)
        if resolved is not None:
            return resolved
        # Older versions did not ask about batches, and a replay must send what they have sent.
        was_sent = verdict.is_batch and self._scheduler.replay.recorded is not None
        if self.doubt is None and not was_sent:
            lines = explanation(
                new, verdict, matching, cursor, signature.names if signature else ()
            )
            self.doubt = _undecided(self._name_of(new), lines, verdict)
        return None, Likeness.EQUAL

    def _keeps_arguments(
        self, failed: EarlierCall | None, new: EarlierCall, signature: Signature | None
    ) -> bool:
        """True if a call that repeats a failed call differs only where it ``may_change``, and needs
        the recorded arguments for the sake of its idempotency key or its partial work.
        """
        if failed is None or signature is None or not signature.may_change:
            return False
        return (
            (self.keeps_keys or failed.has_work)
            and new.target in (failed.target, ANY_TARGET)
            and _context_of(failed) == _context_of(new)
            and not (failed.has_work and _obstacle_to_reuse(failed, new))
            and is_same_call(signature, failed.arguments, new.arguments)
        )

    def _name_of(self, new: EarlierCall) -> str:
        """The name of a call in questions and decisions: the key that it gets without a match."""
        path, name, occurrence = new.key
        while not new.is_message and (path, name, occurrence) in self._reserved:
            occurrence += 1
        return describe_key((path, name, occurrence))

    def _has_drawn(self, branch: _Branch, new: EarlierCall) -> bool:
        """True if a repair in this task or an ancestor has drawn a random value that an earlier
        call may have used.
        """
        reseeded = [generator for generator, _ in self._states]
        matching = self._matching
        for each in branch.lineage:
            failed = each.cursor.failed
            if failed is None:
                continue  # it is not repairing a failed call
            generator = each.random()
            if generator in reseeded:
                continue  # its values differ from the origin's
            if each.drawn == hash(generator.getstate()):
                continue  # it has drawn nothing during the repair
            # In the origin, the value may have gone to one of the task's remaining calls.
            if matching.has_calls_below(each.cursor.path) or matching.has_calls_below(each.path):
                return True
            # An earlier retry may have moved a call, with this task's values, to another task.
            if matching.has_value_of_another(new, failed):
                return True
        return False

    def _equal_to(self, new: EarlierCall, signature: Signature | None) -> list[EarlierCall]:
        """Return the unmatched calls with the same name, arguments, context and target.

        Arguments are compared by their *meaning*, a normalized encoding. That needs the signature,
        so the earlier calls of a step are indexed when the retry first calls that step.
        """
        level = self._scheduler.level
        if (by_meaning := self._by_meaning.get(new.kind)) is None:
            by_meaning = self._by_meaning[new.kind] = {}
            with noting_differences() as found:
                for call in self._matching.of_kind(new.kind):
                    meaning = meaning_of(call.arguments, signature, level, ()) + _context_of(call)
                    by_meaning.setdefault(meaning, []).append(call)
            self._new_fields[new.kind] = found.filled
        if not by_meaning:
            return []
        meaning = meaning_of(new.arguments, signature, level, ())
        new_fields = self._new_fields[new.kind]
        if new_fields and meaning + _context_of(new) not in by_meaning:
            meaning = meaning_of(new.arguments, signature, level, new_fields)
        unmatched = self._matching.left
        equal = by_meaning.get(meaning + _context_of(new), [])
        # This also removes the matched calls from the index.
        equal[:] = [call for call in equal if call.number in unmatched]
        if new.context:
            # Older histories have no contexts, so their calls may be equal too. ``+=`` would add
            # them to the index.
            equal = equal + [call for call in by_meaning.get(meaning, ()) if not call.is_known]
        # A child whose id is generated has ``ANY_TARGET``.
        return [
            call
            for call in equal
            if call.number in unmatched and new.target in (call.target, ANY_TARGET)
        ]


def _obstacle_to_reuse(earlier: EarlierCall, new: EarlierCall) -> Doubt | None:
    """Return a doubt if a new call cannot safely take over the work of an equal earlier call."""
    if new.context and not earlier.is_known:
        return Doubt("its history has neither contexts nor captured data", earlier)
    earlier_path, _, _ = earlier.key
    new_path, _, _ = new.key
    has_only_checkpoints = not earlier.is_reused
    if has_only_checkpoints and earlier_path != new_path:
        # Checkpoints belong to a key, and a task cannot take the key of another task.
        return Doubt("another branch has recorded its checkpoints", rival=None)
    return None


def _context_of(call: EarlierCall) -> bytes:
    """The encoded ``fa.context`` of a call. A message carries it inside its arguments."""
    return encode_context(context_of(call.arguments)) if call.is_message else call.context


def _resumes_step(call: EarlierCall) -> bool:
    """True for an unfinished step whose first idempotency key the retry must use again."""
    return bool(call.first_key) and call.outcome is None and not call.is_message


def _undecided(name: str, lines: Iterable[str], doubt: Doubt) -> UndecidedCall:
    """Build the question for the operator, with and without the ``lines`` that show values."""
    rival = describe_key(doubt.rival.key) if doubt.rival else None
    values = "".join(f"\n{line}" for line in lines)
    return UndecidedCall(question(name, doubt.why, rival, values), question(name, doubt.why, rival))


def as_recorded(call: EarlierCall | None) -> EarlierCall | None:
    """The form of a claimed call in a command, which already has the arguments."""
    # Fields that were added after level ``REUSED_CALLS`` are reset too.
    return call and evolve(without_later_fields(call, REUSED_CALLS), arguments=b"")
