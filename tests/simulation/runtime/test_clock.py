"""Machine clocks: exact, wrong as instructed, and never going back."""

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from flowactor.limits import NANOSECONDS
from flowactor.simulation.faults import ClockDrift, ClockJump, ClockOffset
from flowactor.simulation.runtime.clock import EPOCH_NS, NodeClock
from flowactor.simulation.runtime.running import simulate


class HandTime:
    """True time, set by the test."""

    def __init__(self) -> None:
        self.now_ns = 0

    def at(self, due_ns, action):
        raise NotImplementedError


def test_an_offset_is_there_and_gone():
    """An offset affects the wall clock while the fault lasts, and never the monotonic clock."""
    time = HandTime()
    clock, fault = NodeClock(time), ClockOffset(1, -30.0, at=0)
    clock.begin(fault)
    time.now_ns = 5 * NANOSECONDS
    assert (clock.now_ns(), clock.monotonic_ns()) == (EPOCH_NS - 25 * NANOSECONDS, 5 * NANOSECONDS)
    clock.end(fault)
    assert clock.now_ns() == EPOCH_NS + 5 * NANOSECONDS


def test_a_jump_stays():
    """A jump of the wall clock remains after the fault."""
    clock, fault = NodeClock(HandTime()), ClockJump(1, 3600.0, at=0)
    clock.begin(fault)
    clock.end(fault)
    assert clock.now_ns() == EPOCH_NS + 3600 * NANOSECONDS


def test_a_drift_keeps_what_it_gained():
    """A clock that ran at double speed for 10 seconds stays 10 seconds ahead."""
    time = HandTime()
    clock, fault = NodeClock(time), ClockDrift(1, 2.0, at=0)
    clock.begin(fault)
    time.now_ns = 10 * NANOSECONDS
    clock.end(fault)
    time.now_ns = 15 * NANOSECONDS
    assert clock.monotonic_ns() == 25 * NANOSECONDS
    assert clock.now_ns() == EPOCH_NS + 25 * NANOSECONDS


@pytest.mark.long
@given(
    st.lists(
        st.tuples(
            st.integers(0, 10**12),
            st.floats(0.1, 10.0) | st.floats(-1e6, -0.001),
            st.booleans(),
        ),
        max_size=20,
    )
)
def test_the_monotonic_clock_never_goes_back(history):
    """The monotonic clock never goes back, whatever faults begin and end."""
    time = HandTime()
    clock = NodeClock(time)
    open_faults = []
    before = clock.monotonic_ns()
    for passed, value, ends in history:
        time.now_ns += passed
        if ends and open_faults:
            clock.end(open_faults.pop(0))
        else:
            fault = ClockDrift(1, value, at=0) if value > 0 else ClockOffset(1, value, at=0)
            clock.begin(fault)
            open_faults.append(fault)
        now = clock.monotonic_ns()
        assert now >= before
        before = now


@pytest.mark.long
def test_a_sleep_ends_at_its_moment():
    """Repeated sleeps end exactly on time, without real waiting."""

    async def main(runtime):
        woken, clock = [], NodeClock(runtime.time)
        for _ in range(3):
            await clock.sleep(0.25)
            woken.append(trio.current_time())
        return woken

    assert simulate(main, seed=1) == [0.25, 0.5, 0.75]


@pytest.mark.long
def test_a_sleep_can_be_cancelled():
    """A cancelled sleep ends at once, and its event wakes nobody later."""

    async def main(runtime):
        clock = NodeClock(runtime.time)
        with trio.move_on_after(1.0) as scope:
            await clock.sleep(2.0)
        await clock.sleep(3.0)
        return scope.cancelled_caught, trio.current_time()

    assert simulate(main, seed=1) == (True, 4.0)


@pytest.mark.long
def test_a_stopped_process_oversleeps():
    """A sleep in a paused process ends when the process resumes."""

    async def main(runtime):
        woken, clock = [], NodeClock(runtime.time)

        async def sleeper():
            await clock.sleep(1.0)
            woken.append(trio.current_time())

        async with trio.open_nursery() as nursery:
            with runtime.processes.of(1):
                nursery.start_soon(sleeper)
            runtime.time.at(NANOSECONDS // 2, lambda: runtime.processes.pause(1))
            runtime.time.at(3 * NANOSECONDS, lambda: runtime.processes.thaw(1))
        return woken

    assert simulate(main, seed=1) == [3.0]


def test_a_slow_clock_was_furthest_ahead_when_it_was_set():
    """Log time may follow it at that moment, so the checker must remember it."""
    time = HandTime()
    clock = NodeClock(time)
    clock.begin(ClockDrift(1, 0.5, at=0))
    clock.begin(ClockOffset(1, 1.0, at=0))
    time.now_ns = NANOSECONDS
    assert clock.furthest_ns == NANOSECONDS
