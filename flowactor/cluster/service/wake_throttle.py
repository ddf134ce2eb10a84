"""Slows down callers that wake dormant runs faster than the group can handle them.

Waking a run means loading and replaying it.
"""

import trio

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.limits import NANOSECONDS, WAKE_DELAY_SECONDS_MAX, WAKES_AT_ONCE_MAX


class WakeThrottle:
    """Gives the requests that wake runs the same pace as timers (``machine.dormancy.pace``).

    A signal is acknowledged long before the steps that it causes have finished. Without a throttle,
    a bulk signal would load all its runs while the first ones are still at work.
    """

    def __init__(self) -> None:
        self._spent = float("-inf")  # the time up to which wake-ups have been paid for

    async def wait(self, group: ExecutionGroup, workflow_id: str, run_id: str) -> None:
        """Wait for a turn if the run is dormant. An occasional request never has to wait."""
        machine = group.machine
        run = machine.find(workflow_id, run_id)
        if run is None or run.owner or run.run_id not in machine.dormant:
            return
        now = trio.current_time()
        cost = machine.dormancy.pace.cost_ns / NANOSECONDS
        # A token bucket: each wake-up reserves ``cost`` seconds, and unused time allows a burst of
        # up to WAKES_AT_ONCE_MAX. The delay is capped so that no request waits for long.
        turn = max(self._spent, now - WAKES_AT_ONCE_MAX * cost) + cost
        self._spent = min(turn, now + WAKE_DELAY_SECONDS_MAX)
        if self._spent > now:
            await trio.sleep_until(self._spent)
