"""Nothing is lost in the entries that a restored cluster applies before its node announces."""

import pytest
import trio

import flowactor as fa
from flowactor.stores import MemoryStore
from flowactor.transport.memory import MemoryNetwork
from tests.backups.restoring import new_node, restore
from tests.cluster.harness import InlineDisk, cluster

pytestmark = pytest.mark.long


@fa.step
async def fetch() -> None:
    raise ConnectionError


@fa.step
async def notify(run: fa.FailedRun) -> str:
    return f"{run.workflow_id} {run.status.value}"


@pytest.mark.parametrize(("handler", "alerts"), [(notify, ["job timed_out"]), (None, [])])
async def test_a_timeout_since_the_backup_starts_its_alert(
    tmp_path, autojump_clock, handler, alerts
):
    """The run closes in the first entry. Its alert waits for the new node's handler, if any."""
    store = MemoryStore()
    async with cluster(tmp_path, fa.App([fetch], on_failure=notify), 1) as c:
        await c.client(1).start(fetch.run, id="job", timeout=30)
        await trio.sleep(3)
        backup = await c.client(1).backup(store)
    await trio.sleep(100)
    restore(store, backup, InlineDisk(tmp_path / "1"))
    async with new_node(MemoryNetwork(), tmp_path, 1, fa.App([fetch], on_failure=handler)) as node:
        await trio.sleep(10)
        client = node.client
        started = [view.workflow_id async for view in client.select(type="notify")]
        assert [await client.get_handle(each).result() for each in started] == alerts
