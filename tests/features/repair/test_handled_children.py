"""The retry of a child asks first if its parent has continued without it."""

from contextlib import suppress

import pytest
import trio

import flowactor as fa
from flowactor.cli.commands import bulk
from tests.cli.conftest import Commands
from tests.cluster.harness import cluster
from tests.features.repair.retrying import settled
from tests.web.conftest import Visitor

parcels = []
down = set()


@fa.step(retry=fa.FAIL_ON_ERROR)
async def ship(carrier: str) -> None:
    if carrier in down:
        raise fa.NonRetryableError(f"{carrier} is down")
    parcels.append(carrier)


@fa.workflow
async def shipment(carrier: str) -> None:
    await fa.sleep(0.05)
    await ship(carrier)


@fa.workflow
async def warehouse(name: str) -> None:
    await fa.execute_child(shipment, "post", id=name)


@fa.workflow
async def order(name: str, how: str) -> None:
    if how.startswith("abandons"):
        await fa.start_child(shipment, "post", id=name, on_parent_close="abandon")
        return
    if how == "continued":
        await fa.sleep(3600)
    if how == "fails":
        await fa.execute_child(shipment, "post", id=name)
        return
    if how == "wraps the error":
        try:
            await fa.execute_child(shipment, "post", id=name)
        except fa.WorkflowFailed as error:
            raise fa.NonRetryableError("the order cannot be shipped") from error
        return
    with suppress(fa.WorkflowFailed):
        if how == "nests":
            await fa.execute_child(warehouse, name)
        elif how.startswith("awaits an abandoned child"):
            await fa.execute_child(shipment, "post", id=name, on_parent_close="abandon")
        elif how.startswith("keeps a handle"):
            await (await fa.start_child(shipment, "post", id=name)).result()
        else:
            await fa.execute_child(shipment, "post", id=name)
    await ship("courier")
    if how == "reports the failure":
        raise fa.NonRetryableError("one parcel is missing")
    if how.endswith("stays open"):
        await fa.sleep(3600)
    if how == "continues as new":
        fa.continue_as_new(order, name, "continued")
    if how == "fails later":
        await ship("pigeon")


@fa.actor
class Dispatcher:
    @fa.signal
    async def dispatch(self, name: str) -> None:
        try:
            await fa.execute_child(shipment, "post", id=name)
        except fa.WorkflowFailed:
            await ship("courier")

    @fa.signal
    async def hand_out(self, name: str) -> None:
        try:
            await fa.execute_child(shipment, "post", id=name, on_parent_close="abandon")
        except fa.WorkflowFailed:
            await ship("courier")


APP = fa.App([order, warehouse, shipment, Dispatcher])
FALLBACKS = [
    "completes",
    "keeps a handle",
    "nests",
    "stays open",
    "keeps a handle, and stays open",
    "continues as new",
    "fails later",
    "is an actor",
    "abandons as an actor",
    "awaits an abandoned child, and stays open",
]


@pytest.fixture(autouse=True)
def the_post_is_down():
    parcels.clear()
    down.update({"post", "pigeon"})


async def failed_child(client, how):
    if how == "is an actor":
        await client.get_actor(Dispatcher, "order").signal(Dispatcher.dispatch, "parcel")
    elif how == "abandons as an actor":
        await client.get_actor(Dispatcher, "order").signal(Dispatcher.hand_out, "parcel")
    else:
        await client.start(order, "parcel", how, id="order")
    await trio.sleep(3)
    child = client.get_handle("parcel")
    assert await settled(child) is fa.RunStatus.FAILED
    down.clear()
    return child


@pytest.mark.long
@pytest.mark.parametrize("how", FALLBACKS)
async def test_the_retry_is_refused_until_it_is_confirmed(tmp_path, autojump_clock, caplog, how):
    """No second parcel goes out unless the caller confirms it."""
    async with cluster(tmp_path, APP, 1) as nodes:
        child = await failed_child(nodes.client(1), how)
        with pytest.raises(fa.InvalidInput, match=r"order' (has|may have) \w+ without it"):
            await child.fork(keys="keep", matching="strict")
        failed = nodes.client(1).select(id_prefix="parcel", unresolved=True)
        assert await failed.fork(keys="keep", matching="strict") == 0
        assert "without it" in caplog.text
        await trio.sleep(3)
        assert parcels == ["courier"]
        await child.fork(despite_parent=True)
        await trio.sleep(3)
        assert (await nodes.client(1).get_handle("parcel").describe()).repair.forked_from


@pytest.mark.long
async def test_the_retry_of_a_retry_asks_too(tmp_path, autojump_clock):
    """A fork has no parent, so the check must follow it back to the child."""
    async with cluster(tmp_path, APP, 1) as nodes:
        child = await failed_child(nodes.client(1), "completes")
        down.add("post")
        retry = await child.fork(despite_parent=True)
        assert await settled(retry) is fa.RunStatus.FAILED
        with pytest.raises(fa.InvalidInput, match="has completed without it"):
            await retry.fork(matching="strict")


@pytest.mark.long
@pytest.mark.parametrize("how", ["abandons", "fails", "wraps the error"])
async def test_work_that_is_still_wanted_needs_no_question(tmp_path, autojump_clock, caplog, how):
    """A parent that failed because of the child, or never waited for it, has no fallback."""
    async with cluster(tmp_path, APP, 1) as nodes:
        child = await failed_child(nodes.client(1), how)
        await (await child.fork(keys="keep", matching="strict")).result()
    assert parcels == ["post"]
    assert "second time" not in caplog.text


@pytest.mark.long
async def test_the_repair_of_a_bulk_retry_also_applies_to_parents(tmp_path, autojump_clock):
    """The parent's error names no call, so only ``repair`` says that it still needs the child."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await failed_child(nodes.client(1), "reports the failure")
        failed = nodes.client(1).select(id_prefix="parcel", unresolved=True)
        assert await failed.fork(keys="keep", matching="strict") == 0
        assert await failed.fork(keys="keep", matching="strict", repair="shipment") == 1
        await trio.sleep(3)
    assert parcels == ["courier", "post"]


@pytest.mark.long
def test_the_terminal_and_the_dashboard_ask(tmp_path, monkeypatch):
    """Both retry the child only after a confirmation."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(APP, config) as node:
        for name in ("cli", "web"):
            node.client.start(order, name, "completes").result(30)
        down.clear()
        monkeypatch.setattr(bulk, "is_terminal", lambda _: True)
        command = Commands(node.address)
        declined = command("retry", "cli", stdin="n\n")
        assert "Retry it anyway?" in declined.output
        assert declined.exit_code != 0
        with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
            assert 'name="despite_parent"' in visitor.get("/run?id=web").text
            refused = visitor.send_form("/run?id=web", action="fork", keys="keep")
            assert "has completed without it" in refused.text
            assert node.client.select(unresolved=True).count() == 2
            visitor.send_form("/run?id=web", action="fork", keys="keep", despite_parent="yes")
        assert command("retry", "cli", stdin="y\n").exit_code == 0
        for name in ("cli", "web"):
            node.client.get_handle(name).result(30)
    assert sorted(parcels) == ["courier", "courier", "post", "post"]
