"""Signals with an id, from clients, workflows and the command line."""

from dataclasses import dataclass, field

import pytest

import flowactor as fa
from tests.cli.conftest import Commands
from tests.features.messages.conftest import add_group


@fa.workflow
class Invoice:
    def __init__(self) -> None:
        self.payments: list[int] = []

    async def run(self) -> list[int]:
        await fa.wait_condition(lambda: sum(self.payments) >= 100)
        return self.payments

    @fa.signal
    def paid(self, cents: int) -> None:
        self.payments.append(cents)

    @fa.query
    def received(self) -> list[int]:
        return self.payments


@fa.actor
@dataclass
class Wallet:
    payments: list[int] = field(default_factory=list)

    @fa.signal
    def paid(self, cents: int) -> None:
        self.payments.append(cents)

    @fa.query
    def received(self) -> list[int]:
        return self.payments


@fa.workflow
class Forwarder:
    async def run(self, event: str, cents: int) -> None:
        await fa.get_handle("invoice").signal(Invoice.paid, cents, id=event)
        await fa.get_actor(Wallet, "ann").signal(Wallet.paid, cents, id=event)


APP = fa.App([Invoice, Wallet, Forwarder])


@pytest.mark.long
async def test_clients_and_workflows_share_the_ids(nodes, autojump_clock):
    """A run and an actor get each event once, across a restart and a migration."""
    async with nodes(app=APP) as c:

        async def send_both_ways(event, cents):
            await c.client(1).get_handle("invoice").signal(Invoice.paid, cents, id=event)
            await c.client(1).get_actor(Wallet, "ann").signal(Wallet.paid, cents, id=event)
            await c.client(1).execute(Forwarder.run, event, cents)

        await c.client(1).start(Invoice.run, id="invoice")
        await send_both_ways("a", 1)
        await c.stop(1)
        await c.start(1)
        await add_group(c)
        await send_both_ways("a", 2)
        await c.client(1).execute(Forwarder.run, "b", 99)
        await send_both_ways("b", 99)  # the invoice has ended
        invoice = c.client(1).get_handle("invoice")
        assert await invoice.result() == [1, 99]
        assert await c.client(1).get_actor(Wallet, "ann").query(Wallet.received) == [1, 99]
        with pytest.raises(fa.AlreadyClosed):
            await invoice.signal(Invoice.paid, 1, id="c")


async def test_a_repeated_signal_with_start_starts_no_second_run(nodes, autojump_clock):
    """A new id does start a new run."""
    async with nodes(app=APP) as c:
        invoice, start = c.client(1).get_handle("invoice"), fa.call(Invoice.run)
        for _ in range(2):
            await invoice.signal(Invoice.paid, 100, id="a", start=start)
            assert await invoice.result() == [100]
        await invoice.signal(Invoice.paid, 5, id="b", start=start)
        await invoice.signal(Invoice.paid, 100, id="a", start=start)
        assert await invoice.query(Invoice.received) == [5]


async def test_a_fork_recognizes_the_signals_that_it_inherited(nodes, autojump_clock):
    """Its history has the signal already, so a retry must not deliver it again."""
    async with nodes(app=APP) as c:
        run = await c.client(1).start(Invoice.run, id="invoice")
        await run.signal(Invoice.paid, 1, id="a")
        for _ in range(2):
            await run.terminate()
            run = await run.fork()
            await c.client(1).get_handle("invoice").signal(Invoice.paid, 1, id="a")
            assert await run.query(Invoice.received) == [1]


async def test_invalid_ids_are_refused(nodes, autojump_clock):
    """An empty id would otherwise turn deduplication off without a word."""
    async with nodes(app=APP) as c:
        run = await c.client(1).start(Invoice.run, id="invoice")
        for wrong, reason in (("", "non-empty string"), (7, "not 7"), ("x" * 2000, "2000 bytes")):
            with pytest.raises(fa.InvalidInput, match=reason):
                await run.signal(Invoice.paid, 1, id=wrong)
        with pytest.raises(fa.WorkflowFailed, match="non-empty string"):
            await c.client(1).execute(Forwarder.run, "", 1)
        assert await run.query(Invoice.received) == []


@pytest.mark.long
def test_the_sync_client_and_the_command_line_take_an_id(tmp_path):
    """The command says whether it delivered the signal."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(APP, config) as node:
        run, command = node.client.start(Invoice.run, id="invoice"), Commands(node.address)
        run.signal(Invoice.paid, 1, id="a")
        assert "already received" in command("signal", "invoice", "paid", "1", "--id", "a").stdout
        sent = [command.json("signal", "invoice", "paid", "2", "--id", "b") for _ in range(2)]
        assert [document["changed"] for document in sent] == [True, False]
        run.signal_json("paid", "2", id="b")
        assert run.query(Invoice.received) == [1, 2]
