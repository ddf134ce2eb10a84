"""``execute`` needs one request for a short run, and falls back to a second one."""

import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.router import Router
from flowactor.limits import CLIENT_CHANGES_MAX, START_WAIT_SECONDS_MAX
from flowactor.protocol.requests import GetResult
from flowactor.testing import current_world


@fa.step
async def note(name: str) -> str:
    await current_world().ledger("notes").record(name)
    return name


@fa.workflow
async def nap(name: str, seconds: float) -> str:
    await fa.sleep(seconds)
    if not name:
        raise ValueError("no name")
    return await note(name)


@pytest.fixture
def flowactor_app():
    return fa.App([nap])


@pytest.fixture
def asked(monkeypatch):
    """The requests that the nodes get."""
    requests, original = [], Router.request

    async def request(self, request):
        requests.append(request)
        return await original(self, request)

    monkeypatch.setattr(Router, "request", request)
    return requests


async def test_only_a_long_run_needs_a_second_request(simulated_cluster, asked):
    """The answer to the start has the result, or the error, if the run ends soon."""
    client = simulated_cluster.client
    assert await client.execute(nap, "short", 0) == "short"
    with pytest.raises(fa.WorkflowFailed, match="no name"):
        await client.execute(nap, "", 0)
    assert not [each for each in asked if isinstance(each.body, GetResult)]
    assert await client.execute(nap, "long", 2 * START_WAIT_SECONDS_MAX) == "long"
    assert [each for each in asked if isinstance(each.body, GetResult)]


async def test_the_node_dies_while_the_start_waits(simulated_cluster):
    """The client repeats the start at another node, and gets the result of the same run."""
    cluster = simulated_cluster
    await cluster.client.execute(nap, "first", 0)

    async def crash_soon():
        await trio.sleep(START_WAIT_SECONDS_MAX / 2)
        cluster.crash(cluster.owner("napping"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(crash_soon)
        assert (
            await cluster.client.execute(nap, "once", 1, id="napping", if_running="refuse")
            == "once"
        )
    cluster.world.ledger("notes").check_each_value_once()


@pytest.mark.long
async def test_waiting_starts_leave_room_for_other_changes(simulated_cluster, asked):
    """Only a part of the client's window may wait."""
    await simulated_cluster.client.execute(nap, "first", 0)
    asked.clear()
    async with trio.open_nursery() as nursery:
        for _ in range(CLIENT_CHANGES_MAX // 4 + 10):
            nursery.start_soon(simulated_cluster.client.execute, nap, "many", 0)
    assert sum(each.wait_ms > 0 for each in asked) == CLIENT_CHANGES_MAX // 4
