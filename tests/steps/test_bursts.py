"""Hundreds of plain steps at once, with real threads and the real clock."""

import threading
import time
from collections import Counter

import pytest
import trio

import flowactor as fa
from flowactor.concurrency.gil import PACER
from flowactor.limits import PERMITS_MAX
from flowactor.steps import backlog
from flowactor.steps.attempts import gate

pytestmark = [pytest.mark.processes, pytest.mark.long]


class Crowd:
    """What the steps of one test share."""

    def __init__(self, size=1):
        self.barrier = threading.Barrier(size)
        self.calls = Counter()
        self.most_paused = 0
        self.is_released = False

    def compute(self, seconds):
        until = time.thread_time() + seconds
        while time.thread_time() < until:
            sum(range(200))
        self.most_paused = max(self.most_paused, PACER.backlog()[0])


CROWD = Crowd()


@pytest.fixture
def crowd_of():
    def make(size):
        CROWD.__init__(size)
        return CROWD

    yield make
    CROWD.is_released = True
    CROWD.barrier.abort()


def meet_and_compute(number: int, seconds: float) -> int:
    CROWD.calls[number] += 1
    CROWD.barrier.wait(60)
    CROWD.compute(seconds)
    return fa.step_info().attempt


def wake_and_compute(number: int, seconds: float) -> int:
    """Threads leave a barrier through its lock, and waiting for a lock counts toward timeouts. So
    the steps sleep before they compute, which lets the others leave.
    """
    CROWD.calls[number] += 1
    CROWD.barrier.wait(60)
    time.sleep(0.3)
    CROWD.compute(seconds)
    return fa.step_info().attempt


meet = fa.step(name="meet")(meet_and_compute)
LIMITS = {"start_to_close": 4, "heartbeat": 4, "retry": fa.FAIL_ON_ERROR}
remote = fa.step(name="remote", on="cpu", **LIMITS)(wake_and_compute)
limited = fa.step(name="limited", **LIMITS)(wake_and_compute)


@fa.step
def spin(number: int, seconds: float) -> int:
    """Waits for all others without ever blocking."""
    CROWD.calls[number] += 1
    while len(CROWD.calls) < CROWD.barrier.parties and not CROWD.is_released:
        pass
    return 1


STEPS = {
    "meet": meet,
    "remote": remote,
    "limited": limited,
    "spin": spin,
    "single": meet.options(retry=fa.RetryPolicy(maximum_attempts=1)),
    "at most once": fa.step(name="meet_once", at_most_once=True)(meet_and_compute),
}


@fa.workflow
async def fan_out(step: str, count: int, seconds: float) -> list[int]:
    return list(await fa.gather(*(STEPS[step](number, seconds) for number in range(count))))


app = fa.App([fan_out, meet, remote])


async def test_steps_that_wake_together_compute_a_few_at_a_time(node_of, crowd_of):
    """All 500 are in progress together, since each waits for all others."""
    crowd = crowd_of(500)
    async with node_of(app, embedded=False) as node:
        assert await node.client.execute(fan_out, "meet", 500, 0.008) == [1] * 500
    assert set(crowd.calls.values()) == {1}
    assert crowd.most_paused > PERMITS_MAX


async def test_steps_that_wait_for_each_other_in_a_busy_loop_all_start(node_of, crowd_of):
    """A step loses its permit after some CPU time, even if it never blocks."""
    crowd_of(16)
    async with node_of(app, embedded=False) as node:
        assert await node.client.execute(fan_out, "spin", 16, 0) == [1] * 16


@pytest.mark.parametrize("count", [100, 16])
@pytest.mark.parametrize("step", ["limited", "remote"])
async def test_waiting_for_cpu_time_uses_up_no_timeout(node_of, crowd_of, step, count):
    """Together the steps compute for longer than their timeouts, on a node or on a worker. The
    large crowd is paused, and the small one only shares the GIL.
    """
    crowd = crowd_of(count)
    async with node_of(app, embedded=False) as node, fa.Worker(app, node.address, slots=100):
        assert await node.client.execute(fan_out, step, count, 5 / count) == [1] * count
    assert set(crowd.calls.values()) == {1}


@pytest.fixture
def no_permits(monkeypatch):
    """Holds back all plain steps, as a long burst does. Call the result to let them run."""
    monkeypatch.setattr(PACER, "_has_room", lambda: False)
    return monkeypatch.undo


async def until_steps_wait(count):
    with trio.fail_after(30):
        while PACER.backlog()[0] < count:  # noqa: ASYNC110
            await trio.sleep(0.01)


@fa.workflow
async def with_deadline() -> str:
    try:
        await meet.options(schedule_to_close=0.2)(0, 0)
    except fa.StepTimedOut as failed:
        return str(failed)
    return "ran"


async def test_waiting_for_cpu_time_counts_toward_schedule_to_close(node_of, crowd_of, no_permits):
    """It is a deadline for the whole step, and the body never starts after it."""
    crowd = crowd_of(1)
    async with node_of(fa.App([with_deadline, meet]), embedded=False) as node:
        assert "schedule_to_close" in await node.client.execute(with_deadline)
        no_permits()
        assert await node.client.execute(meet.run, 1, 0) == 1
    assert crowd.calls == {1: 1}


async def test_a_draining_node_does_not_start_its_backlog(node_of, crowd_of, no_permits):
    """It would be cut off in the middle of some steps. They run once, after the restart."""
    crowd = crowd_of(1)
    async with node_of(app, embedded=False) as node:
        await node.client.start(fan_out, "meet", 50, 0, id="burst")
        await until_steps_wait(50)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.drain, 30)
            while not node.steps.slots.is_draining:  # noqa: ASYNC110
                await trio.sleep(0.01)
            no_permits()
    assert not crowd.calls
    async with node_of(app, embedded=False) as node:
        assert len(await node.client.get_handle("burst").result()) == 50
    assert crowd.calls == Counter(range(50))


@pytest.mark.parametrize("step", ["single", "at most once"])
async def test_steps_that_wait_for_a_thread_have_not_begun(node_of, crowd_of, no_permits, step):
    """So their outcome is not unknown when their node ends, although they cannot be repeated."""
    crowd = crowd_of(1)
    async with node_of(app, embedded=False, drain=0) as node:
        await node.client.start(fan_out, step, 20, 0, id="burst")
        await until_steps_wait(20)
    no_permits()
    async with node_of(app, embedded=False) as node:
        assert await node.client.get_handle("burst").result() == [1] * 20
    assert crowd.calls == Counter(range(20))


async def test_a_slow_record_of_the_start_frees_the_thread(node_of, crowd_of, monkeypatch):
    """The step gets another thread afterwards, and still runs once."""
    monkeypatch.setattr(gate, "_THREAD_WAIT_SECONDS", 0)
    crowd = crowd_of(1)
    async with node_of(app, embedded=False) as node:
        assert await node.client.execute(fan_out, "single", 50, 0) == [1] * 50
    assert crowd.calls == Counter(range(50))


async def test_an_overloaded_node_says_so(node_of, crowd_of, no_permits, monkeypatch):
    """``status`` and a metric count the waiting steps, until the backlog is gone."""
    crowd_of(1)
    async with node_of(app, embedded=False, slots=20) as node:
        run = await node.client.start(fan_out, "meet", 50, 0)
        await until_steps_wait(20)
        while node.steps.slots.waiting < 30:  # noqa: ASYNC110
            await trio.sleep(0.01)
        monkeypatch.setattr(backlog, "OVERLOAD_SECONDS", 1e-9)
        (problem,) = (await node.client.status()).problems
        assert (problem.kind, problem.name, problem.count) == ("node_overloaded", "1", 50)
        assert problem.summary == "node 1 is overloaded: 50 steps are waiting for CPU time"
        assert "process=True" in problem.advice
        assert (await node.metrics.read())["flowactor_overload_steps"]["cpu",] == 50
        no_permits()
        await run.result()
        assert not (await node.client.status()).problems
        assert not any((await node.metrics.read())["flowactor_overload_steps"].values())


def never_end() -> None:
    while not CROWD.is_released:
        sum(range(200_000))


ONCE = fa.FAIL_ON_ERROR
ENDLESS = {
    f"{limit} {place}": fa.step(name=f"{limit}_{place}", retry=ONCE, **{limit: 0.2}, **options)(
        never_end
    )
    for limit in ("start_to_close", "heartbeat")
    for place, options in {"node": {}, "worker": {"on": "cpu"}}.items()
}


@fa.workflow
async def endless_crowd(step: str) -> list[str]:
    async def timeout_of_one():
        try:
            await ENDLESS[step]()
        except fa.StepTimedOut as timeout:
            return timeout.kind

    return list(await fa.gather(*(timeout_of_one() for _ in range(4))))


@pytest.mark.parametrize("step", ENDLESS)
async def test_steps_that_compute_forever_time_out_together(node_of, crowd_of, step):
    """They keep waiting for each other, which delays their limits but does not lift them."""
    crowd, endless = crowd_of(1), fa.App([endless_crowd, *ENDLESS.values()])
    async with node_of(endless, embedded=False) as node, fa.Worker(endless, node.address):
        try:
            with trio.fail_after(30):
                assert await node.client.execute(endless_crowd, step) == [step.split()[0]] * 4
        finally:
            crowd.is_released = True
