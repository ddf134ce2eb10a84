"""Clients cannot tell that a run is dormant, except by its owner."""

from collections import Counter
from contextlib import closing

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.backups.restore import restore_backup
from flowactor.cluster.group.compaction import Compaction
from flowactor.cluster.runs import unloading
from flowactor.cluster.runs.pending_proposals import PendingProposals
from flowactor.cluster.runs.unloading import UnloadPolicy
from flowactor.identity import slot_of
from flowactor.levels import DORMANT_RUNS
from flowactor.limits import (
    CHEAP_REPLAY_ACTIVATIONS,
    IDLE_RUNS_MAX,
    UNLOAD_PATIENCE_SECONDS,
    WAITING_RUNS_PER_VOTER,
    WAKE_NS_MAX,
    WAKES_AT_ONCE_MAX,
)
from flowactor.machine.dormancy import pace
from flowactor.machine.dormancy.rules import Dormancy
from flowactor.machine.level import LEVEL
from flowactor.observability.events import LeaderChanged, SnapshotInstalled
from flowactor.placement.operations import CreateGroup
from flowactor.protocol.problems import problems_of
from flowactor.stores import MemoryStore
from flowactor.testing import check_deployment, skipping_time
from tests.cluster.dormancy import DAY, hot, machines, until_dormant
from tests.cluster.harness import InlineDisk, Member, SeededEntropy, cluster
from tests.released.recordings import recording

pytestmark = pytest.mark.long

COUNT = 2500
SERIAL = fa.Queue("serial", concurrency=1)


@fa.step(retry=fa.RetryPolicy(initial_interval=DAY, maximum_interval=DAY))
async def flaky() -> int:
    if fa.step_info().attempt == 1:
        raise ConnectionError("refused")
    return 1


@fa.workflow
class Waiter:
    total = 0

    async def run(self, how: str) -> int:
        match how:
            case "promise":
                return await fa.promise(int)
            case "backoff":
                return await flaky()
            case "child":
                child_id = f"{fa.workflow_info().workflow_id}-child"
                return await fa.execute_child(Waiter.run, "signal", id=child_id)
            case "timer":
                await fa.sleep(40)
                return 1
        await fa.wait_condition(lambda: self.total > 0, timeout=DAY)
        return self.total

    @fa.signal
    def give(self, amount: int) -> None:
        self.total += amount

    @fa.update
    def add(self, amount: int) -> None:
        self.total += amount

    @add.validator
    def is_positive(self, amount: int) -> None:
        if amount <= 0:
            raise ValueError("not positive")

    @fa.query
    def so_far(self) -> int:
        return self.total


@fa.workflow(name="Waiter")
async def changed(how: str) -> int:
    return await flaky()


@fa.workflow
async def nested(depth: int) -> None:
    await fa.sleep(3)
    await fa.execute_child(nested, depth + 1, queue=SERIAL if depth else None)


@fa.workflow
async def counting() -> int:
    """It changes a variable so often that its work is divided among several activations."""
    progress = await fa.variable("progress", 0)
    for number in range(COUNT):
        await progress.set(number)
        await fa.checkpoint()
    return 1


APP = fa.App([Waiter, hot, nested, counting], queues=[SERIAL])


async def start_each_kind(client, prefix=""):
    """Returns the handles by the kind of wait."""
    runs = {
        how: await client.start(Waiter.run, how, id=prefix + how)
        for how in ("signal", "update", "promise", "backoff", "child", "timer")
    }
    runs["delayed"] = await client.start(Waiter.run, "", id=f"{prefix}delayed", delay=DAY)
    for name in ("admitted", "queued"):
        runs[name] = await client.start(Waiter.run, "", id=prefix + name, queue=SERIAL)
    return runs


async def finish_each_kind(client, runs):
    for name in ("signal", "queued", "admitted", "delayed"):
        await runs[name].signal(Waiter.give, 1)
    await runs["update"].update(Waiter.add, 1)
    (promise,) = (await runs["promise"].describe()).calls.promises
    await client.resolve(promise.token, 1)
    await client.get_handle(f"{runs['child'].id}-child").signal(Waiter.give, 1)
    assert await runs["backoff"].retry_now()
    assert await runs["delayed"].retry_now()


async def expect_result(run):
    assert await run.result() == 1


async def visible(client):
    listed = [evolve(run, owner=0, epoch=0) async for run in client.select(type=Waiter)]
    handles = [client.get_handle(run.workflow_id) for run in listed]
    status = await client.status()
    return {
        "list": listed,
        "views": [evolve(await each.describe(), owner=0, epoch=0) for each in handles],
        "versions": [evolve(each, owners={}) for each in await client.versions()],
        "failing": status.failing,
        "count": sum(group.runs for group in status.groups),
        "query": await client.get_handle("signal").query(Waiter.so_far),
    }


async def test_reads_see_the_same_and_wake_nothing(tmp_path, autojump_clock):
    """The same runs are read while they are loaded, and again when they are dormant."""
    async with cluster(tmp_path, APP) as c:
        await start_each_kind(c.client(1))
        await trio.sleep(2)
        before = await visible(c.client(2))
        assert before["failing"]
        await c.stop()
        c.waiting_runs = 0
        await c.start()
        await c.settle()
        await until_dormant(c)
        epochs = [run.epoch async for run in c.client(2).select(type=Waiter)]
        assert await visible(c.client(2)) == before
        assert [run.epoch async for run in c.client(2).select(type=Waiter)] == epochs
        assert {run.owner async for run in c.client(2).select(type=Waiter)} == {0}


@pytest.mark.parametrize("event", ["nothing", "failover", "move"])
async def test_every_kind_of_wait_ends(tmp_path, autojump_clock, event):
    """Clients that have waited for the results all along get them at once."""
    async with cluster(tmp_path, APP, waiting_runs=0) as c, trio.open_nursery() as nursery:
        client = c.client(2)
        sets = [await start_each_kind(client, prefix) for prefix in ("a-", "b-")]
        everyone = [run for runs in sets for run in runs.values()]
        for run in everyone:
            nursery.start_soon(expect_result, run)
        await until_dormant(c)
        lengths = [len(await run.history()) for run in everyone]

        if event == "failover":
            c.kill(1)
            await trio.sleep(5)
        elif event == "move":
            await client.manage(CreateGroup((1, 2, 3)))
            await trio.sleep(1)
            await c.until(lambda: not c.node(2).controller.topology.moves)
            slots = c.node(2).controller.topology.slots
            assert len({slots[slot_of(run.id)] for run in everyone}) > 1
        assert [len(await run.history()) for run in everyone] == lengths
        assert sum(each.open for each in await client.versions()) == len(everyone) + len(sets)
        for runs in sets:
            await finish_each_kind(client, runs)


async def test_every_kind_of_wait_survives_a_restore(tmp_path, autojump_clock):
    """The previous owner of the runs does not exist in the restored cluster."""
    store = MemoryStore()
    async with cluster(tmp_path, APP, 1, waiting_runs=0, level=LEVEL) as c:
        names = list(await start_each_kind(c.client(1)))
        await until_dormant(c)
        before = await visible(c.client(1))
        backup = await c.client(1).backup(store)
        await c.stop()
        member = c.members[2] = Member(2, APP, tmp_path, seed="memory:1")
        with closing(InlineDisk(member.data)) as disk:
            entropy = SeededEntropy("restore")
            restore_backup(store, backup, disk, address=member.address, entropy=entropy, now_ns=0)
        await c.start(2)
        await c.settle()
        assert (await visible(c.client(2)))["views"] == before["views"]
        runs = {name: c.client(2).get_handle(name) for name in names}
        await finish_each_kind(c.client(2), runs)
        for run in runs.values():
            await expect_result(run)


async def test_a_snapshot_ends_the_wait_for_a_result(tmp_path, autojump_clock):
    """The follower never sees the run in memory: it is dormant before, and closed afterwards."""
    eager = Compaction(entries_max=10, trailing_entries=2, held_times_max=1, cache_bytes_max=0)
    async with cluster(tmp_path, APP, waiting_runs=0, compaction=eager, level=LEVEL) as c:
        client = c.client(c.leader())
        away = next(number for number in c.running if number != c.leader())
        run = await client.start(Waiter.run, "signal")
        await until_dormant(c)
        with trio.fail_after(60) as patience:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(expect_result, c.client(away).get_handle(run.id))
                await trio.sleep(0.5)
                c.isolate(away, silent=False)
                await run.signal(Waiter.give, 1)
                for number in range(40):
                    await client.variable("filler", int).set(number)
                    await trio.sleep(0.1)
                c.events.clear()
                c.heal()
                await c.until(lambda: c.seen(SnapshotInstalled, away))
                patience.deadline = trio.current_time() + 1
        await c.converge()


async def test_a_dormant_run_can_be_forked(tmp_path, autojump_clock):
    """Its fork becomes dormant too, and each of them continues without the other."""
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        run = await c.client(1).start(Waiter.run, "backoff")
        await until_dormant(c)
        fork = await run.fork(flaky, id="fork")
        await until_dormant(c)
        for each in (fork, run):
            assert await each.retry_now()
            await expect_result(each)


async def test_the_check_of_a_deploy_covers_dormant_runs(tmp_path, autojump_clock):
    """It replays them without waking them."""
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        run = await c.client(1).start(Waiter.run, "signal")
        await until_dormant(c)
        before = await run.describe()
        for app, parked in ((APP, 0), (fa.App([changed]), 1), (fa.App([hot]), 1)):
            report = await check_deployment(app, c.client(1), types=("Waiter",))
            assert (report.checked, len(report.would_park)) == (1, parked)
        assert await run.describe() == before


async def test_metrics_count_each_run_once(tmp_path, autojump_clock):
    """Unloading does not count as an end, and waking does not count as a start."""
    async with cluster(tmp_path, APP, 1, waiting_runs=0, level=LEVEL) as c:
        runs = await start_each_kind(c.client(1))
        await until_dormant(c)
        await runs["timer"].terminate()
        metrics = c.node(1).metrics
        assert {
            'flowactor_runs_started_total{type="Waiter"} 10',
            'flowactor_runs_open{type="Waiter"} 9',
            'flowactor_runs_closed_total{type="Waiter",status="terminated"} 1',
            "flowactor_promises_open 1",
        } <= set(metrics.text(await metrics.read()).splitlines())


async def test_skipping_time_fires_the_timers_of_dormant_runs(tmp_path, monkeypatch):
    """More runs are due together than can wake at once, and the skip waits for all of them."""
    monkeypatch.setattr(UnloadPolicy, "of_node", lambda *_: UnloadPolicy(0, 0, 0))
    count = WAKES_AT_ONCE_MAX + 5
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with skipping_time() as clock, trio.fail_after(60):
        async with fa.Node(APP, config) as node:
            async with trio.open_nursery() as nursery:
                for _ in range(count):
                    nursery.start_soon(node.client.start, Waiter.run, "signal")
            while node.group.machine.dormant.count < count:  # noqa: ASYNC110  # it has no event
                await trio.sleep(0.01)
            await clock.skip(DAY)
            assert await node.client.select(type=Waiter, status="completed").count() == count


async def test_the_code_still_checks_updates_and_promises(tmp_path, autojump_clock):
    """Neither a refused update nor a value of the wrong type reaches the history."""
    async with cluster(tmp_path, APP, waiting_runs=0) as c:
        run = await c.client(1).start(Waiter.run, "promise")
        await until_dormant(c)
        history = await run.history()
        with pytest.raises(fa.UpdateFailed, match="not positive"):
            await c.client(2).get_handle(run.id).update(Waiter.add, -1)
        await until_dormant(c)
        (promise,) = (await run.describe()).calls.promises
        with pytest.raises(fa.InvalidInput):
            await c.client(3).resolve(promise.token, "seven")
        assert await run.history() == history


async def test_a_queue_knows_of_a_dormant_ancestor(tmp_path, autojump_clock):
    """The grandchild needs the only slot, which the dormant run holds."""
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        await c.client(1).start(nested, 0, id="top", queue=SERIAL)
        await trio.sleep(10)
        (problem,) = problems_of(await c.client(1).status())
        assert "top holds a slot" in problem.summary


async def test_unfinished_code_stays_loaded(tmp_path, autojump_clock, monkeypatch):
    """Between two activations, the state does not show that the code has more to do."""
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        add = PendingProposals.add

        def lose_the_first_try(proposals, key, operation):
            with monkeypatch.context() as patch:
                patch.setattr(proposals, "_propose", lambda _: None)
                add(proposals, key, operation)

        monkeypatch.setattr(PendingProposals, "add", lose_the_first_try)
        run = await c.client(1).start(counting)
        assert await run.result(timeout=60) == 1
        assert (await run.describe()).position > 1


async def owners(c):
    await trio.sleep(5)
    return Counter([(x.workflow_id[0], x.owner) async for x in c.client(1).select()])


@recording(APP, level=DORMANT_RUNS - 1, waiting_runs=5)
async def eleven_loaded_runs(c):
    await c.client(1).start(hot, id="hot")
    for number in range(10):
        await c.client(1).start(Waiter.run, "signal", id=f"w{number}")
    assert await owners(c) == {("h", 1): 1, ("w", 1): 10}


@recording(APP, level=DORMANT_RUNS - 1, waiting_runs=0)
async def forty_loaded_runs(c):
    for _ in range(40):
        await c.client(1).start(Waiter.run, "signal")


async def test_only_the_surplus_is_unloaded(tmp_path, autojump_clock):
    """Runs with hot standbys stay. The others are unloaded although they are from an old level."""
    async with eleven_loaded_runs.upgraded(tmp_path) as c:
        assert await owners(c) == {("h", 1): 1, ("w", 1): 4, ("w", 0): 6}


async def test_an_upgrade_unloads_its_backlog_slowly(tmp_path, autojump_clock, monkeypatch):
    """Runs that start meanwhile still do not add to those in memory."""
    monkeypatch.setattr(unloading, "BACKLOG_UNLOADS_PER_TICK", 1)
    async with forty_loaded_runs.upgraded(tmp_path) as c:
        await c.until(lambda: machines(c)[0].dormant.count)
        await trio.sleep(1)
        [machine] = machines(c)
        loaded = len(machine.runs)
        assert 15 < loaded < 35
        for _ in range(40):
            await c.client(1).start(Waiter.run, "signal")
        await trio.sleep(0.5)
        assert len(machine.runs) < loaded
        await until_dormant(c)


async def test_proposals_to_unload_do_not_pile_up(tmp_path, autojump_clock, monkeypatch):
    """An owner waits for a slow proposal, and replaces a lost one."""
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        await c.client(1).start(Waiter.run, "signal")
        lost = []
        with monkeypatch.context() as patch:
            patch.setattr(Dormancy, "_unload", lambda _, operation: lost.append(operation))
            await trio.sleep(1.5 * UNLOAD_PATIENCE_SECONDS)
        assert len(lost) == 2
        await until_dormant(c)


@fa.workflow
async def queued() -> None:
    await fa.sleep(DAY)


async def test_the_front_of_a_backlog_stays_in_memory(tmp_path, autojump_clock, monkeypatch):
    """The rest of the backlog becomes dormant, and so does a run that waits for a delay."""
    monkeypatch.setattr(UnloadPolicy, "of_node", lambda *_: UnloadPolicy(0, 0, in_line_max=3))
    async with cluster(tmp_path, fa.App([queued], queues=[SERIAL]), size=1) as c:
        client = c.client(1)
        await client.start(fa.call(queued, queue=SERIAL), id="delayed", delay=DAY)
        names = ["admitted", *"abcde"]
        for name in names:
            await client.start(fa.call(queued, queue=SERIAL), id=name)
        await trio.sleep(30)
        loaded = {run.workflow_id for run in c.node(1).group.machine.runs.values()}
        assert loaded & {"delayed", *names} == {"a", "b", "c"}


def test_only_a_higher_limit_for_idle_runs_changes_the_allowance():
    """A low ``--idle-runs`` has always kept the owners of runs."""
    limits = (0, IDLE_RUNS_MAX, 50_000)
    allowances = [UnloadPolicy.of_node(each, None).per_voter for each in limits]
    assert allowances == [WAITING_RUNS_PER_VOTER, WAITING_RUNS_PER_VOTER, 50_000]


@pytest.mark.parametrize("processes", [2, 3, 7])
def test_the_limit_for_idle_runs_applies_to_the_machine(processes):
    """Each process of ``--cores`` compares its share with its share of the default."""
    usual = -(-IDLE_RUNS_MAX // processes)
    assert UnloadPolicy.of_node(usual, None, processes) == UnloadPolicy()
    assert UnloadPolicy.of_node(2 * usual, None, processes).kept_per_voter == 2 * usual


@fa.workflow
async def poll() -> None:
    for _ in range(CHEAP_REPLAY_ACTIVATIONS + 8):
        await fa.sleep(0.01)
    await fa.sleep(DAY)


async def test_a_run_that_must_stay_loaded_costs_nothing(tmp_path, autojump_clock, monkeypatch):
    """Other log entries do not make its owner judge it again, and the group rests until then."""
    monkeypatch.setattr(UnloadPolicy, "of_node", lambda *_: UnloadPolicy(0, 0))
    async with cluster(tmp_path, fa.App([poll])) as c:
        for number in c.running:
            await c.client(number).start(poll)
        await trio.sleep(10)
        with monkeypatch.context() as patch:
            patch.setattr(Dormancy, "may_unload", lambda *_: pytest.fail("it was judged again"))
            await c.client(1).variable("unrelated", int).set(1)
            await trio.sleep(10)
        assert all(c.node(number).group.ticking.rests for number in c.running)
        assert not machines(c)[0].dormant.count
        await trio.sleep(30)
        assert machines(c)[0].dormant.count == 3


@fa.workflow(name="Waiter")
class ChangedWaiter:
    async def run(self, how: str) -> int:
        return await flaky()

    @fa.query
    def so_far(self) -> int:
        return 0


async def test_a_query_reports_a_mismatch_before_its_run_is_parked(
    tmp_path, autojump_clock, monkeypatch
):
    """A query wakes a dormant run, and may ask again before the owner has parked that run."""
    monkeypatch.setattr("flowactor.machine.owners.ownership.Ownership.park", lambda *_: None)
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        run = await c.client(1).start(Waiter.run, "signal")
        await until_dormant(c)
        await c.stop()
        await c.start(app=fa.App([ChangedWaiter]))
        await trio.sleep(3)
        with pytest.raises(fa.DeterminismViolation):
            await c.client(1).get_handle(run.id).query("so_far")


@pytest.mark.parametrize(
    ("fault", "seconds", "is_replaced"),
    [("stall", 2, False), ("stall", 5, True), ("kill", 2, True)],
)
async def test_a_leader_may_stall_briefly_in_a_storm(
    tmp_path, autojump_clock, monkeypatch, fault, seconds, is_replaced
):
    """A leader that has died is replaced as quickly as ever."""
    monkeypatch.setattr(pace, "WAKES_AT_ONCE_MAX", 2)
    monkeypatch.setattr(pace, "WAKE_NS_MIN", WAKE_NS_MAX)
    async with cluster(tmp_path, APP, waiting_runs=0) as c:
        for _ in range(15):
            await c.client(1).start(Waiter.run, "signal", delay=5)
        await c.until(lambda: all(machine.dormancy.is_behind for machine in machines(c)))
        c.events.clear()
        (c.kill if fault == "kill" else c.isolate)(c.leader())
        await trio.sleep(seconds)
        assert bool(c.seen(LeaderChanged)) == is_replaced
        c.heal()
