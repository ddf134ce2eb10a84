"""Wrong wall clocks: log time still advances as fast as real time."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import REST_SECONDS_MAX
from flowactor.observability.events import ClocksDiffer, LogTimeLeapt
from tests.cluster.harness import OUTSIDE, cluster


@fa.step(retry=fa.RetryPolicy(initial_interval=0.5, maximum_attempts=5))
async def flaky() -> str:
    if OUTSIDE.bump("flaky") < 2:
        raise ValueError("again")
    return "ok"


@fa.workflow(version=1)
class Flaky:
    async def run(self) -> str:
        return await flaky()


@fa.workflow(version=1)
class Nap:
    async def run(self, seconds: float) -> float:
        begun = fa.now()
        await fa.sleep(seconds)
        return (fa.now() - begun).total_seconds()


APP = fa.App([Flaky, Nap])
DAY = 86_400


@pytest.mark.long
@pytest.mark.parametrize("ahead_seconds", [3600, -3600])
async def test_jump_of_the_leaders_clock_delays_nothing(tmp_path, autojump_clock, ahead_seconds):
    """One entry has a time stamp that is an hour off. Timers and retries are on time."""
    async with cluster(tmp_path, APP) as c:
        leader = c.members[c.leader()]
        away = next(number for number in c.running if number != leader.number)
        leader.clock.ahead_seconds = ahead_seconds
        await c.client(away).variable("x", int).set(1)
        leader.clock.ahead_seconds = 0.0
        begun = trio.current_time()
        assert await c.client(away).execute(Flaky.run) == "ok"
        assert trio.current_time() - begun < 1.5
        begun = trio.current_time()
        await c.client(away).execute(Nap.run, 20.0)
        assert 20 <= trio.current_time() - begun < 20.5


@pytest.mark.long
@pytest.mark.parametrize("ahead_seconds", [10, -10])
async def test_clock_of_the_owner_does_not_matter(tmp_path, autojump_clock, ahead_seconds):
    """Sleeps are measured in log time."""
    async with cluster(tmp_path, APP) as c:
        away = next(number for number in c.running if number != c.leader())
        c.members[away].clock.ahead_seconds = ahead_seconds
        begun = trio.current_time()
        slept = await c.client(away).execute(Nap.run, 8.0)
        assert 8 - 1e-6 < trio.current_time() - begun < 8.5
        assert 8 <= slept < 8.5


@pytest.mark.long
async def test_log_time_catches_up_after_an_outage(tmp_path, autojump_clock):
    """A timer that was due while all nodes were down fires soon after their start."""
    async with cluster(tmp_path, APP, seconds=9000) as c:
        await c.client(1).start(Nap.run, 60.0, id="nap")
        await trio.sleep(1)
        await c.stop()
        await trio.sleep(3600)
        await c.start()
        begun = trio.current_time()
        assert await c.client(2).get_handle("nap").result() >= 60
        assert trio.current_time() - begun < 5


@pytest.mark.long
async def test_fast_clock_of_the_leader_fires_no_timer_early(tmp_path, autojump_clock):
    """The other clocks do not confirm it. All nodes report the difference."""
    async with cluster(tmp_path, APP, seconds=4000) as c:
        leader = c.leader()
        run = await c.client(leader).start(Nap.run, 3600.0, id="nap")
        begun = trio.current_time()
        await trio.sleep(1)
        c.members[leader].clock.ahead_seconds = DAY
        await trio.sleep(6)
        await c.client(leader).variable("x", int).set(1)
        assert await run.result() < 3600.5
        assert 3600 - 1e-6 <= trio.current_time() - begun < 3601
        assert not c.seen(LogTimeLeapt)
        assert all(c.seen(ClocksDiffer, number) for number in c.running)


@pytest.mark.long
async def test_slow_clock_delays_no_timer(tmp_path, autojump_clock):
    """This also holds after all nodes were down: log time follows the other clocks."""
    async with cluster(tmp_path, APP, seconds=9000) as c:
        await c.client(1).start(Nap.run, 60.0, id="nap")
        await trio.sleep(1)
        await c.stop()
        await trio.sleep(3600)
        c.members[1].clock.ahead_seconds = -DAY
        await c.start(1, 2, 3)
        begun = trio.current_time()
        assert await c.client(2).get_handle("nap").result() >= 60
        assert trio.current_time() - begun < 10
        (leap, *_) = c.seen(LogTimeLeapt)
        assert 3590 < (leap.after_ns - leap.before_ns) / 1e9 < 3610


@pytest.mark.long
async def test_timers_catch_up_after_all_machines_were_suspended(tmp_path, autojump_clock):
    """Monotonic clocks stand still while a machine is suspended, wall clocks do not. An idle
    cluster finds out by itself that a timer is due.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Nap.run, 3600.0, id="nap")
        await trio.sleep(20)
        for member in c.members.values():
            member.clock.ahead_seconds = 8 * 3600
        begun = trio.current_time()
        assert await run.result() >= 3600
        assert trio.current_time() - begun < REST_SECONDS_MAX + 1


async def clock_problems(c):
    found = [(await c.client(number).status()).problems for number in c.running]
    return {each for problems in found for each in problems if each.kind == "clock_ahead"}


async def set_clocks(c, ahead_seconds, *numbers):
    for number in numbers or c.members:
        c.members[number].clock.ahead_seconds = ahead_seconds
    await trio.sleep(10)
    await c.client(1).variable("x", float).set(ahead_seconds)


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_log_time_that_is_ahead_is_reported_with_its_remedy(tmp_path, autojump_clock, size):
    """A restart does not help, but an outage as long as the lead does."""
    async with cluster(tmp_path, APP, size=size, seconds=20_000) as c:
        await set_clocks(c, 7200)
        await set_clocks(c, 0)
        (problem,) = await clock_problems(c)
        assert "by 2:00:00" in problem.summary
        assert "stop all nodes for 2:00:00" in problem.advice
        for seconds, is_reported in ((0, True), (7200, False)):
            await c.stop()
            await trio.sleep(seconds)
            await c.start()
            await set_clocks(c, 0)
            assert bool(await clock_problems(c)) == is_reported
        assert abs(c.node(1).group.clock.now_ns() - c.members[1].clock.now_ns()) < 10**9


@pytest.mark.long
@pytest.mark.parametrize("ahead_seconds", [DAY, -DAY])
async def test_one_wrong_clock_is_not_taken_for_a_lead(tmp_path, autojump_clock, ahead_seconds):
    """Log time is right, also in the view of the node with that clock."""
    async with cluster(tmp_path, APP) as c:
        await set_clocks(c, ahead_seconds, c.leader())
        assert await clock_problems(c) == set()
