"""A cluster that unloads every waiting run has the same admissions and timeouts as one that never
does, although its timers fire much later.

Both get the same generated starts, in bursts, and the same outage. Unlike ``test_twin``, this uses
whole nodes, because the order depends on the queues' own code and on messages between groups.
"""

from collections import defaultdict
from functools import partial
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.levels import DUE_ORDER
from flowactor.limits import LEVEL, QUEUE_KEY_BYTES_MAX, WAKE_NS_MAX
from flowactor.machine.dormancy import pace
from flowactor.machine.queues import policy
from flowactor.placement.operations import CreateGroup
from tests.cluster.harness import cluster
from tests.released.recordings import recording

pytestmark = pytest.mark.long

KEYED = fa.Queue("keyed", concurrency=5, per_key=1)
SERIAL = fa.Queue("serial", concurrency=1)
PLAIN = fa.Queue("plain", concurrency=5)
NAMES = [f"job {number}" for number in range(24)]
BEGUN = defaultdict(list)


@fa.step
async def note(line: str, name: str) -> None:
    BEGUN[line].append(name)


@fa.step(retry=fa.RetryPolicy(initial_interval=30), schedule_to_close=32)
async def fail_once() -> None:
    if fa.step_info().attempt == 1:
        raise ConnectionError("refused")


@fa.workflow
async def nap(first: float, second: float) -> None:
    await fa.sleep(first)
    await fa.sleep(second)


APP = fa.App([note, fail_once, nap], queues=[KEYED, SERIAL, PLAIN])


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    """Ten runs wake per second, so that a few dozen timers are a storm."""
    monkeypatch.setattr(pace, "WAKES_AT_ONCE_MAX", 2)
    monkeypatch.setattr(pace, "WAKE_NS_MIN", WAKE_NS_MAX)
    monkeypatch.setattr(policy, "AT_ONCE_MAX", 2)
    BEGUN.clear()


async def enqueue(client, name, queue, key, delay=None):
    line = queue.name if queue is SERIAL else key
    return await client.start(note.run, line, name, id=name, queue=queue, key=key, delay=delay)


async def start_storm(client, delay):
    for _ in range(40):
        await client.start(nap, 0, 0, delay=delay)


async def add_group(c):
    await c.client(1).manage(CreateGroup((1,)))
    await trio.sleep(1)
    await c.until(lambda: not c.node(1).controller.topology.moves)


async def start_runs(seed, c):
    """Returns the time at which it began, ten seconds ago."""
    random, client, began = Random(seed), c.client(1), trio.current_time()

    def until(seconds):
        return began + seconds - trio.current_time()

    await start_storm(client, until(29))
    for name, step in zip(NAMES, random.sample(range(40), len(NAMES)), strict=True):
        # The keys of a serial queue take turns, which keeps the order only if they all differ.
        keys = ["", name][seed % 2], random.choice(["a", "b" * QUEUE_KEY_BYTES_MAX])
        line = random.choice(list(zip((SERIAL, KEYED), keys, strict=True)))
        await enqueue(client, name, *line, until(30 + step / 20))
    for number, timeout in enumerate([2, 2, 12, 12]):
        second = 20 * (number % 2)
        await client.start(nap, 0, second, id=f"a{number}", delay=until(30), timeout=timeout)
        await client.start(nap, 30, second, id=f"b{number}", timeout=30 + timeout)
    await client.start(fail_once.run, id="retry")
    await trio.sleep(10)
    return began


OLD_TWINS = {
    seed: recording(APP, DUE_ORDER - 1, name=f"dormant_twin_{seed}", waiting_runs=0)(
        partial(start_runs, seed)
    )
    for seed in (0, 2, 3)
}


async def outcomes(folder, seed, events, waiting_runs):
    """Returns the order in which the runs of each line began, and how each run has ended."""
    BEGUN.clear()
    old = OLD_TWINS[seed] if "upgrade" in events and waiting_runs == 0 else None
    new = cluster(folder, APP, 1, waiting_runs=waiting_runs, level=LEVEL)
    async with old.upgraded(folder) if old else new as c:
        began = old.facts()["result"] if old else await start_runs(seed, c)

        def until(seconds):
            return began + seconds - trio.current_time()

        if "upgrade" in events:
            await trio.sleep(3)
        if "move" in events:
            await add_group(c)
        paused, resumed, ended, early, *loaded = map(c.client(1).get_handle, NAMES[:12])
        for action in (paused.pause, resumed.pause, resumed.resume, ended.cancel, early.retry_now):
            await action()
        await trio.sleep(until(28))
        for run in loaded:  # this wakes them, and they stay in memory
            await run.pause()
            await run.resume()
        await c.stop()
        await trio.sleep(until(40) if "outage" in events else 0)
        c.waiting_runs = None
        await c.start()
        await trio.sleep(max(until(32.5), 0))
        await enqueue(c.client(1), "last serial", SERIAL, "")
        await enqueue(c.client(1), "last keyed", KEYED, "a")
        await trio.sleep(until(70))
        ends = {x.workflow_id: (x.status, x.reason) async for x in c.client(1).select()}
    return dict(BEGUN), {name: end for name, end in ends.items() if len(name) < 15}


async def compare(tmp_path, seed, events):
    """The cluster that unloads nothing always has a single group."""
    order, ends = await outcomes(tmp_path / "twin", seed, events, 0)
    assert (order, ends) == await outcomes(tmp_path, seed, events.replace("move", ""), None)
    assert sum(map(len, order.values())) == 24
    assert {status.value for status, _ in ends.values()} >= {"completed", "timed_out"}


@pytest.mark.parametrize(("seed", "events"), [(0, "upgrade"), (1, "move+outage")])
async def test_the_twin_keeps_order_and_time(tmp_path, autojump_clock, seed, events):
    """Runs begin in the same order, and the same runs time out."""
    await compare(tmp_path, seed, events)


@pytest.mark.parametrize("seed", range(2, 4))
@pytest.mark.parametrize("events", ["burst", "outage", "move", "upgrade+move+outage"])
async def test_further_seeds(tmp_path, autojump_clock, seed, events):
    """The same holds for other starts and other combinations of events."""
    await compare(tmp_path, seed, events)


async def test_unrelated_runs_do_not_wait_for_a_storm(tmp_path, autojump_clock):
    """Only the run with the same key waits, and it begins when the earlier run has ended."""
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        client = c.client(1)
        await start_storm(client, 10)
        overdue = await enqueue(client, "overdue", KEYED, "a", 10.1)
        await enqueue(client, "overdue without a key", PLAIN, "", 10.1)
        await trio.sleep(10.5)
        for name, *line in (("same", KEYED, "a"), ("other", KEYED, "b"), ("none", PLAIN, "")):
            await enqueue(client, name, *line, 0.1)
        await trio.sleep(0.5)
        assert BEGUN == {"b": ["other"], "": ["none"]}
        await overdue.terminate()
        await trio.sleep(0.5)
        assert BEGUN["a"] == ["same"]


async def test_a_long_line_behind_a_late_run_joins_in_portions(tmp_path, autojump_clock):
    """The queue's concurrency changes while they wait, and their key is as long as it can be."""
    key = "\N{SNOWMAN} " * (QUEUE_KEY_BYTES_MAX // 4)
    names = [str(number) for number in range(10)]
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        client = c.client(1)
        await start_storm(client, 10)
        await enqueue(client, "late", KEYED, key, 10.1)
        await client.queues.change(KEYED.name, concurrency=1)
        await trio.sleep(10.5)
        for name in names:
            await enqueue(client, name, KEYED, key)
        await enqueue(client, "last", KEYED, "other")
        await client.queues.change(KEYED.name, concurrency=5)
        assert not BEGUN
        await trio.sleep(10)
        assert {key: ["late", *names], "other": ["last"]} == BEGUN
