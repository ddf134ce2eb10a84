"""When a resting group wakes up for a timer."""

import trio
from trio.testing import wait_all_tasks_blocked

from flowactor.cluster.group.ticking import Ticking
from tests.cluster.harness import TrioClock


async def test_an_alarm_in_the_future_waits_for_time_to_pass(mock_clock, nursery):
    """After a year, adding a nanosecond no longer changes Trio's time. If the alarm rang at once,
    it would be set again, and a simulation would never reach the timer.
    """
    mock_clock.jump(365 * 86_400)
    ticking, rings = Ticking(TrioClock()), []
    nursery.start_soon(ticking.pulse, lambda: rings.append(trio.current_time()))
    await wait_all_tasks_blocked()
    ticking.set_alarm(rests=True, left_ns=1)
    await wait_all_tasks_blocked()
    mock_clock.jump(1e-6)
    await wait_all_tasks_blocked()
    first, second = rings
    assert second > first
