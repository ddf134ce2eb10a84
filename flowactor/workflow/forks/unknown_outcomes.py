"""Lists the calls of a run that may have had their effect, although the run has no result for them.

A fork that keeps its keys gets this list, and accounts for each of these calls while it runs
(``workflow.engine.retries.kept_keys``). A call's outcome is known if it has completed, if its
target has rejected it, if its only attempt has raised a final error before any checkpoint, or if
its own ``undo=`` has compensated it. Every other step and update is *unknown*. For children, see
``client.forks.relatives``.

Keeping the key of an unknown call is *doubtful* if the call may have been undone. The bank would
answer that it has already charged the card, and the order would ship although the charge was
cancelled. That may have happened if:

- a saga has compensated the call's block with ``on_failure``, or before the call had ended,
- the run made another call while it was handling an error, or reacted to the failure by calling
  another step with the same arguments,
- the run's parent did one of these things after it had started the run, or
- the call is an update that has failed, because the caller cannot see what the handler has done.

A fork can only stop before a call that its code makes again. So ``UnknownOutcomes.point_before``
moves the fork point back if the fork would otherwise copy a doubtful call and execute it at once.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Final

from attrs import evolve

from flowactor.identity import StepKey, describe_key
from flowactor.machine.commands import FailRun, RunEndedCancelled, ScheduleStep, Send
from flowactor.machine.events import StepEnded, UnknownCall, UnknownCalls
from flowactor.machine.execution.call_identities import identity_of_call
from flowactor.machine.forks.failed_calls import failed_calls
from flowactor.machine.forks.plan import SAGA_DOUBT
from flowactor.machine.messages.kinds import ParentClose, SendUpdate, StartChild, id_of_message
from flowactor.workflow.engine.retries.cautions import acts
from flowactor.workflow.engine.retries.kept_keys import (
    as_call,
    call_digest,
    name_digest,
)
from flowactor.workflow.forks.effects import ForkPoint, RecordedEffect, RecordedRun
from flowactor.workflow.forks.finished_work import RunWork
from flowactor.workflow.forks.keys import UnfinishedSteps, kept_key


class UnknownOutcomes:
    """The steps and updates of one run whose outcome is unknown.

    Args:
        undone_above: names a call by which an ancestor may have undone this run's work, if any.

    Attributes:
        calls: the run's own calls, in order.
        inherited: if the run is a fork, the calls of its origins that it has not accounted for.
    """

    def __init__(self, run: RecordedRun, work: RunWork, undone_above: str = "") -> None:
        self.steps: Final = UnfinishedSteps(run, work)
        self._run_id: Final = run.run_id
        self._work: Final = work
        self._undone_above: Final = undone_above
        self._completed: Final = work.completed - work.sagas.overtaken()
        self._settled: Final = self._completed | work.sagas.with_own_undo() | work.sagas.waits
        self._in_compensated_blocks: Final = work.sagas.undone()
        ends = {event.step: event for event in work.events if isinstance(event, StepEnded)}
        self.calls: Final = [
            each
            for each in work.every
            if each.key not in self._settled and self._is_unknown(each.command, ends.get(each.key))
        ]
        notes = (each.command.note for each in work.every)
        accounted = {note.choice.unknown for note in notes if note and note.choice}
        given = self.steps.forked and self.steps.forked.unknown
        self.inherited: Final = [
            call for at, call in enumerate(given.calls if given else ()) if at not in accounted
        ]

    def _is_unknown(self, call: ScheduleStep | Send, end: StepEnded | None) -> bool:
        if isinstance(call, ScheduleStep):
            return call.step in self._work.checkpointed or not _was_refused(call, end)
        if not isinstance(call.message, SendUpdate) or self._work.is_refused(call):
            return False
        reply = self._work.replies.get(call.key)
        return not (reply and reply.outcome.refused)

    def names(self) -> list[StepKey]:
        """The keys of all unknown calls, for a message."""
        return [each.key for each in self.calls] + [each.kept.step for each in self.inherited]

    def refused_steps(self) -> tuple[StepKey, ...]:
        """The steps that have ended with a final error, and have no ``undo=`` of their own."""
        work = self._work
        others = self._settled | work.completed | work.sagas.compensations()
        others |= {each.key for each in self.calls}
        return tuple(each.key for each in work.every if each.is_step and each.key not in others)

    def children(self) -> list[RecordedEffect]:
        """The starts of the unfinished children that no ``undo=`` of their own has undone."""
        return [each for each in self._unfinished_starts() if each.key not in self._settled]

    def handlers(self) -> list[RecordedEffect]:
        """The calls that have handled an error, and may have acted. Compensations are left out."""
        work = self._work
        refused = {each.key for each in work.every if each.is_step} - work.completed
        refused -= {each.key for each in self.calls}
        left_out = refused | work.sagas.compensations()
        return [each for each in self._cleanup if each.key not in left_out]

    def undone_children(self) -> dict[str, str]:
        """For the id of each unfinished child, the call that may have undone its work, or ""."""
        found = {}
        for each in self._unfinished_starts():
            assert isinstance(each.command, Send), "only a message starts a child"
            is_compensated = each.key in self._in_compensated_blocks
            found[each.command.target] = (
                "a saga" if is_compensated else self._cleanup_after(each, 0)
            )
        return found

    def _unfinished_starts(self) -> Iterator[RecordedEffect]:
        work = self._work
        for each in work.every:
            send = each.command
            if not isinstance(send, Send) or not isinstance(send.message, StartChild):
                continue
            if each.key not in self._completed and not work.is_refused(send):
                yield each

    # -- what a fork gets -------------------------------------------------------------------------

    def point_before(
        self, point: ForkPoint, *, keeps_keys: bool = True, asks_first: bool = False
    ) -> ForkPoint:
        """Move a fork point back until the fork makes each doubtful call again. A retry that
        ``asks_first`` must not execute any call before its answer, so all calls are doubtful.
        """
        if not (keeps_keys or asks_first):
            return point
        positions = {each.key: each.position for each in self._work.every}
        chosen_by_caller = self._work.sagas.kept_at(point)
        while True:
            copied = [each for each in self.repeated_at(point) if each.position < point.position]
            first = [each.position for each in copied if self._doubt_about(each, point)]
            if asks_first:
                first += (each.position for each in self._executed_at_once(point))
            # The fork must not keep a call whose compensation lies after the new point.
            if (compensated := self._work.sagas.kept_at(point)) not in (None, chosen_by_caller):
                first.append(positions[compensated])
            if not first:
                return point
            point = ForkPoint(min(first), repeats=True)

    def _executed_at_once(self, point: ForkPoint) -> Iterator[RecordedEffect]:
        """The copied calls that a fork at this point executes again before its code has run."""
        work = self._work
        ended = (work.settled_before(point) | work.completed) - set(point.redo)
        for each in work.every:
            if each.position >= point.position or each.key in ended:
                continue
            message = each.command.message if isinstance(each.command, Send) else None
            if isinstance(message, StartChild):  # a fork joins a child that is still running
                if message.on_parent_close is not ParentClose.ABANDON or each.key in work.replies:
                    yield each
            elif message is None or isinstance(message, SendUpdate):
                yield each

    def repeated_at(self, point: ForkPoint) -> list[RecordedEffect]:
        """The unknown calls that a fork may execute again, because it does not keep their end."""
        ended = self._work.settled_before(point) - set(point.redo)
        return [each for each in self.calls if each.key not in ended]

    def for_fork(
        self, point: ForkPoint, *, may_ask: bool, agents: Collection[StepKey] = ()
    ) -> UnknownCalls | None:
        """The calls that a fork must account for. Copied calls keep their keys anyway.

        ``agents`` are the resumed steps that have run an agent. Their tools may have acted even if
        their error was final, so the fork must notice if its code makes such a call elsewhere.
        """
        work = self._work
        keys = {call.step: key for call, key in self.steps.keys_of_calls()}
        calls = []
        for each in self.repeated_at(point):
            if each.position >= point.position:
                doubt = self._doubt_about(each, point)
                if isinstance(each.command, Send):
                    calls.append(self._unknown_update(each, each.command, doubt))
                else:
                    first_key = work.as_earlier(each, {}).first_key
                    calls.append(UnknownCall(keys[each.key], "", first_key, doubt))
        unknown = {each.key for each in self.calls}
        for each in work.every:
            if each.key in agents and each.key not in unknown and each.position >= point.position:
                unknown.add(each.key)
                first_key = work.as_earlier(each, {}).first_key
                doubt = SAGA_DOUBT if each.key in self._in_compensated_blocks else ""
                calls.append(UnknownCall(keys[each.key], "", first_key, doubt))
        calls += (evolve(x, doubt=x.doubt or self._doubt_from_above()) for x in self.inherited)
        if not calls:
            return None
        given = self.steps.forked and self.steps.forked.unknown
        known = set(given.known if given and self.inherited else ())
        for each in work.every:
            call = as_call(each.command)
            known.add(name_digest(call))
            if each.position >= point.position and each.key not in unknown:
                known.add(call_digest(call))
        return UnknownCalls(tuple(calls), tuple(sorted(known)), may_ask)

    def _unknown_update(self, effect: RecordedEffect, send: Send, doubt: str) -> UnknownCall:
        assert isinstance(send.message, SendUpdate), "other messages are not listed"
        earlier_id = send.earlier.first_key if send.earlier else ""
        update_id = send.message.id or earlier_id or id_of_message(self._run_id, send.key)
        if send.key in self._work.replies and send.key not in self._work.completed:
            update_id = ""  # it would only repeat the error
        # If an earlier run has sent this update too, the handler may have run for that message.
        was_sent_before = effect.position < self._work.fork_position or earlier_id
        identity = identity_of_call(self._run_id, send.key, send.identity)
        key = "" if was_sent_before else identity.hex()
        kept = kept_key(send.key, key, as_call(send).arguments, b"")
        return UnknownCall(kept, send.target, update_id, doubt)

    # -- doubts -----------------------------------------------------------------------------------

    def _doubt_about(self, call: RecordedEffect, point: ForkPoint) -> str:
        """Why a fork at this point must not keep the call's key unasked. Empty if it may."""
        if call.key in self._in_compensated_blocks:
            return SAGA_DOUBT
        # Cleanup before the fork point belongs to an error that stays handled.
        if cleanup := self._cleanup_after(call, point.position):
            return f"{cleanup} ran after it and may have undone it"
        if isinstance(call.command, Send) and call.key in self._work.replies:
            return f"only the history of {call.command.target!r} shows what its handler has done"
        return self._doubt_from_above()

    def _doubt_from_above(self) -> str:
        return self._undone_above and f"{self._undone_above} may have undone it"

    def _cleanup_after(self, call: RecordedEffect, position: int) -> str:
        """Name a later call, from this activation on, that may have undone ``call``."""
        cleanup = self._cleanup
        after_call = bisect_left(cleanup, call.number + 1, key=lambda each: each.number)
        at = max(after_call, bisect_left(cleanup, position, key=lambda each: each.position))
        if at < len(cleanup):
            return describe_key(cleanup[at].key)
        # Code can also note an error in its ``except`` block, and react after that block.
        ended = self._ends.get(call.key)
        for each in self._by_arguments.get(as_call(call.command).arguments, ()):
            is_reaction = ended is not None and each.position >= max(ended, position)
            if is_reaction and each.key[1] != call.key[1]:
                return describe_key(each.key)
        return ""

    @cached_property
    def _executed(self) -> list[RecordedEffect]:
        """The calls that this run has executed, except compensations that belong to one step."""
        exact = self._work.sagas.compensations(only_exact=True)
        return [each for each in self._work.every if each.key not in exact and acts(each.command)]

    @cached_property
    def _cleanup(self) -> list[RecordedEffect]:
        """The calls that were made while an error was being handled."""
        history = self._work.history
        end = history[-1].commands[-1] if history and history[-1].commands else None
        # Below level 9, calls have no notes.
        recorded = set(end.cleanup if isinstance(end, FailRun | RunEndedCancelled) else ())
        recorded |= self._work.sagas.compensations()
        return [
            each
            for each in self._executed
            if each.key in recorded or (each.command.note and each.command.note.is_handling)
        ]

    @cached_property
    def _by_arguments(self) -> dict[bytes, list[RecordedEffect]]:
        found: dict[bytes, list[RecordedEffect]] = {}
        for each in self._executed:
            found.setdefault(as_call(each.command).arguments, []).append(each)
        return found

    @cached_property
    def _ends(self) -> dict[StepKey, int]:
        return failed_calls(self._work.history)


def _was_refused(call: ScheduleStep, end: StepEnded | None) -> bool:
    """True if the call's only attempt has raised an error that the program declares as final.

    Any other error may have come after the effect. Its class does not tell, because every library
    has its own classes for timeouts and server errors. An attempt with a kept key is not the only
    one, because the failed run has made the others.
    """
    if end is None or end.attempts > 1 or end.failure.retryable:
        return False
    if call.note and call.note.choice and call.note.choice.key:
        return False
    error_type = end.failure.error_type
    if error_type.startswith("flowactor."):  # the others are timeouts and lost attempts
        return error_type == "flowactor.errors.NonRetryableError"
    return not (call.is_task or call.retry.at_most_once)  # any error of these may count as final
