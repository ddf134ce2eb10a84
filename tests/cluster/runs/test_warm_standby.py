"""A warm standby leaves young runs to their owner."""

from itertools import count

import pytest
import trio

import flowactor as fa
from flowactor.limits import WARM_RENEWALS_MAX, WARM_SAMPLE_RUNS, WARM_SECONDS
from flowactor.observability.events import RunDiverged
from tests.cluster.harness import OUTSIDE, Cluster, cluster
from tests.cluster.runs.residency import Collects, in_memory


@fa.workflow(standby="hot")
class Hot:
    async def run(self) -> None:
        await fa.sleep(60)


@fa.workflow
class Unsteady:
    """Has another result each time its code runs."""

    async def run(self) -> int:
        return next(NUMBERS)


@fa.step
async def load_document() -> None:
    await trio.sleep(WARM_SECONDS * 0.8)


@fa.workflow
class LoadsDocuments:
    async def run(self, count: int) -> None:
        for _ in range(count):
            await load_document()
        await fa.sleep(60)


APP = fa.App([Collects, Hot, LoadsDocuments, Unsteady])
NUMBERS = count()
NEVER = 1e6


def follower(c: Cluster) -> int:
    return next(number for number in c.running if number != c.leader())


@pytest.mark.long
async def test_standbys_begin_after_a_second(tmp_path, autojump_clock):
    """Only the owner interprets a young run, even if it advances. Later all nodes do."""
    async with cluster(tmp_path, APP, warm_seconds=WARM_SECONDS) as c:
        run = await c.client(1).start(Collects.run, "result")
        await run.signal(Collects.note, "first")
        await trio.sleep(WARM_SECONDS / 2)
        assert in_memory(c) == [1, 0, 0]
        await trio.sleep(WARM_SECONDS)
        assert in_memory(c) == [1, 1, 1]


@pytest.mark.long
@pytest.mark.parametrize(("documents", "periods"), [(3, 3), (30, WARM_RENEWALS_MAX + 1)])
async def test_standbys_wait_while_a_run_is_busy_with_steps(
    tmp_path, autojump_clock, documents, periods
):
    """They start once it waits for something else, or the limit is reached."""
    async with cluster(tmp_path, APP, warm_seconds=WARM_SECONDS) as c:
        await c.client(1).start(LoadsDocuments.run, documents)
        await trio.sleep(WARM_SECONDS * (periods - 0.5))
        assert in_memory(c) == [1, 0, 0]
        await trio.sleep(WARM_SECONDS * 2.5)
        assert in_memory(c) == [1, 1, 1]


async def test_hot_standbys_begin_at_once(tmp_path, autojump_clock):
    """``standby="hot"`` is followed from the start."""
    async with cluster(tmp_path, APP, warm_seconds=NEVER) as c:
        await c.client(1).start(Hot.run)
        await c.converge()
        assert in_memory(c) == [1, 1, 1]


@pytest.mark.long
async def test_any_node_answers_queries_of_a_young_run(tmp_path, autojump_clock):
    """The node that is asked begins to follow the run."""
    async with cluster(tmp_path, APP, warm_seconds=NEVER) as c:
        run = await c.client(1).start(Collects.run, "result")
        await run.signal(Collects.note, "first")
        assert await c.client(2).get_handle(run.id).query(Collects.look) == ["first"]
        assert in_memory(c) == [1, 1, 0]


@pytest.mark.long
async def test_new_owner_takes_over_a_young_run(tmp_path, autojump_clock):
    """It replays the run at once, even if the state shows no work: the code may have some."""
    OUTSIDE.open("clean-up")
    async with cluster(tmp_path, APP, warm_seconds=NEVER) as c:
        owner = follower(c)
        run = await c.client(owner).start(Collects.run, "result")
        await run.signal(Collects.note, "first")
        assert await run.query(Collects.look) == ["first"]
        c.kill(owner)
        await c.until(lambda: c.owner(run) != owner, "the run has a new owner")
        await c.converge()
        assert sorted(in_memory(c)) == [0, 1]
        again = c.client(c.leader()).get_handle(run.id)
        await again.signal(Collects.note, "end")
        assert await again.result() == ["first", "end"]


@pytest.mark.long
async def test_a_sample_of_short_runs_is_compared(tmp_path, autojump_clock):
    """Code that is not deterministic is found although no run gets old. Ended runs leave nothing
    behind.
    """
    async with cluster(tmp_path, APP, warm_seconds=NEVER) as c:
        for _ in range(4 * WARM_SAMPLE_RUNS):
            await c.client(c.leader()).execute(Unsteady.run)
        await c.converge()
        assert 1 <= len(c.seen(RunDiverged, follower(c))) <= 12
        assert [len(c.node(number).instances) for number in c.running] == [0, 0, 0]


@pytest.mark.long
async def test_a_result_needs_no_heartbeat(tmp_path, autojump_clock):
    """A node that neither leads nor owns the run hears of its end at once."""
    async with cluster(tmp_path, APP, warm_seconds=NEVER) as c:
        run = await c.client(c.leader()).start(Hot.run)
        await c.converge()
        await trio.sleep(1.234)
        await run.terminate("enough")
        await trio.testing.wait_all_tasks_blocked()
        assert [len(c.node(number).group.machine.runs) for number in c.running] == [0, 0, 0]
