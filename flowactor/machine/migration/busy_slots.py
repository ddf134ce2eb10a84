"""Finds the hash slots that a move leaves for later, because it would have to wait long for them.

A move holds up all runs of the slots that it is about to freeze. That is acceptable for the seconds
that an ordinary step gets, but not for the long wait of ``machine.owners.waits``. So the move takes
only the other slots, and the busy ones are served as usual until a later move finds them free.

For its first ten minutes, a move assumes that every such attempt that is due has begun. After that,
it asks the owners, who know which ones are still within their own ten minutes (``delays``).
"""

from collections.abc import Iterable
from typing import Final

from flowactor.identity import Slot
from flowactor.limits import NANOSECONDS
from flowactor.machine.live_state import LiveState
from flowactor.machine.migration.delays import delay_of
from flowactor.machine.owners.stopped_bodies import last_stopped_ns
from flowactor.machine.owners.waits import LONG_WAIT_NS, needs_long_wait
from flowactor.machine.state import RunState, StepState

_STOPPED_BODY_NS: Final = 60 * NANOSECONDS
"""By default, a saga waits this long for a body that has outlived its attempt."""


def free_slots(live: LiveState, slots: Iterable[Slot], since_ns: int | None) -> tuple[Slot, ...]:
    """Return the slots that are not busy, for a move that has waited since this log time. Pass None
    once the owners have had time to ask for delays, so that only those count.
    """
    free = set(slots)
    for run in live.open.values():
        if run.slot in free and _is_awaited(live, run, since_ns):
            free.remove(run.slot)
    return tuple(sorted(free))


def _is_awaited(live: LiveState, run: RunState, since_ns: int | None) -> bool:
    if delay := delay_of(live, run):
        return live.clock_ns < delay.until_ns
    if since_ns is None:
        return False
    stopped_ns = last_stopped_ns(live, run)
    # A run whose attempts keep timing out must not delay the move forever.
    if stopped_ns is not None and live.clock_ns < min(stopped_ns, since_ns) + _STOPPED_BODY_NS:
        return True
    if live.clock_ns >= since_ns + LONG_WAIT_NS:
        return False
    return live.steps.may_be_executing(run) and any(
        step.state is StepState.RUNNING
        and needs_long_wait(step)
        and not live.steps.starts_in_this_entry(run, key)
        for key, step in run.steps.items()
    )
