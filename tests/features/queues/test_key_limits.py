"""Limits for each key, and steps that wait in a queue."""

from contextlib import asynccontextmanager
from itertools import count

import pytest
import trio

import flowactor as fa
from flowactor.library import QueueActor
from flowactor.machine.actors.state_rows import StateRows
from tests.cluster.harness import cluster
from tests.features.messages.conftest import add_group
from tests.features.queues.jobs import Job, most_at_once

CALLS: list[tuple[str, float]] = []
QUICKLY = fa.RetryPolicy(initial_interval=0.01, maximum_interval=0.01)


@fa.step(retry=QUICKLY)
async def call(key: str, seconds: float, failures: int, delay: float) -> int:
    CALLS.append((key, trio.current_time()))
    await trio.sleep(seconds)
    if fa.step_info().attempt <= failures:
        raise fa.RetryAfter(delay) if delay else ConnectionError("try again")
    return fa.step_info().attempt


@fa.workflow
async def push(
    key: str, calls: int = 1, seconds: float = 0, failures: int = 0, delay: float = 0
) -> list[int]:
    queued = call.options(queue="q", start_to_close=seconds + 1).options(key=key)
    return list(await fa.gather(*(queued(key, seconds, failures, delay) for _ in range(calls))))


@fa.workflow
async def impatient(queue: str) -> str:
    try:
        await call.options(queue=queue, key="a", schedule_to_close=5)("a", 0, 0, 0)
    except fa.FlowactorError as error:
        return f"{type(error).__name__}: {error}"
    return "called"


@fa.workflow
async def fails_afterwards() -> None:
    await call.options(queue="q", key="a")("a", 0, 0, 0)
    await call.options(queue="q", key="a", retry=fa.FAIL_ON_ERROR)("a", 0, 1, 0)


@fa.step
async def nests() -> int:
    return await call.options(queue="q", key="a")("a", 0, 0, 0)


@fa.actor
class Account:
    @fa.update
    async def sync(self) -> int:
        return await call.options(queue="q", key="a")("a", 0, 1, 0)


def app_with(release=0, **limits):
    workflows = [Job, push, impatient, fails_afterwards, nests, Account]
    return fa.App(workflows, queues=[fa.Queue("q", **limits)], release=release)


@pytest.fixture
def nodes(tmp_path):
    CALLS.clear()

    @asynccontextmanager
    async def start(size=1, **limits):
        async with cluster(tmp_path, app_with(**limits), size, seconds=10_000) as c:
            yield c

    return start


def times(key):
    return [at for whose, at in CALLS if whose == key]


def shortest_window(began, count):
    """The shortest time in which more than ``count`` calls began."""
    return min(late - early for early, late in zip(began, began[count:], strict=False))


async def depth(client):
    view = await client.queues.describe("q")
    return view.waiting, view.running


async def test_every_attempt_counts_against_its_key(autojump_clock, nodes):
    """Retries count, the wait uses no start_to_close time, and a backlog delays no other key."""
    async with nodes(rate_per_key=fa.Rate(2, per=5)) as c:
        client = c.client(1)
        slow = await client.start(push.run, "a", 3, 0, 1)
        assert await client.execute(push.run, "b", 2) == [1, 1]
        steps = (await slow.describe()).steps
        assert (steps[2].state, steps[2].attempt) == ("waiting in a queue", 1)
        assert (steps[2].queue, steps[2].queue_key, steps[2].due_ns) == ("q", "a", 0)
        assert await slow.result() == [2, 2, 2]
        assert 5 < shortest_window(times("a"), 2) < 5.5
        assert times("b")[-1] < times("a")[2]


async def test_a_step_cannot_bypass_the_queue_of_another_step(autojump_clock, nodes):
    """Only workflow code can wait in a queue, so the outer step fails without a retry."""
    async with nodes(rate_per_key=fa.Rate(2, per=5)) as c:
        with pytest.raises(fa.WorkflowFailed, match="step call cannot wait in the queue 'q'"):
            await c.client(1).execute(nests.run)
    assert not CALLS


@pytest.mark.long
@pytest.mark.parametrize("victim", [1, 2, 3])
async def test_the_limits_hold_through_a_move_and_a_crash(autojump_clock, nodes, victim):
    """An attempt that is cut off is admitted again, and no slot is lost."""
    async with nodes(3, per_key=2, rate_per_key=fa.Rate(3, per=2)) as c:
        client = c.client(victim % 3 + 1)
        runs = [await client.start(push.run, key, 4, 0.9, 1) for key in "abab"]
        await add_group(c)
        c.kill(victim)
        for run in runs:
            assert min(await run.result()) >= 2
        assert min(shortest_window(times(key), 3) for key in "ab") > 2
        await trio.sleep(1)
        assert await depth(client) == (0, 0)


@pytest.mark.long
async def test_the_rate_counts_from_the_beginning_of_the_body(autojump_clock, nodes):
    """A long attempt does not slow down the rate, and runs share it with steps."""
    async with nodes(rate_per_key=fa.Rate(1, per=2)) as c:
        client = c.client(1)
        await client.execute(Job.run, 0, queue="q", key="a")
        before = trio.current_time()
        await client.execute(push.run, "a", 3, 60)
        assert [round(at - before) for at in times("a")] == [2, 4, 6]


@pytest.mark.long
async def test_attempts_that_wait_for_a_slot_of_the_node_make_no_burst(autojump_clock, nodes):
    """An admitted attempt keeps its share of the rate until its body has begun."""
    async with nodes(rate_per_key=fa.Rate(1, per=2)) as c:
        client = c.client(1)
        hog = await client.start(push.run, "", c.node(1).config.slots, 20)
        await trio.sleep(1)
        await client.execute(push.run, "a", 3)
        assert times("a")[0] >= times("")[0] + 20
        assert shortest_window(times("a"), 1) > 2
        await hog.result()


@pytest.mark.long
@pytest.mark.parametrize("shards", [1, 3])
async def test_a_key_has_its_own_limits(autojump_clock, nodes, shards):
    """They apply to waiting work at once, and outlast a release until the key is reset."""
    async with nodes(per_key=1, rate_per_key=fa.Rate(1, per=600), shards=shards) as c:
        client, rate = c.client(1), fa.Rate(100, per=1)
        runs = [await client.start(Job.run, 1, queue="q", key="pro") for _ in range(7)]
        await runs[0].result()
        await client.queues.change("q", key="pro", per_key=3)
        await client.queues.change("q", key="pro", rate_per_key=rate)
        await client.queues.change("q", key="vip", per_key=None)
        assert most_at_once([await run.result(10) for run in runs]) == 3
        await c.stop(1)
        await c.start(1, app=app_with(1, per_key=2, shards=shards))
        queues = c.client(1).queues
        pro = fa.QueueKeyView("pro", 3, rate, ("per_key", "rate_per_key"), 0, None)
        vip = fa.QueueKeyView("vip", None, None, ("per_key",), 0, None)
        assert await queues.keys("q") == (pro, vip)
        assert await queues.keys("q", prefix="p") == await queues.keys("q", limit=1) == (pro,)
        assert [await queues.reset("q", key="pro") for _ in range(2)] == [True, False]
        assert await queues.keys("q") == (vip,)


@pytest.mark.long
async def test_a_new_rate_of_the_queue_frees_waiting_keys(autojump_clock, nodes):
    """The calls that were made count against a new count, but not in a window of another length."""
    async with nodes(rate_per_key=fa.Rate(1, per=600)) as c:
        client = c.client(1)
        run = await client.start(push.run, "a", 4)
        await trio.sleep(1)
        await client.queues.change("q", rate_per_key=fa.Rate(2, per=600))
        await trio.sleep(1)
        assert len(CALLS) == 2
        await client.queues.change("q", rate_per_key=fa.Rate(1, per=1))
        await run.result(5)


@pytest.mark.long
@pytest.mark.parametrize("key", ["a", ""])
async def test_retry_after_holds_back_the_key(autojump_clock, nodes, key):
    """Other keys continue, status reports no problem, and an operator can end the delay."""
    async with nodes() as c:
        client = c.client(1)
        throttled = await client.start(push.run, key, 1, 0, 1, 900)
        await trio.sleep(1)
        later = await client.start(push.run, key)
        await client.execute(push.run, "b")
        await trio.sleep(700)
        assert not [each for each in (await client.status()).problems if "queue" in each.kind]
        assert [view.key for view in await client.queues.keys("q") if view.held_until] == [key]
        await later.result()
        assert 900 <= round(times(key)[1] - times(key)[0], 6) < 901
        await throttled.result()
        assert not (await client.queues.describe("q")).has_key_limits

        await client.start(push.run, key, 1, 0, 1, 900)
        await trio.sleep(1)
        later = await client.start(push.run, key)
        assert [await client.queues.resume("q", key=key) for _ in range(2)] == [True, False]
        await later.result(5)


@pytest.mark.long
async def test_a_paused_run_uses_nothing_of_its_key(autojump_clock, nodes):
    """Its waiting steps step aside, and join again when it is resumed. Its end frees the queue."""
    async with nodes(per_key=1, rate_per_key=fa.Rate(1, per=10)) as c:
        client = c.client(1)
        paused = await client.start(push.run, "a", 20)
        await trio.sleep(1)
        await paused.pause()
        await client.execute(push.run, "a")
        assert round(times("a")[1] - times("a")[0]) == 10
        await paused.resume()
        await trio.sleep(1)
        assert await depth(client) == (19, 0)
        await paused.terminate()
        await trio.sleep(20)
        assert (await depth(client), len(CALLS)) == ((0, 0), 2)


@pytest.mark.long
async def test_a_step_that_cannot_be_admitted_fails(autojump_clock, nodes):
    """The wait counts towards schedule_to_close, and an unknown queue is an error."""
    async with nodes() as c:
        client = c.client(1)
        await client.queues.pause("q")
        assert "StepTimedOut" in await client.execute(impatient.run, "q")
        error = await client.execute(impatient.run, "typo")
        assert error.startswith("NotFound: no node has declared a queue 'typo'")
        assert (await depth(client), CALLS) == ((0, 0), [])


@pytest.mark.long
async def test_forks_and_actors_wait_only_for_what_they_call(autojump_clock, nodes):
    """The finished steps of a fork take nothing from the rate."""
    async with nodes(rate_per_key=fa.Rate(1, per=10)) as c:
        client = c.client(1)
        run = await client.start(fails_afterwards.run)
        await run.wait()
        await (await run.fork()).wait()
        assert await client.get_actor(Account, "x").update(Account.sync, timeout=60) == 2
        assert [round(at - CALLS[0][1]) for at in times("a")] == [0, 10, 20, 30, 40]


@pytest.mark.long
async def test_a_run_that_needs_its_own_slot_for_a_step_is_deadlocked(autojump_clock, nodes):
    """The queue reports it, and a higher limit for the key resolves it."""
    async with nodes(per_key=1) as c:
        client = c.client(1)
        run = await client.start(push.run, "a", queue="q", key="a")
        await trio.sleep(3)
        assert (await client.queues.describe("q")).deadlocked == 1
        await client.queues.change("q", key="a", per_key=2)
        assert await run.result() == [1]


@pytest.mark.long
async def test_mistakes_are_refused(autojump_clock, nodes):
    """Each message says what is wrong."""
    with pytest.raises(fa.InvalidInput, match="rate_per_key is 5"):
        fa.Queue("q", rate_per_key=5)
    with pytest.raises(fa.InvalidInput, match="step call: key and priority need a queue"):
        call.options(key="a")
    with pytest.raises(fa.InvalidInput, match="key is 7"):
        call.options(queue="q", key=7)
    async with nodes() as c:
        for text, limits in (
            ("apply to the whole queue", {"key": "a", "concurrency": 1}),
            ("give one or both", {"key": "a"}),
            ("the key is empty", {"key": "", "per_key": 1}),
            ("key is 7", {"key": 7, "per_key": 1}),
            ("per_key is 0", {"key": "a", "per_key": 0}),
        ):
            with pytest.raises(fa.InvalidInput, match=text):
                await c.client(1).queues.change("q", **limits)


@pytest.mark.long
async def test_an_admission_reads_as_much_with_many_keys(autojump_clock, nodes, monkeypatch):
    """Rows are counted instead of time. The other keys each have a token and a backlog."""
    reads, get, keys = count(), StateRows.get, StateRows.keys
    monkeypatch.setattr(StateRows, "get", lambda *args: next(reads) * b"" + get(*args))
    monkeypatch.setattr(StateRows, "keys", lambda *a: (next(reads) * b"" + x for x in keys(*a)))
    hear, others = QueueActor.hear, iter([range(10), range(10, 10_000)])

    async with nodes(per_key=1, rate_per_key=fa.Rate(1, per=3600)) as c:
        client, costs = c.client(1), []
        await client.queues.change("q", key="a", rate_per_key=fa.Rate(1, per=1))
        queue = client.get_actor(QueueActor, "q")
        for numbers in others:
            for first in range(numbers.start, numbers.stop, 100):
                news = [
                    (what, "gone", f"{number}-{place}", 1, f"key {number}", 0)
                    for number in range(first, min(first + 100, numbers.stop))
                    for what, place in (("joined", 1), ("left", 1), ("joined", 2))
                ]
                await queue.signal(hear, news)
            await client.execute(push.run, "a")
            await trio.sleep(0.5)
            assert await depth(client) == (numbers.stop, 0)
            before = next(reads)
            await client.execute(push.run, "a", 10)
            costs.append(next(reads) - before)
        assert 0 < costs[1] <= 1.2 * costs[0]
