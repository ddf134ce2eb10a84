"""Requests that wait on a node while its replica of their group is removed."""

import pytest
import trio

import flowactor as fa
from flowactor.errors import Unavailable
from flowactor.storage import DirectoryDisk
from tests.cluster.harness import cluster
from tests.storage.building import opened_state, outcome_of

NEWS = fa.Stream("news", int)


@fa.workflow
class Ticker:
    def __init__(self) -> None:
        self.is_done = False

    async def run(self) -> str:
        NEWS.send(1)
        await fa.wait_condition(lambda: self.is_done)
        NEWS.send(2)
        await fa.sleep(0.1)
        return "done"

    @fa.signal
    def finish(self) -> None:
        self.is_done = True

    @fa.update
    async def until_done(self) -> str:
        await fa.wait_condition(lambda: self.is_done)
        return "answered"


APP = fa.App([Ticker])


async def read_stream(client):
    assert [value async for value in client.get_handle("run").stream(NEWS)] == [1, 2]


async def follow_run(client):
    assert "completed" in [event.kind async for event in client.get_handle("run").events()]


async def follow_all(client):
    async for event in client.events():
        if event.kind == "completed":
            return


async def wait_for_result(client):
    assert await client.get_handle("run").result() == "done"


async def wait_for_update(client):
    assert await client.get_handle("run").update(Ticker.until_done) == "answered"


async def watch_variable(client):
    async for seen in client.variable("flag", int).watch():
        if seen.value == 2:
            return


async def keep_writing(client):
    """Each update counts once, also the one that is in progress at the removal."""
    counter, run, count = client.variable("counter", int), client.get_handle("run"), 0
    await counter.set(0)
    while (await run.describe()).status.is_open:
        await counter.update(lambda value: value + 1)
        await client.list()
        count += 1
        await trio.sleep(0.2)
    assert await counter.get() == count


READERS = (
    read_stream,
    follow_run,
    follow_all,
    wait_for_result,
    wait_for_update,
    watch_variable,
    keep_writing,
)


@pytest.mark.long
async def test_waiting_requests_continue_on_another_replica(tmp_path, autojump_clock):
    """They get their answers at once, without an error and without waiting for a timeout."""
    async with cluster(tmp_path, APP, 3, seconds=20) as c, trio.open_nursery() as readers:
        leaving, other = [number for number in c.running if number != c.leader()]
        client = c.client(other)
        run = await client.start(Ticker.run, id="run")
        await client.variable("flag", int).set(1)
        for reader in READERS:
            readers.start_soon(reader, c.client(leaving))
        await trio.sleep(1)
        await client.cluster.configure(automatic=0)
        await client.cluster.remove_from_group(1, leaving)
        await c.until(lambda: not c.node(leaving).groups)
        await run.signal(Ticker.finish)
        await client.variable("flag", int).set(2)
        await trio.sleep(2)
        assert [task.name for task in readers.child_tasks] == []


def test_a_discarded_state_tells_late_readers_to_ask_again(tmp_path):
    """A request can outlive the state that it reads, if it cannot be cancelled at once."""
    disk = DirectoryDisk(tmp_path)
    store = opened_state(disk)
    outcome_of(store.discard)
    with pytest.raises(Unavailable, match="try again"):
        store.get("variables", ("name",))
    disk.close()
