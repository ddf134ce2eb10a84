"""After a deploy, the nodes replay every dormant run, and wake only those that do not match."""

import pytest
import trio

import flowactor as fa
from flowactor.client.views.cluster import cluster as status_json
from flowactor.cluster.attempts.crash_tracking import TrackedCalls
from flowactor.cluster.runs import background_check
from flowactor.machine.operations import Suspect
from flowactor.placement.operations import CreateGroup
from flowactor.protocol.group_health import describe_unchecked
from tests.cluster.dormancy import DAY, hot, until_dormant
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long

COUNT = 40
REPLAYED = set()
OTHER = fa.App([hot])


def app_that_breaks(*numbers, **options):
    @fa.workflow(name="trial", **options)
    async def trial(number: int) -> None:
        REPLAYED.add(number)
        if number in numbers:
            await fa.promise(int)
        await fa.sleep(DAY)

    return fa.App([trial])


GOOD = app_that_breaks()


async def start_trials(c, **options):
    for number in range(COUNT):
        await c.client(c.running[-1]).start("trial", number, id=str(number), **options)
    await until_dormant(c)
    REPLAYED.clear()


async def deploy(c, app, *numbers, seconds=5):
    for number in numbers or c.running:
        await c.stop(number)
        await c.start(number, app=app)
        await trio.sleep(seconds)


async def parked(c):
    return {int(x.workflow_id) async for x in c.client(c.running[0]).select(status="parked")}


async def unchecked(c):
    return status_json(await c.client(c.running[0]).status())["runs_unchecked"]


@pytest.mark.parametrize("setup", ["plain", "two groups", "other app"])
async def test_only_the_broken_runs_are_touched(tmp_path, autojump_clock, setup):
    """A rolling deploy parks exactly those, and the others keep their epochs."""
    apps = {1: OTHER if setup == "other app" else GOOD, 2: GOOD, 3: GOOD}
    async with cluster(tmp_path, apps, waiting_runs=0) as c:
        await start_trials(c)
        assert not await unchecked(c)
        if setup == "two groups":
            await c.client(1).manage(CreateGroup((1, 2, 3)))
            await trio.sleep(1)
            await c.until(lambda: not c.node(1).controller.topology.moves)
        before = [run async for run in c.client(1).select()]
        await deploy(c, app_that_breaks(3, 17, 30), *(n for n in apps if apps[n] is GOOD))
        changed = {int(x.workflow_id) async for x in c.client(1).select() if x not in before}
        assert await parked(c) == changed == {3, 17, 30}
        assert await unchecked(c) == 0


async def test_frequent_deploys_still_cover_every_run(tmp_path, autojump_clock, monkeypatch):
    """No process lives for long enough to check them all, and the status says so."""
    monkeypatch.setattr(background_check, "CHECKS_PER_TICK", 1)
    async with cluster(tmp_path, GOOD, 1, waiting_runs=0) as c:
        await start_trials(c)
        for _ in range(5):
            await deploy(c, GOOD, seconds=1.8)
            assert COUNT // 2 < (count := await unchecked(c)) < COUNT
            assert describe_unchecked(await c.client(1).status()).startswith(f"{count} dormant")
        assert len(REPLAYED) == COUNT
        await trio.sleep(10)
        assert await unchecked(c) == 0
        assert c.node(1).group.ticking.rests


async def test_losing_the_last_node_with_old_code_begins_a_round(tmp_path, autojump_clock):
    """Until then, that node could continue the run."""
    async with cluster(tmp_path, GOOD, waiting_runs=0) as c:
        await start_trials(c)
        await deploy(c, app_that_breaks(7), 1, 2)
        await until_dormant(c)
        c.kill(3)
        await trio.sleep(15)
        assert (await parked(c), await unchecked(c)) == ({7}, 0)


@pytest.mark.parametrize("edit", ["changed", "removed", "removed while delayed"])
async def test_a_bad_deploy_parks_a_limited_number(tmp_path, autojump_clock, monkeypatch, edit):
    """The other runs stay on disk and count as unchecked. A rollback repairs everything."""
    monkeypatch.setattr(background_check, "CHECK_PARKS_MAX", 10)
    async with cluster(tmp_path, GOOD, 1, waiting_runs=0) as c:
        await start_trials(c, delay=DAY if "delayed" in edit else None)
        for _ in range(2):
            await deploy(c, app_that_breaks(*range(COUNT)) if edit == "changed" else OTHER)
            counts = {x.kind: x.count for x in (await c.client(1).status()).problems}
            assert (counts.pop("parked_runs"), await unchecked(c)) == (10, COUNT - 10)
            assert counts == ({} if edit == "changed" else {"code_missing": COUNT - 10})
            await deploy(c, GOOD)
            await until_dormant(c)
            assert not (await c.client(1).status()).problems


async def test_hot_standbys_also_apply_to_dormant_runs(tmp_path, autojump_clock):
    """A deploy that adds the option brings the runs back into memory."""
    async with cluster(tmp_path, GOOD, 1, waiting_runs=0) as c:
        await start_trials(c)
        await deploy(c, app_that_breaks(standby="hot"))
        assert {run.owner async for run in c.client(1).select()} == {1}


async def test_a_run_whose_replay_killed_the_process_wakes(tmp_path, autojump_clock, monkeypatch):
    """Only crashes of loaded runs count, so the node would otherwise crash at every start."""
    async with cluster(tmp_path, GOOD, 1, waiting_runs=0) as c:
        await start_trials(c)
        run = await c.client(1).get_handle("7").describe()
        c.waiting_runs = None
        with monkeypatch.context() as patch:
            patch.setattr(TrackedCalls, "suspects", (Suspect(run.run_id, "", 1),))
            await deploy(c, GOOD)
        assert [x.workflow_id async for x in c.client(1).select() if x.owner] == ["7"]


def app_with_input(*, is_broken):
    if is_broken:

        @fa.workflow(name="trial")
        async def trial(number: int, language: str) -> None:
            pass

    else:

        @fa.workflow(name="trial")
        async def trial(number: int) -> None:
            pass

    return fa.App([trial], queues=[fa.Queue("q", concurrency=1)])


@pytest.mark.parametrize("is_dormant", [False, True])
@pytest.mark.parametrize(("wait", "nodes"), [("delay", 1), ("queue", 1), ("queue", 3)])
async def test_the_input_of_a_run_that_has_not_begun_is_checked(
    tmp_path, autojump_clock, wait, nodes, is_dormant
):
    """It is parked, recovers while it still waits, and then begins in its turn."""
    good, broken = app_with_input(is_broken=False), app_with_input(is_broken=True)
    async with cluster(tmp_path, good, nodes, waiting_runs=0 if is_dormant else None) as c:
        await trio.sleep(3)
        await c.client(1).queues.pause("q")
        options = {"delay": 100} if wait == "delay" else {"queue": "q"}
        for number in range(6):
            await c.client(1).start("trial", number, id=str(number), **options)
        await trio.sleep(5)
        before = [run async for run in c.client(1).select(type="trial")]
        await deploy(c, good)
        assert (await parked(c), await unchecked(c)) == (set(), 0)
        if is_dormant:
            assert [run async for run in c.client(1).select(type="trial")] == before
        await deploy(c, broken)
        assert (await parked(c), await unchecked(c)) == (set(range(6)), 0)
        await deploy(c, good)
        assert await c.client(1).select(type="trial", status="running").count() == 6
        await c.client(1).queues.resume("q")
        await trio.sleep(100)
        ends = [await c.client(1).get_handle(str(number)).describe() for number in range(6)]
        assert {run.status.value for run in ends} == {"completed"}
        assert ends == sorted(ends, key=lambda run: run.closed_ns)


@pytest.mark.parametrize("wait", [{}, {"delay": DAY}])
async def test_runs_in_memory_count_as_unchecked_too(tmp_path, autojump_clock, wait):
    """The first status without unchecked runs already has all that the deploy breaks."""
    async with cluster(tmp_path, app_that_breaks(), 1) as c:
        for number in range(2 * COUNT):
            await c.client(1).start("trial", number, id=str(number), **wait)
        await trio.sleep(1)
        await deploy(c, app_with_input(is_broken=True), seconds=0)
        while await unchecked(c):  # noqa: ASYNC110
            await trio.sleep(0.01)
        assert len(await parked(c)) == 2 * COUNT


@pytest.mark.parametrize("nodes", [1, 3])
async def test_a_debounced_run_that_is_parked_for_its_input_takes_the_next_input(
    tmp_path, autojump_clock, nodes
):
    """It needs no further deploy, because the unreadable arguments are gone."""
    async with cluster(tmp_path, app_with_input(is_broken=False), nodes) as c:
        await trio.sleep(3)
        first = await c.client(1).debounce("trial", 7, id="page", quiet=1000)
        await deploy(c, app_with_input(is_broken=True))
        assert (await c.client(1).get_handle(first.id).describe()).status.value == "parked"
        second = await c.client(1).debounce("trial", 7, "de", id="page", quiet=10)
        await second.result(timeout=60)
        assert second.run_id == first.run_id
