"""Messages name the real cause, and are left out if nothing needs to be done."""

import pytest
import trio

import flowactor as fa
from flowactor.client.forks.bulk import BulkForks
from flowactor.observability.events import StepsCutOff
from tests.cluster.harness import cluster


@fa.workflow
async def broken() -> None:
    raise ValueError("broken")


@fa.workflow
async def newcomer() -> None: ...


async def test_a_stop_does_not_report_a_bulk_operation(tmp_path, autojump_clock, monkeypatch):
    """A drain does not wait for that step, and the operation continues on its next node."""
    is_preparing = trio.Event()

    async def prepare_forever(*_):
        is_preparing.set()
        await trio.sleep_forever()

    monkeypatch.setattr(BulkForks, "prepare", prepare_forever)
    async with cluster(tmp_path, fa.App([broken]), 1) as nodes:
        await (await nodes.client(1).start(broken)).wait()
        await nodes.client(1).select(type=broken).begin("fork")
        await is_preparing.wait()
        await nodes.stop(1)
        assert nodes.seen(StepsCutOff, 1) == []


@pytest.mark.long
async def test_a_start_names_the_node_that_has_the_code_but_no_vote(tmp_path, autojump_clock):
    """Between its announcement and its promotion, a joining node cannot own the run."""
    refusals = set()

    async def keep_starting(client):
        for _ in range(5000):
            try:
                await client.start("newcomer")
            except fa.UnknownWorkflowType as refusal:
                refusals.add(str(refusal).partition(",")[0].partition(";")[0])
                await trio.sleep(0.005)
            else:
                return
        pytest.fail("the run never starts")

    async with cluster(tmp_path, fa.App([broken]), 1) as nodes, trio.open_nursery() as nursery:
        nursery.start_soon(keep_starting, nodes.client(1))
        await nodes.join(fa.App([broken, newcomer]))
    assert "only node 2 has registered 'newcomer'" in refusals
