"""Step bodies at core depth: when they begin, and how they follow their process."""

from random import Random

import trio

from flowactor.simulation.core.step_tasks import LATE_SECONDS_MAX, ProcessDied, StepTasks


class Process:
    """A node process as step bodies see it."""

    step_host = None

    def __init__(self):
        self.alive, self.paused = True, False
        self.woken = trio.Event()
        self.ended = 0
        self.scopes = {}

    def poke(self):
        self.ended += 1

    async def when_running(self):
        while self.paused:
            await self.woken.wait()
        if not self.alive:
            raise ProcessDied


async def begin(process, seed, bodies=50):
    """Start times of ``bodies`` step bodies, in seconds."""
    times = []

    async def body():
        times.append(trio.current_time() - began)

    async with trio.open_nursery() as nursery:
        tasks = StepTasks(nursery, Random(seed))
        began = trio.current_time()
        for _ in range(bodies):
            tasks.start(process, body, ())
    assert tasks.running == 0
    return times


async def test_some_runs_have_bodies_that_begin_late(autojump_clock):
    """In some runs all step bodies begin at once. In others some begin late, mostly by little."""
    found = [await begin(Process(), seed) for seed in range(20)]
    late = [[seconds for seconds in times if seconds] for times in found]
    assert 4 <= sum(not times for times in late) <= 16
    assert max(len(times) for times in late) > 15
    assert {len(times) for times in found} == {50}
    delays = sorted(seconds for times in late for seconds in times)
    assert delays[-1] < LATE_SECONDS_MAX
    assert delays[len(delays) // 2] < LATE_SECONDS_MAX / 5


async def test_a_body_of_a_stopped_process_begins_when_it_goes_on(autojump_clock):
    """A delayed body of a paused process waits for the process, and then for its delay again."""
    process, seconds = Process(), 10.0
    process.paused = True
    async with trio.open_nursery() as nursery:

        @nursery.start_soon
        async def go_on():
            await trio.sleep(seconds)
            process.paused = False
            process.woken.set()

        times = await begin(process, late_seed())
    assert len(times) == 50
    assert all(at == 0 or seconds < at < seconds + LATE_SECONDS_MAX for at in times)


async def test_a_body_of_a_dead_process_never_begins(autojump_clock):
    """A delayed body never begins if its process dies first."""
    process = Process()
    process.alive = False
    times = await begin(process, late_seed())
    assert set(times) == {0.0}
    assert 15 < len(times) < 35
    assert process.ended == 50


def late_seed():
    """The first seed for which about half of the bodies begin late."""
    return next(s for s in range(100) if StepTasks(None, Random(s))._late_odds == 0.5)
