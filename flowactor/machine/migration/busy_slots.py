"""Finds the hash slots that a move leaves for later, because it would have to wait long for them.

A move holds up all runs of the slots that it is about to freeze. That is acceptable for the seconds
that an ordinary step gets, but not for the long wait of ``machine.owners.waits``. So the move takes
only the other slots, and the busy ones are served as usual until a later move finds them free.
"""

from collections.abc import Iterable
from typing import Final

from flowactor.identity import Slot
from flowactor.limits import NANOSECONDS
from flowactor.machine.live_state import LiveState
from flowactor.machine.owners.stopped_bodies import last_stopped_ns
from flowactor.machine.owners.waits import LONG_WAIT_NS, needs_long_wait
from flowactor.machine.state import RunState, StepState

_STOPPED_BODY_NS: Final = 60 * NANOSECONDS
"""By default, a saga waits this long for a body that has outlived its attempt."""


def free_slots(live: LiveState, slots: Iterable[Slot], since_ns: int) -> tuple[Slot, ...]:
    """Return the slots that are not busy, for a move that has waited since this log time."""
    free = set(slots)
    for run in live.open.values():
        if run.slot in free and _is_awaited(live, run, since_ns):
            free.remove(run.slot)
    return tuple(sorted(free))


def _is_awaited(live: LiveState, run: RunState, since_ns: int) -> bool:
    stopped_ns = last_stopped_ns(live, run)
    # A run whose attempts keep timing out must not delay the move forever.
    if stopped_ns is not None and live.clock_ns < min(stopped_ns, since_ns) + _STOPPED_BODY_NS:
        return True
    # A step that was called while the move waited gets its whole time too.
    return live.steps.may_be_executing(run) and any(
        step.state is StepState.RUNNING
        and needs_long_wait(step)
        and not live.steps.starts_in_this_entry(run, key)
        and live.clock_ns < max(since_ns, step.scheduled_ns) + LONG_WAIT_NS
        for key, step in run.steps.items()
    )
