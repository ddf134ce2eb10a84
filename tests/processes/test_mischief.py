"""Users' code misbehaves in every place where it runs, on one cluster of three processes.

The code goes on until the test releases it. ``pytest -s`` shows how long the other runs took.
"""

import statistics
import subprocess
import sys
import time
from contextlib import asynccontextmanager, suppress

import pytest
import trio

import flowactor as fa
from flowactor.limits import CODE_REQUEST_SECONDS, OWNER_LEASE_SECONDS
from tests.processes.cluster import Cluster, assert_not_taken_over
from tests.processes.mischief import Bystander, Culprit, Quick
from tests.processes.nodes import Start
from tests.processes.outside import moment

pytestmark = [pytest.mark.processes, pytest.mark.long]

OBSERVED = 3
"""The node with the observer."""
WATCHED_SECONDS = OWNER_LEASE_SECONDS + 0.2
"""An owner that is held up for so long loses its runs."""
SOON_SECONDS = CODE_REQUEST_SECONDS - 1
"""Before any code is interrupted, and more than a busy machine needs for a run."""


def start_observed(start: Start) -> subprocess.Popen:
    program = "import trio, tests.processes.mischief as mischief; trio.run(mischief.serve)"
    return subprocess.Popen(
        [sys.executable, "-c", program, *start.arguments],
        cwd=start.cwd,
        env=start.environment,
        stdin=subprocess.DEVNULL,
        stdout=start.stdout,
        stderr=start.stderr,
    )


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory, starter):
    """Three node processes for all tests of this module."""
    cluster = Cluster(tmp_path_factory.mktemp("mischief"), starter)
    cluster.nodes[OBSERVED].starter = start_observed
    try:
        cluster.start(app="tests.processes.mischief:app")
        yield cluster
    finally:
        cluster.close()


async def reached(cluster, gate):
    await cluster.until(gate, (cluster.outside.folder / f"gate {gate}").exists)


async def give_lead(cluster, client, number):
    """A busy node may refuse at first."""
    with cluster.awaiting(f"node {number} leads"):
        while True:
            with suppress(fa.Refused, fa.Unavailable):
                await client.cluster.transfer(1, number)
                return
            await moment(0.05)


@asynccontextmanager
async def culprits(cluster, *names, lead=1):
    """Starts runs that misbehave at the leader, beside a step under way. Afterwards no node has
    ended, no run has lost its owner, and each step was executed once.
    """
    outside = cluster.outside
    async with cluster.client(lead) as client:
        await give_lead(cluster, client, lead)
        bystander = await client.start(Bystander.run, names[0], id=f"beside-{names[0]}")
        await cluster.executed(bystander.id, "waits")
        try:
            runs = [await client.start(Culprit.run, id=name) for name in names]
            for name in names:
                await cluster.executed(name, "")
            yield runs
        finally:
            for name in names:
                outside.open(f"{name} released")
        with cluster.awaiting("the bystander"):
            await bystander.result()
        for run in (bystander, *runs):
            await assert_not_taken_over(run)
            assert len(outside.executions(run.id)) == 1
    assert all(node.is_alive for node in cluster.nodes.values())


async def assert_others_are_served(cluster, seconds=WATCHED_SECONDS):
    """Runs with a step complete through each node, for so long at least."""
    begun = time.monotonic()
    async with cluster.clients() as clients:
        took, end = [time.monotonic() - begun], time.monotonic() + seconds
        while len(took) == 1 or time.monotonic() < end:
            for client in clients:
                begun = time.monotonic()
                with cluster.awaiting("another run"):
                    run = await client.start(Quick.run)
                    await run.result()
                took.append(time.monotonic() - begun)
                assert len(cluster.outside.executions(run.id)) == 1
            await moment(0.05)
    median = statistics.median(took)
    sys.stdout.write(f" {len(took)} other runs: median {median:.3f} s, max {max(took):.3f} s ")
    assert max(took) < SOON_SECONDS


async def assert_can_be_ended(cluster, runs, *, hear=True):
    """The runs accept a signal, a cancellation and their termination. Unless their own code is held
    up, they ``hear`` the first two.
    """
    with cluster.awaiting("signal, cancellation and termination"):
        for run in runs:
            await run.signal(Culprit.note, "hello")
            assert await run.cancel("please")
        for run in runs:
            while hear and sorted(await run.query(Culprit.noted)) != ["cancelled", "hello"]:
                await moment(0.02)
            assert await run.terminate("enough")
            with pytest.raises(fa.WorkflowTerminated, match="enough"):
                await run.result()


async def provoke(cluster, name):
    """Send the request that misbehaves. It fails if it is interrupted, or if its run has ended."""
    async with cluster.client(1) as client:
        run = client.get_handle(name)
        with suppress(fa.FlowactorError):
            match name.partition("-")[0]:
                case "query":
                    await run.query(Culprit.query, name)
                case "validator":
                    await run.update(Culprit.validated, name)
                case "payload":  # as JSON, so that this process creates no such object
                    await run.signal_json("payload", f'{{"name": "{name}"}}')


@pytest.mark.parametrize("places", ["query validator", "payload"])
async def test_code_of_a_request_blocks_and_loops(cluster, places):
    """Other runs are served, and the runs that were asked can be ended."""
    names = [f"{place}-{how}" for how in ("blocks", "loops") for place in places.split()]
    async with culprits(cluster, *names) as runs, trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(provoke, cluster, name)
            await reached(cluster, f"{name} begun")
        await assert_others_are_served(cluster)
        await assert_can_be_ended(cluster, runs, hear=places == "payload")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("name", ["observer-blocks", "observer-loops"])
async def test_the_observer_of_the_leader_misbehaves(cluster, name):
    """Other runs are served, and the run that it was told about can be ended."""
    cluster.outside.open(name)
    async with culprits(cluster, name, lead=OBSERVED) as runs:
        await reached(cluster, f"{name} begun")
        await assert_others_are_served(cluster)
        await assert_can_be_ended(cluster, runs)


async def test_code_exits(cluster):
    """``sys.exit`` in workflow code and in each kind of step fails that run and nothing else."""
    names = [f"{place}-exits" for place in ("workflow", "trio", "asyncio", "thread", "process")]
    async with culprits(cluster, *names) as runs:
        for run in runs:
            with cluster.awaiting(run.id), pytest.raises(fa.WorkflowFailed, match="SystemExit"):
                await run.result()
        await assert_others_are_served(cluster, seconds=0)


async def test_code_swallows_its_cancellation(cluster):
    """Others are served beside bodies that go on, and a workflow that loops that way fails."""
    names = "trio-swallows", "asyncio-swallows", "cancellation-insists"
    async with culprits(cluster, *names) as (*runs, looping):
        await assert_can_be_ended(cluster, runs)
        for run in runs:
            await reached(cluster, f"{run.id} swallowed")
        assert await looping.cancel("please")
        await assert_others_are_served(cluster)
        endless = pytest.raises(fa.WorkflowFailed, match=r"EndlessLoop.*mischief\.py")
        with cluster.awaiting("the end of the loop"), endless:
            await looping.result()


async def test_steps_misbehave_on_asyncio_and_in_a_process(cluster):
    """Others are served, also if a worker process never lets go of the interpreter's lock."""
    # Asyncio steps share one loop, so the second can only begin when the first has ended.
    for names in (("process-clutches", "asyncio-blocks"), ("asyncio-loops",)):
        async with culprits(cluster, *names) as runs:
            await assert_others_are_served(cluster)
            await assert_can_be_ended(cluster, runs)


@pytest.mark.parametrize("name", ["thread-clutches", "trio-clutches", "workflow-clutches"])
async def test_code_holds_the_lock_of_the_interpreter(cluster, name):
    """Others are served if it does so for 100 ms at a time, one call right after another."""
    async with culprits(cluster, name) as runs:
        await reached(cluster, f"{name} begun")
        await assert_others_are_served(cluster)
        await assert_can_be_ended(cluster, runs, hear=name != "workflow-clutches")
