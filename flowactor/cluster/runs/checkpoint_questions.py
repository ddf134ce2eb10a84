"""Turns the failure of an attempt that has stopped at a doubtful checkpoint into a question.

The run's owner treats it like the doubt of a retry: it begins no further attempts, lets the running
steps finish, and then parks the run. If the owner is lost first, the next attempt asks again.
"""

from typing import Final, NamedTuple

from attrs import evolve

from flowactor.cluster.user_code.interface import Diverged
from flowactor.identity import StepKey, describe_key
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.failures import Failure
from flowactor.machine.forks.decisions import question_about_checkpoint
from flowactor.workflow.steps.checkpoint_matching import CheckpointMismatch

_MISMATCH: Final = f"{CheckpointMismatch.__module__}.{CheckpointMismatch.__qualname__}"
_HIDDEN: Final = "The step's last error names the call, its checkpoint and the difference"


class Stop(NamedTuple):
    """The ``question`` with which the run is parked, and the ``failure`` of the attempt."""

    question: Diverged
    failure: Failure


def stop_for_question(step: StepKey, failure: Failure) -> Stop | None:
    """Return None unless the attempt has failed with ``CheckpointMismatch``."""
    if failure.error_type != _MISMATCH or not failure.notes:
        return None
    name, question_id = describe_key(step), failure.notes[0]
    question = Diverged(
        question_about_checkpoint(name, question_id, failure.message),
        without_values=question_about_checkpoint(name, question_id, _HIDDEN),
    )
    # The attempt does not count, and no retry policy may end the step before the answer.
    return Stop(question, evolve(failure, retryable=True, reason=Reason.DEFERRED))
