"""Notes which calls of a saga's block, or of a cancelled scope, may still be running.

A thread cannot be interrupted, so a step that is cancelled or times out may still have its effect
afterwards. A compensation that ran before then would find nothing to undo. The saga therefore
passes these calls to a built-in step (``stopped_wait``) before it compensates. Since level 13,
other cleanup code does the same (``workflow.cleanup``), and both also wait for cancelled children.

A replay compares the arguments of that step. So whether a call is noted depends only on the
history, and never on options such as timeouts, which may change while runs are open.

**Rejected alternatives.**

- *``on_cancel="wait"`` for every step of the block.* A saga that succeeds would wait for the losers
  of its races, and for stuck attempts before it retries them.
- *Keeping cancelled steps pending until they end.* They would hold their queue slots in a saga that
  succeeds, and attempts that have timed out would not be covered.
- *Holding back the steps that are compensations.* A compensation can also be a message or a child.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple

from flowactor.identity import StepKey, describe_key
from flowactor.levels import SAGAS_AWAIT_STEPS
from flowactor.machine.events import StepCompleted, StepEnded
from flowactor.workflow.engine.outgoing import SentMessage
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.engine.tasks import Task

WAIT_STEP: Final = "flowactor.wait_for_stopped_steps"

OPEN_SAGAS: "Final[ContextVar[tuple[StoppedCalls, ...]]]" = ContextVar(
    "flowactor_sagas", default=()
)
"""The sagas whose blocks contain the calling code. Branches inherit them."""

_INTERRUPTIONS: Final = ("flowactor.errors.StepTimedOut", "flowactor.errors.StepOutcomeUnknown")


class StoppedChild(NamedTuple):
    """A child that was cancelled. ``due_ns`` is the end of its ``cancel_timeout``."""

    workflow_id: str
    start: SentMessage
    due_ns: int


class StoppedCalls:
    """Calls that were cancelled. A saga also has those whose attempt may have timed out.

    The object is true if it has any calls.

    Attributes:
        names: the keys of the steps in readable form, as an ordered set.
        children: the children, as an ordered set.
        waiting: while one task waits for these calls, the other tasks that wait for it.
    """

    def __init__(self) -> None:
        self.names: Final[dict[str, None]] = {}
        self.children: Final[dict[StoppedChild, None]] = {}
        self.waiting: dict[Task, None] | None = None

    def __bool__(self) -> bool:
        return bool(self.names or self.children)

    def note(self, step: StepKey) -> None:
        """Add a step."""
        self.names[describe_key(step)] = None

    def add(self, other: "StoppedCalls") -> None:
        """Add the calls of ``other``."""
        self.names.update(other.names)
        self.children.update(other.children)

    def discard(self, names: Iterable[str], children: Iterable[StoppedChild] = ()) -> None:
        """Remove calls that nobody needs to wait for anymore."""
        for name in names:
            self.names.pop(name, None)
        for child in children:
            self.children.pop(child, None)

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


def leaves_of(error: BaseException) -> Iterator[BaseException]:
    """The error itself, or the members of a group. ``except*`` copies only the groups."""
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from leaves_of(member)
    else:
        yield error


def may_have_left_a_body(outcome: StepCompleted | StepEnded) -> bool:
    """True unless the step had only one attempt, whose function has returned or raised."""
    if isinstance(outcome, StepCompleted):
        return outcome.attempt > 1
    return outcome.attempts > 1 or outcome.failure.error_type in _INTERRUPTIONS
