"""The hook through which ``pytest --crash-test`` watches attempts of steps, and cuts them off."""

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from flowactor._support.lazy_classes import frozen
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.failures import Failure
from flowactor.steps import Outcome
from flowactor.workflow import StepCall, StepInfo

RunBody = Callable[
    [StepCall, StepInfo, float | None, Callable[[], None]], Awaitable[Outcome | None]
]
"""See ``StepExecutor.run``."""

CRASHED: Final = Failure(
    "flowactor.errors.WorkerLost",
    "the crash test has cut this attempt off",
    retry_after_ns=0,
    reason=Reason.OWNER_LOST,
)
"""As after a real crash, the next attempt starts at once, and this one does not count towards the
limit. A step that is not repeatable ends with an unknown outcome.
"""


@frozen
class ProbedStep:
    """A step whose attempt is about to run.

    Attributes:
        declared: the call of the user's own function.
        elsewhere: where its body runs, such as ``"on a worker"``; empty for this process.
    """

    declared: StepCall
    is_at_most_once: bool
    elsewhere: str


class StepProbe(Protocol):
    """Takes the place of the executor."""

    def wrap(self, step: ProbedStep, run: RunBody) -> RunBody:
        """Return a function that runs the attempt through ``run``, and may return ``CRASHED``."""


class _Probes:
    """The probe of all nodes in this process, except simulated ones."""

    active: StepProbe | None = None


PROBES: Final = _Probes()
