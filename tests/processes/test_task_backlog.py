"""A node is killed while a backlog of tasks drains, most of them without an interpreter."""

from contextlib import closing

import pytest

from tests.processes.backlog import CONCURRENCY, TASKS, double
from tests.processes.cluster import Cluster

pytestmark = [pytest.mark.long, pytest.mark.processes]


async def began_by_pattern(run):
    """True if the entry that admitted the task has also scheduled its step."""
    entries = {event.kind: event.index for event in await run.history()}
    return entries["admitted"] == entries["step_scheduled"]


@pytest.mark.parametrize("size", [1, 3])
async def test_no_task_is_lost(tmp_path, starter, monkeypatch, size):
    """Only the tasks that held a slot run again, as further attempts with the same key."""
    ledger = tmp_path / "attempts"
    ledger.touch()
    with closing(Cluster(tmp_path, starter, size)) as cluster:
        cluster.start(app="tests.processes.backlog:app")
        leader = await cluster.settle()
        monkeypatch.setenv("FLOWACTOR_CONNECT", ",".join(cluster.addresses.values()))
        async with cluster.client() as client:
            await client.queues.pause("backlog")
            ids = [(await double.aenqueue(number)).id for number in range(TASKS)]
            await client.queues.resume("backlog")
        await cluster.until("a third has begun", lambda: ledger.read_text().count("\n") > TASKS / 3)
        cluster.nodes[leader].kill()
        (tmp_path / "killed").touch()
        if size == 1:
            cluster.start()
        async with cluster.client() as client:
            runs = [client.get_handle(each) for each in ids]
            with cluster.awaiting("the end of all tasks", 60):
                assert [await run.result() for run in runs] == list(range(0, 2 * TASKS, 2))
            assert sum([await began_by_pattern(run) for run in runs]) > TASKS / 2
    attempts = [tuple(line.split()) for line in ledger.read_text().splitlines()]
    assert len(set(attempts)) == len(attempts) <= TASKS + CONCURRENCY
    assert len({(number, key) for number, _, key in attempts}) == TASKS
