"""Workflow code queries other runs, and the answer is recorded."""

import re
from dataclasses import dataclass, make_dataclass
from datetime import date
from typing import assert_type

import pytest
import trio

import flowactor as fa
from flowactor.codec.payloads.api import decode_payload
from flowactor.identity import slot_of
from flowactor.levels import RUN_QUERIES
from tests.features.messages.conftest import add_group
from tests.released.recordings import recording


@dataclass
class Stock:
    item: str
    count: int
    until: date


@fa.workflow
class Shelf:
    def __init__(self) -> None:
        self.count = 0

    async def run(self) -> None:
        await fa.wait_condition(lambda: self.count >= 100)

    @fa.signal
    def add(self, count: int) -> None:
        self.count += count

    @fa.query
    def stock(self, item: str) -> Stock:
        return Stock(item, self.count, date(2030, 1, 1))

    @fa.query
    def broken(self) -> int:
        raise KeyError("no such item")


@fa.actor
@dataclass
class Clerk:
    seen: int = 0

    @fa.update
    async def look(self, shelf: str) -> int:
        self.seen = (await fa.get_handle(shelf).query(Shelf.stock, "tea")).count
        return self.seen

    @fa.query
    def last(self) -> int:
        return self.seen


@fa.workflow
class Buyer:
    async def run(self, shelf_id: str, add: int = 0, pause: float = 0) -> Stock:
        shelf = fa.get_handle(shelf_id)
        if add:
            await shelf.signal(Shelf.add, add)
        stock = assert_type(await shelf.query(Shelf.stock, "tea"), Stock)
        assert isinstance(stock.until, date)
        await fa.variable("count", stock.count)  # a replay compares it
        await fa.sleep(pause)
        return stock


CALLS = {
    "by name": lambda: fa.get_handle("shelf").query("stock", "tea"),
    "actor": lambda: fa.get_handle("Clerk/ann").query(Clerk.last),
    "itself": lambda: fa.get_handle(fa.workflow_info().workflow_id).query(Asks.answer),
    "no run": lambda: fa.get_handle("nobody").query(Shelf.stock, "tea"),
    "no query": lambda: fa.get_handle("shelf").query("price"),
    "raises": lambda: fa.get_handle("shelf").query(Shelf.broken),
    "wrong type": lambda: fa.get_handle("shelf").query(Shelf.stock, 3),
    "wrong type by name": lambda: fa.get_handle("shelf").query("stock", 3),
    "signal": lambda: fa.get_handle("shelf").query(Shelf.add, 3),
}


@fa.workflow
class Asks:
    async def run(self, call: str) -> str:
        try:
            return repr(await CALLS[call]())
        except fa.FlowactorError as error:
            return f"{type(error).__name__}: {error}"

    @fa.query
    def answer(self) -> int:
        return 42


@fa.workflow
class Forgets:
    async def run(self) -> None:
        fa.get_handle("shelf").query(Shelf.stock, "tea")


APP = fa.App([Shelf, Clerk, Buyer, Asks, Forgets])


async def test_a_replay_uses_the_recorded_answer(nodes, autojump_clock):
    """The answer is typed, reflects the caller's signal, and stays when the target changes."""
    async with nodes(app=APP) as c:
        shelf = await c.client(1).start(Shelf.run, id="shelf")
        await c.client(1).start(Buyer.run, "shelf", 3, 60, id="buyer")
        await trio.sleep(1)
        await shelf.signal(Shelf.add, 100)
        await c.stop(1)
        await c.start(1)
        buyer = c.client(1).get_handle("buyer", workflow=Buyer.run)
        assert await buyer.result() == Stock("tea", 3, date(2030, 1, 1))
        (answer,) = [event for event in await buyer.history() if event.kind == "step_completed"]
        assert decode_payload(answer.payload, Stock, "answer").count == 3
        assert (await c.client(1).execute(Buyer.run, "shelf")).count == 103  # the run has closed


async def test_actors_query_and_are_queried(nodes, autojump_clock):
    """A query through a run handle does not create the actor."""
    async with nodes(app=APP) as c:
        client = c.client(1)
        await (await client.start(Shelf.run, id="shelf")).signal(Shelf.add, 7)
        assert await client.execute(Asks.run, "actor") == "0"
        with pytest.raises(fa.NotFound):
            await client.get_actor(Clerk, "ann").describe()
        assert await client.get_actor(Clerk, "ann").update(Clerk.look, "shelf") == 7
        assert await client.execute(Asks.run, "actor") == "7"


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_each_mistake_raises_its_own_error(nodes, autojump_clock):
    """None of them is retried."""
    expected = {
        "by name": "'item': 'tea'",
        "itself": "42",
        "no run": "NotFound: there is no run nobody",
        "no query": "NotFound: .*price.*stock",
        "raises": "QueryFailed: query broken: .*no such item",
        "wrong type": "InvalidInput: .*item: expected str",
        "wrong type by name": "InvalidInput: .*item: expected str",
        "signal": r"InvalidInput: .*\.signal",
    }
    async with nodes(app=APP) as c:
        await c.client(1).start(Shelf.run, id="shelf")
        for call, pattern in expected.items():
            assert re.search(pattern, await c.client(1).execute(Asks.run, call))
        with pytest.raises(fa.WorkflowFailed, match="calls query without await"):
            await c.client(1).execute(Forgets.run)


@pytest.mark.long
async def test_a_query_waits_for_another_group(nodes, autojump_clock):
    """It reaches a group on other nodes, and outlasts that group's loss of its majority."""
    async with nodes(app=APP, size=3) as c:
        await add_group(c, apart=True)
        slots = c.node(1).controller.topology.slots
        buyer_id, shelf_id = (
            next(name for name in map(str, range(99)) if slots[slot_of(name)] == group)
            for group in (1, 2)
        )
        await (await c.client(1).start(Shelf.run, id=shelf_id)).signal(Shelf.add, 5)
        await c.stop(4, 5)
        buyer = await c.client(1).start(Buyer.run, shelf_id, id=buyer_id)
        await trio.sleep(15)
        (waiting,) = (await buyer.describe()).steps
        assert waiting.attempt > 1
        await c.start(4, 5)
        assert (await buyer.result()).count == 5


@fa.workflow
class Late:
    async def run(self) -> None:
        await fa.sleep(60)
        await fa.get_handle("shelf").query(Shelf.stock, "tea")


@recording(fa.App([Late, Shelf, Buyer]), level=RUN_QUERIES - 1)
async def run_before_queries(c):
    await c.client(1).start(Shelf.run, id="shelf")
    await c.client(1).start(Late.run, id="late")


@pytest.mark.long
async def test_older_runs_keep_their_error(tmp_path, autojump_clock):
    """A run that started before the upgrade may have recorded it."""
    async with run_before_queries.upgraded(tmp_path) as c:
        with pytest.raises(fa.WorkflowFailed, match="would not be recorded: use an update") as info:
            await c.client(1).get_handle("late").result()
        assert "Upgrade all nodes" in info.value.__cause__.__notes__[0]
        assert (await c.client(1).execute(Buyer.run, "shelf")).count == 0


def app_with(filter_class):
    @fa.workflow
    class Catalog:
        async def run(self) -> None:
            await fa.sleep(1000)

        @fa.query
        def count(self, wanted: filter_class) -> int:
            return len(wanted.item)

    @fa.workflow
    class Reader:
        async def run(self) -> int:
            count = await fa.get_handle("catalog").query(Catalog.count, filter_class("tea"))
            await fa.sleep(60)
            return count

    return fa.App([Catalog, Reader])


@pytest.mark.long
async def test_an_argument_may_gain_a_field(nodes, autojump_clock):
    """The replay of an open run tolerates a new field with a default, as it does for steps."""
    async with nodes(app=app_with(make_dataclass("Filter", [("item", str)]))) as c:
        await c.client(1).start("Catalog", id="catalog")
        await c.client(1).start("Reader", id="reader")
        await trio.sleep(1)
        await c.stop(1)
        await c.start(1, app=app_with(make_dataclass("Filter", [("item", str), ("n", int, 0)])))
        assert await c.client(1).get_handle("reader").result(timeout=120) == 3
