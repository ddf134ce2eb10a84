"""Says how long a planned change of owner waits for the attempts in progress.

One rule applies to the stop of a node or worker, a move of hash slots, and the removal of a node
from a group:

- Background tasks and steps that cannot be repeated get ten minutes. Interrupting them would
  repeat their effects, or leave their outcome unknown.
- Other steps get seven seconds, because they are written to run again. A saga's thread also gets
  its ``cancel_timeout``, unless the process ends (``cluster.attempts.saga_bodies``).

A node or worker inside another program stops with the short wait for everything, because its host
will be killed soon. An explicit ``drain`` replaces both times for that node or worker. Nothing
waits for a node that is dead. Balancing is optional, so it never waits, but leaves a run where it
is for as long as any other change would wait for it.

Ten minutes for every step would let one hanging request delay each deploy by that much.
"""

import enum
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.limits import DRAIN_SECONDS, NANOSECONDS, SHARED_DRAIN_SECONDS, TASK_DRAIN_SECONDS
from flowactor.machine.state import PendingStep


@frozen
class HandoverWait:
    """The time limits of a planned change of owner, from its beginning.

    Attributes:
        step_seconds: for ordinary steps.
        long_seconds: for the attempts that ``needs_long_wait``. It is never the shorter one.
    """

    step_seconds: float
    long_seconds: float

    @property
    def has_long_wait(self) -> bool:
        """True if some attempts get more time than ordinary steps."""
        return self.long_seconds > self.step_seconds


class Occasion(enum.Enum):
    """Why the owner changes."""

    PLANNED = enum.auto()
    """Any change for which there is time, including the stop of a process that flowactor runs."""
    EMBEDDED_STOP = enum.auto()
    """The program around a node or worker is ending."""
    SHARED_STOP = enum.auto()
    """The process that runs a shared node is ending. gunicorn kills it after 30 seconds."""


DEFAULT_WAITS: Final = {
    Occasion.PLANNED: HandoverWait(DRAIN_SECONDS, TASK_DRAIN_SECONDS),
    Occasion.EMBEDDED_STOP: HandoverWait(DRAIN_SECONDS, DRAIN_SECONDS),
    Occasion.SHARED_STOP: HandoverWait(SHARED_DRAIN_SECONDS, SHARED_DRAIN_SECONDS),
}
LONG_WAIT_NS: Final = round(TASK_DRAIN_SECONDS * NANOSECONDS)
"""The long wait in replicated rules. Changing it needs a new level."""


def wait_for(occasion: Occasion, drain: float | None = None) -> HandoverWait:
    """Return the time limits. ``drain`` is the user's setting in seconds, if there is one."""
    return DEFAULT_WAITS[occasion] if drain is None else HandoverWait(drain, drain)


def needs_long_wait(step: PendingStep) -> bool:
    """True for a background task, and for a step that cannot be repeated."""
    return step.command.is_task or not step.rule.is_repeatable
