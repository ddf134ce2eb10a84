"""Notes which steps of a saga's block may have left their function running.

A thread cannot be interrupted, so a step that is cancelled or times out may still have its effect
afterwards. A compensation that ran before then would find nothing to undo. The saga therefore
passes these calls to a built-in step (``stopped_wait``) before it compensates.

A replay compares the arguments of that step. So whether a call is noted depends only on the
history, and never on options such as timeouts, which may change while runs are open.

**Rejected alternatives.**

- *``on_cancel="wait"`` for every step of the block.* A saga that succeeds would wait for the losers
  of its races, and for stuck attempts before it retries them.
- *Keeping cancelled steps pending until they end.* They would hold their queue slots in a saga that
  succeeds, and attempts that have timed out would not be covered.
- *Holding back the steps that are compensations.* A compensation can also be a message or a child.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from flowactor.identity import StepKey, describe_key
from flowactor.levels import SAGAS_AWAIT_STEPS
from flowactor.machine.events import StepCompleted, StepEnded
from flowactor.workflow.engine.run_level import has_level

OPEN_SAGAS: "Final[ContextVar[tuple[StoppedCalls, ...]]]" = ContextVar(
    "flowactor_sagas", default=()
)
"""The sagas whose blocks contain the calling code. Branches inherit them."""

_INTERRUPTIONS: Final = ("flowactor.errors.StepTimedOut", "flowactor.errors.StepOutcomeUnknown")


class StoppedCalls:
    """The calls of one saga that were cancelled, or of which an attempt may have timed out.

    Attributes:
        names: their keys in readable form.
    """

    def __init__(self) -> None:
        self.names: Final[list[str]] = []

    def note(self, step: StepKey) -> None:
        """Add a call."""
        self.names.append(describe_key(step))

    def enter(self) -> None:
        """Watch the steps that this task and its new branches call from now on."""
        if has_level(SAGAS_AWAIT_STEPS):
            OPEN_SAGAS.set((*OPEN_SAGAS.get(), self))

    def leave(self) -> None:
        """Undo ``enter``. Unlike a reset, this also works while the run leaves memory."""
        OPEN_SAGAS.set(tuple(saga for saga in OPEN_SAGAS.get() if saga is not self))

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the steps in this block, even if it runs outside the saga, as a handler does."""
        if self in OPEN_SAGAS.get():
            yield
            return
        self.enter()
        try:
            yield
        finally:
            self.leave()


def may_have_left_a_body(outcome: StepCompleted | StepEnded) -> bool:
    """True unless the step had only one attempt, whose function has returned or raised."""
    if isinstance(outcome, StepCompleted):
        return outcome.attempt > 1
    return outcome.attempts > 1 or outcome.failure.error_type in _INTERRUPTIONS
