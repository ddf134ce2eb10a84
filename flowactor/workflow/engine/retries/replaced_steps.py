"""Keeps other work from inheriting the checkpoints and the original key of a failed step.

A fork resumes a step by its place. If a fix skips Bob, the step for Cid takes the place of Bob's.
An agent derives the keys of its tools from ``original_key``, so Cid's credit would get the key of
Bob's. And if only the context names the customer, Cid's step would even get Bob's checkpoints.

But the arguments also differ if they contain the time, and a new key would then pay twice. So such
a step *starts over* only if somebody has decided so: either by ``keys="new"``, or by answering the
question of ``kept_keys``.

``client.forks.checkpoints`` lists the calls that are compared. The tests are in
``tests/features/repair/test_replaced_steps.py``.
"""

from typing import Final

from attrs import evolve

from flowactor.identity import RunId
from flowactor.machine.commands import CallNote, ScheduleStep
from flowactor.machine.events import CheckpointedCalls, KeptKey
from flowactor.workflow.engine.retries.kept_arguments import arguments_for, has_other_context
from flowactor.workflow.engine.signatures import Signature


class ReplacedSteps:
    """Compares the new calls of a fork with the checkpointed calls whose places they take."""

    def __init__(self, fork: RunId, origin: CheckpointedCalls) -> None:
        self._fork: Final = fork
        self._calls: Final = {call.step: call for call in origin.calls}

    def step(self, call: ScheduleStep, signature: Signature | None) -> ScheduleStep:
        """Return the command for a new call of a step."""
        replaced, earlier = self._calls.get(call.step), call.earlier
        if replaced is None or (earlier and earlier.outcome):
            return call
        return self._replacing(call) if _differs(call, replaced, signature) else call

    def _replacing(self, call: ScheduleStep) -> ScheduleStep:
        """Let other work start over."""
        earlier = call.earlier
        note = call.note or CallNote()
        has_chosen_key = note.choice is not None and bool(note.choice.key)
        if earlier and earlier.key == call.step and not has_chosen_key:
            earlier = evolve(earlier, first_key="")  # matching by arguments ignores the context
        return evolve(call, earlier=earlier, note=evolve(note, starts_over_in=self._fork))


def _differs(call: ScheduleStep, replaced: KeptKey, signature: Signature | None) -> bool:
    """Arguments that ``may_change`` do not count."""
    if replaced.digest:
        return arguments_for(replaced, call, signature) is None
    return has_other_context(call, replaced)
