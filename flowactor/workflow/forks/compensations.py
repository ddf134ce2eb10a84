"""Finds the steps that a run's sagas have compensated, so that a fork can execute them again.

For example, a saga charges a card, fails to ship, and refunds the charge. A retry that began at the
failed step would ship an unpaid order. It must begin at the charge instead.

From level 6 on, a history records when a saga starts and finishes compensating, and
``Compensations`` reads these undo marks (``MarkUndo``). Older histories have no such marks, and
``old_compensations`` handles them.

A retry must never keep a compensated call, so in doubt this module refuses
(``tests/features/repair/test_fork_sagas.py``).
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from flowactor.codec.payloads.api import decode_payload
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.errors import InvalidInput
from flowactor.identity import StepKey, describe_key
from flowactor.machine.commands import MarkUndo, ScheduleStep
from flowactor.machine.events import Outcome, ReplyReceived, StepCompleted
from flowactor.machine.messages.kinds import payload_of
from flowactor.workflow.engine.replay import Activated
from flowactor.workflow.engine.retries.item_values import Values, values_of_payload
from flowactor.workflow.forks.effects import ForkPoint, RecordedEffect, effects_in, issued_in
from flowactor.workflow.steps.stopped_wait import wait_for_stopped_steps


class _Saga(NamedTuple):
    """A saga that has compensated. The numbers are positions of activations.

    Attributes:
        mark: recorded when compensation began. Its ``scope`` is the path of the saga's task, and
            its ``first`` is a command's number, not a position. If ``covered`` is not empty, it
            lists exactly which calls have a compensation, as ranges of command numbers in a task.
        first: the activation that issued the first command that may have been compensated.
        failed, finished: the activations in which compensation began and ended. If it never ended,
            ``finished`` is the length of the history.
    """

    mark: MarkUndo
    first: int
    failed: int
    finished: int

    def contains(self, key: StepKey) -> bool:
        """True if the key belongs to the saga's task, or to a branch that began in its block."""
        return _is_within(key, self.mark.scope, self.mark.spawned)

    def covers(self, effect: RecordedEffect) -> bool:
        """True if the saga may have compensated this call."""
        if not self.mark.covered:
            is_in_block = self.contains(effect.key) and effect.number >= self.mark.first
            return is_in_block and effect.position < self.failed
        return _is_in_ranges(effect, self.mark.covered)

    def has_undo_for(self, effect: RecordedEffect) -> bool:
        """True if this call was made by ``saga.step``, which gives it its own compensation."""
        return _is_in_ranges(effect, self.mark.covered or self.mark.with_undo)


def _is_in_ranges(
    effect: RecordedEffect, ranges: Iterable[tuple[tuple[int, ...], int, int, int]]
) -> bool:
    return any(
        first <= effect.number < stop and _is_within(effect.key, scope, spawned)
        for scope, spawned, first, stop in ranges
    )


def _is_within(key: StepKey, scope: tuple[int, ...], spawned: int) -> bool:
    """True if the call was made by the task with the path ``scope``, or by one of its branches.

    The task's first ``spawned`` branches are excluded, because they began before the block.
    """
    path, _, _ = key
    depth = len(scope)
    if path[:depth] != scope:
        return False
    return len(path) == depth or path[depth] >= spawned


def _argument_values(effect: RecordedEffect) -> Values:
    call = effect.command
    arguments = call.arguments if isinstance(call, ScheduleStep) else payload_of(call.message)
    return frozenset(values_of_payload(without_context(arguments)))


class Compensations:
    """The sagas of one history that have compensated, in the order they started to do so.

    Attributes:
        waits: the built-in steps in which they have waited for their stopped steps.
    """

    def __init__(self, history: Sequence[Activated]) -> None:
        self._sagas: Final[list[_Saga]] = []
        self._completed: Final = {
            event.step for one in history for event in one.events if type(event) is StepCompleted
        }
        self._replied: Final = {
            event.key: position
            for position, one in enumerate(history)
            for event in one.events
            if type(event) is ReplyReceived
        }
        issued = issued_in(history)
        self._effects: Final = effects_in(issued)
        self.waits: Final = {
            x.key for x in self._effects if x.key[1] == wait_for_stopped_steps.name
        }
        self._still_running: Final = {
            name
            for one in history
            for event in one.events
            if type(event) is StepCompleted and event.step in self.waits
            for name in decode_payload(event.result, list[str], wait_for_stopped_steps.name)
        }
        marks = [
            (position, command)
            for position, activated in enumerate(history)
            for command in activated.commands
            if isinstance(command, MarkUndo)
        ]
        # Pair each closing mark with the latest opening mark of the same task. Each task has a
        # stack of indexes into ``_sagas``.
        unfinished: dict[tuple[int, ...], list[int]] = {}
        for position, mark in marks:
            indexes = unfinished.setdefault(mark.scope, [])
            if not mark.is_finished:
                first = position
                if 0 <= mark.first < len(issued):
                    first, _ = issued[mark.first]
                indexes.append(len(self._sagas))
                self._sagas.append(_Saga(mark, min(first, position), position, len(history)))
            elif indexes:
                index = indexes.pop()
                self._sagas[index] = self._sagas[index]._replace(finished=position)

    def passed_through(self, errors: Collection[tuple[str, str]]) -> int | None:
        """The last activation in which one of these errors made a saga compensate."""
        return max((saga.failed for saga in self._sagas if saga.mark.error in errors), default=None)

    def restart(self, kept: int, failed: int) -> tuple[int, tuple[StepKey, ...]] | None:
        """The point at which a fork must start instead of keeping ``kept`` activations.

        A saga is relevant if it had not finished compensating when the run's failure arrived in
        activation ``failed``. A saga whose error the code had already handled is left alone.

        Returns:
            None if no saga is relevant. Otherwise the activation that called the first compensated
            step, and a tuple of step keys. If other branches also had side effects in that
            activation, it must be kept, and the keys name the steps in it that must run again.

        Raises:
            InvalidInput: that point is unknown, or uncompensated work would be repeated.
        """
        relevant = [saga for saga in self._sagas if saga.first <= failed <= saga.finished]
        if not relevant:
            return None
        first = min(kept, *(saga.first for saga in relevant))
        for saga in reversed(self._sagas):  # compensations after the fork point are not kept
            if saga.failed >= first:
                first = min(first, saga.first)
                relevant.append(saga)
        for saga in relevant:
            self._check_explained(saga)
        last = max(failed, *(saga.finished for saga in relevant))
        return first, self._steps_to_redo(relevant, first, last)

    def _steps_to_redo(self, undone: Sequence[_Saga], first: int, last: int) -> tuple[StepKey, ...]:
        """The sagas' steps in activation ``first``, if a parallel branch needs to keep it.

        Moving the fork point back also discards the work that parallel branches did from ``first``
        to ``last``. That work was not compensated, so this raises if it would be repeated.
        """
        in_sagas: list[RecordedEffect] = []
        parallel: list[RecordedEffect] = []
        for effect in self._effects:
            if first <= effect.position <= last:
                if self._is_own(effect, undone):
                    in_sagas.append(effect)
                elif not effect.is_step or effect.key in self._completed:
                    parallel.append(effect)
        if not parallel:
            return ()
        called = [effect for effect in in_sagas if effect.position == first]
        # A fork can redo the steps of an activation that it keeps, but not the messages.
        can_keep = bool(called) and all(effect.is_step for effect in called)
        if repeated := [effect for effect in parallel if effect.position > first or not can_keep]:
            raise InvalidInput(
                "a saga has compensated its steps, but a fork from before them would also repeat"
                f" {describe_key(repeated[0].key)} in another branch, which was not compensated."
                " Choose the fork point yourself with before="
            )
        return tuple(effect.key for effect in called)

    def kept_at(self, point: ForkPoint) -> StepKey | None:
        """The first call that a fork at ``point`` keeps while dropping its saga's compensations."""
        forgotten = [saga for saga in self._sagas if not point.reaches(saga.failed)]
        kept = (
            effect.key
            for effect in self._effects
            for saga in forgotten
            if point.keeps(effect)
            and saga.contains(effect.key)
            and effect.number >= saga.mark.first
        )
        return next(kept, None)

    def compensated_before(self, point: ForkPoint) -> set[StepKey]:
        """The calls that a fork at ``point`` keeps, and that a later compensation covers."""
        return {
            effect.key
            for saga in self._sagas
            if not point.reaches(saga.failed)
            for effect in self._between(saga.first, saga.failed + 1)
            if point.keeps(effect) and saga.covers(effect)
        }

    def undone(self, *, only_doubtful: bool = False) -> set[StepKey]:
        """The calls that a saga may have compensated. With ``only_doubtful``, a saga counts only if
        it has not recorded which calls it compensates.
        """
        return {
            effect.key
            for saga in self._sagas
            if not (only_doubtful and saga.mark.covered)
            for effect in self._between(saga.first, saga.failed + 1)
            if saga.covers(effect)
        }

    def unaccounted(self, outcomes: Mapping[StepKey, Outcome]) -> set[StepKey]:
        """The completed calls that an ``on_failure`` may or may not have compensated.

        A call is accounted for if it has its own ``undo=``, or if a compensation got a value that
        only this call has returned, as in ``on_failure(refund, receipt)``. Equal arguments prove
        nothing, because most calls of a saga name the same order.
        """
        candidates = (self.undone(only_doubtful=True) & outcomes.keys()) - self.compensations()
        if not candidates:
            return set()
        calls = [
            effect
            for effect in self._effects
            if effect.key in candidates and not any(x.has_undo_for(effect) for x in self._sagas)
        ]
        returned_by = defaultdict[str, set[StepKey]](set)
        for call in calls:
            for value in set(values_of_payload(outcomes[call.key].result)) - _argument_values(call):
                returned_by[value].add(call.key)
        unaccounted = {call.key for call in calls}
        compensations = self.compensations() - self.waits
        for effect in self._effects:
            if effect.key in compensations:
                sources = {key for value in _argument_values(effect) for key in returned_by[value]}
                if len(sources) == 1:
                    unaccounted -= sources
        return unaccounted

    def with_own_undo(self) -> set[StepKey]:
        """The calls that their own ``undo=`` has compensated."""
        covered = {
            effect.key
            for saga in self._sagas
            for effect in self._between(saga.first, saga.failed + 1)
            if saga.has_undo_for(effect)
        }
        return covered - self.overtaken()

    def overtaken(self) -> set[StepKey]:
        """The calls that may have acted after their compensation. A saga does not wait for children
        and updates, and waits for a step only until its ``cancel_timeout``.
        """
        return {
            effect.key
            for saga in self._sagas
            for effect in self._between(saga.first, saga.failed + 1)
            if saga.covers(effect) and not self._had_ended(effect, saga.failed)
        }

    def _had_ended(self, effect: RecordedEffect, position: int) -> bool:
        if effect.is_step:
            return describe_key(effect.key) not in self._still_running
        return self._replied.get(effect.key, position + 1) <= position

    def compensations(self, *, only_exact: bool = False) -> set[StepKey]:
        """The calls that the compensations have made. With ``only_exact``, a saga counts only if
        each of its compensations belongs to a step. The ``waits`` always count.
        """
        return self.waits | {
            effect.key
            for saga in self._sagas
            if saga.mark.covered or not only_exact
            for effect in self._between(saga.failed, saga.finished)
            if saga.contains(effect.key) and effect.number >= saga.mark.first
        }

    def _between(self, start: int, stop: int) -> list[RecordedEffect]:
        """The effects of the activations from ``start`` up to, but not including, ``stop``."""
        at = partial(bisect_left, self._effects, key=lambda effect: effect.position)
        return self._effects[at(start) : at(stop)]

    @staticmethod
    def _is_own(effect: RecordedEffect, sagas: Sequence[_Saga]) -> bool:
        """True if the effect is inside or after a saga, False if it is in a parallel branch."""
        if effect.is_in_handler:  # a fork that receives the message reruns its handler anyway
            return True
        path, _, _ = effect.key
        for saga in sagas:
            if saga.contains(effect.key) and effect.number >= saga.mark.first:
                return True
            is_in_enclosing_task = path == saga.mark.scope[: len(path)]
            if is_in_enclosing_task and effect.position >= saga.finished:
                return True
        return False

    def _check_explained(self, saga: _Saga) -> None:
        """Raise if an ``on_failure`` may have compensated a step from before the saga's block."""
        mark = saga.mark
        if mark.unexplained is None:
            return
        # ``unexplained`` is the number of commands that preceded the call of ``on_failure``.
        earlier = [effect for effect in self._effects if effect.number < mark.first]
        inside = (e for e in self._effects if mark.first <= e.number < mark.unexplained)
        related = [e for e in earlier if _are_nested(e.key[0], mark.scope)]
        if related and not any(saga.contains(effect.key) for effect in inside):
            raise InvalidInput(
                "a saga has compensated, and on_failure came before any step of its block. So it"
                f" is not known whether {describe_key(related[-1].key)} was compensated. Pass the"
                " first compensated step as before="
            )


def _are_nested(one: tuple[int, ...], other: tuple[int, ...]) -> bool:
    """True if two tasks are the same, or one is a branch of the other."""
    return one[: len(other)] == other[: len(one)]
