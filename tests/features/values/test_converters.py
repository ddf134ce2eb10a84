"""Objects with a converter in a running cluster, and the decoded values of a history."""

import datetime as dt
from decimal import Decimal

import httpx
import pytest

import flowactor as fa
from flowactor.testing import assert_replays
from tests.cli.conftest import Commands
from tests.cluster.harness import cluster
from tests.codec.money import Money
from tests.features.values.bank import Receipt, TippedPayment, Wallet, app


def euros(amount):
    return Money(Decimal(amount), "EUR")


@pytest.fixture
def flowactor_app():
    return app


@pytest.mark.long
async def test_objects_survive_a_restart_and_a_replay(simulated_cluster):
    """They pass through steps, signals, variables and the state of an actor."""
    client = simulated_cluster.client
    payment = await client.start(TippedPayment.run, euros(10), id="p")
    wallet, limit = client.get_actor(Wallet, "ann"), client.variable("limit", Money)
    await wallet.update(Wallet.add, euros(1))
    await limit.set(euros(99))
    simulated_cluster.power_cut()
    await simulated_cluster.restart()
    await payment.signal(TippedPayment.add_tip, euros(2))
    assert await payment.result() == euros(24)
    assert await wallet.update(Wallet.add, euros(2)) == [euros(1), euros(2)]
    assert await limit.get() == euros(99)
    assert_replays(app, await payment.export())


@pytest.mark.long
async def test_a_history_has_decoded_values(simulated_cluster):
    """``value`` has the types of the hints, and ``value_as`` checks a given type."""
    payment = await simulated_cluster.client.start(TippedPayment.run, euros(10), id="p")
    await payment.signal(TippedPayment.add_tip, euros(2))
    await payment.result()
    first = {event.kind: event for event in reversed(await payment.history())}
    assert {kind: event.value for kind, event in first.items() if kind != "owner_changed"} == {
        "started": None,
        "input": [euros(10)],
        "step_scheduled": [euros(10), "", dt.date(2027, 1, 2)],
        "step_completed": Receipt(euros(10), dt.date(2027, 1, 2)),
        "variable_set": euros(10),
        "signal_received": [euros(2)],
        "completed": euros(24),
    }
    assert first["step_completed"].value_as(Receipt) == Receipt(euros(10), dt.date(2027, 1, 2))
    assert first["input"].value_as(tuple[Money]) == (euros(10),)
    with pytest.raises(fa.InvalidInput, match=r"value of the event step_completed.*expected int"):
        first["step_completed"].value_as(int)
    with pytest.raises(fa.InvalidInput, match="the event started TippedPayment v1 has no value"):
        first["started"].value_as(int)


@pytest.mark.long
def test_a_real_node_and_its_tools(tmp_path):
    """JSON input, the sync client, a worker process and the dashboard all use the converter."""
    local = "127.0.0.1:0"
    config = fa.NodeConfig(data=tmp_path, listen=local, bootstrap=True, web=local)
    with fa.sync.Node(app, config) as node, fa.sync.connect(node.address) as client:
        command = Commands(node.address)
        command("start", "TippedPayment", '[["10", "EUR"]]', "--id", "p")
        payment = client.get_handle("p")
        payment.signal(TippedPayment.add_tip, euros(2))
        assert payment.result() == payment.history()[-1].value == euros(24)
        shown = {"$type": "tests.codec.money.Money", "$value": ["24", "EUR"]}
        assert command.json("result", "p")["result"] == shown
        page = httpx.get(f"http://{node.web_address}/run?id=p", timeout=30).text
        assert "tests.codec.money.Money" in page


def quote(item: str) -> Receipt:
    return Receipt(euros(len(item)), dt.date(2027, 1, 2))


@fa.step
async def quoted(item: str) -> list[int]:
    await fa.compute("receipt", quote, item)
    return await fa.compute("numbers", list, (1, 2))


async def test_checkpoints_can_be_read_from_the_history(tmp_path, autojump_clock):
    """The notes that are stored with them are not part of their values."""
    async with cluster(tmp_path, fa.App([quoted]), 1) as c:
        await (run := await c.client(1).start(quoted.run, "tea")).result()
        receipt, numbers = [each for each in await run.history() if each.kind == "checkpoint"]
    assert receipt.value_as(Receipt) == quote("tea")
    assert numbers.value_as(list[int]) == numbers.value == [1, 2]
