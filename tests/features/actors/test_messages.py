"""An actor handles one message at a time, all of it or nothing, and answers queries beside it."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import ACTOR_HISTORY_ROWS, MESSAGE_ID_SECONDS
from tests.cluster.harness import OUTSIDE, cluster
from tests.features.actors.shop import GOLD, TEA, Cart, Counter, Item, app, charge


@pytest.mark.long
async def test_no_increment_is_lost_in_partitions(autojump_clock, tmp_path):
    """200 callers at all nodes get the numbers 1 to 200, while each node is cut off in turn."""
    counts = []

    async def add(number):
        await trio.sleep(number / 20)
        counter = c.client(number % 3 + 1).get_actor(Counter, "k")
        counts.append(await counter.update(Counter.add_slowly if number % 4 else Counter.add))

    async with cluster(tmp_path, app) as c:
        async with trio.open_nursery() as nursery:
            for number in range(200):
                nursery.start_soon(add, number)
            for node in (1, 2, 3):
                await trio.sleep(1)
                c.isolate(node)
                await trio.sleep(5)
                c.heal()
        assert sorted(counts) == list(range(1, 201))
        assert await c.client(2).get_actor(Counter, "k").query(Counter.value) == 200
        await c.converge()


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_queries_go_beside_a_long_update(autojump_clock, tmp_path, size):
    """They see the state before it. A second update waits, and other keys do not."""
    async with cluster(tmp_path, app, size) as c:
        cart = c.client(size).get_actor(Cart, "ann")
        await cart.update(Cart.add, TEA)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cart.update, Cart.buy)
            await c.until(lambda: OUTSIDE.count("charge"))
            with pytest.raises(fa.DeadlineExceeded):
                await cart.update(Cart.add, GOLD, id="second", timeout=10)
            await cart.signal(Cart.note, "waits")
            assert (await cart.query(Cart.total), await cart.query(Cart.spent)) == (3, 0)
            assert (await cart.describe()).reason == "handling buy"
            assert await c.client(1).get_actor(Cart, "bob").update(Cart.add, TEA) == 1
            OUTSIDE.open("charge")
        assert await cart.update(Cart.add, GOLD, id="second") == 1
        await cart.signal(Cart.note, "seen")
        assert await cart.query(Cart.noted) == ["waits", "seen"]


@pytest.mark.long
async def test_a_message_outlives_its_owner(autojump_clock, tmp_path):
    """Its step is repeated with the same key; that of the next message has another."""
    async with cluster(tmp_path, app) as c:
        cart = c.client(3).get_actor(Cart, "ann")
        await cart.update(Cart.add, TEA)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cart.update, Cart.buy)
            await c.until(lambda: OUTSIDE.count("charge"))
            c.kill((await cart.describe()).owner)
            await c.until(lambda: OUTSIDE.count("charge") == 2)
            OUTSIDE.open("charge")
        assert len(OUTSIDE.keys("charge")) == 1
        assert await cart.update(Cart.buy) == "paid 0"
        assert (len(OUTSIDE.keys("charge")), await cart.query(Cart.spent)) == (2, 3)
        counter = c.client(3).get_actor(Counter, "k")
        assert await counter.update(Counter.draw) != await counter.update(Counter.draw)


BLUNDERS = {
    "value": r"Cart\.items.*\[1\]\.price",
    "entry": r"Cart\.orders\[7\]",
    "key": "a key of a Map must be",
    "attribute": r"Cart\.extra would not be read back",
    "await": "await",
    "remind": "takes a method of Cart",
    "variable": "use an attribute",
    "promise": "let a child wait",
    "exit": "SystemExit",
    "size": "one message changes",
    "loop": "EndlessLoop",
}


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_a_handler_that_fails_changes_nothing(autojump_clock, tmp_path, caplog):
    """Attributes, entries and reminders stay. The caller gets the error; without one, the log."""
    OUTSIDE.open("charge")
    async with cluster(tmp_path, app, 1) as c:
        cart = c.client(1).get_actor(Cart, "ann")
        await cart.update(Cart.add, GOLD)
        await cart.update(Cart.later, "hello", 3600)
        before = await cart.describe()
        with pytest.raises(fa.UpdateFailed, match="over the limit"):
            await cart.update(Cart.buy)
        with pytest.raises(fa.UpdateFailed, match=r"refused.*ann has gold"):
            await cart.update(Cart.add, GOLD)
        for how, message in BLUNDERS.items():
            with pytest.raises(fa.UpdateFailed, match=message):
                await cart.update(Cart.blunder, how)
        await cart.signal(Cart.note)
        with pytest.raises(fa.ReadOnlyViolation):
            await cart.query(Cart.meddle)
        after = await cart.describe()
        assert (after.variables, after.timers) == (before.variables, before.timers)
        assert len(after.variables) == 4
        assert "note of Cart/ann failed" in caplog.text


async def test_misuse_is_explained(autojump_clock, tmp_path):
    """An actor is not started, ended or awaited like a run."""
    async with cluster(tmp_path, app, 1) as c:
        client = c.client(1)
        await client.get_actor("Counter", "a/b").update("add")
        for call, message in (
            (lambda: client.start(Counter), "is not started"),
            (lambda: client.start(charge.run, 1, id="Counter/x"), "id of a keyed actor"),
            (client.get_handle("Counter/a/b").terminate, "never ends"),
            (client.get_handle("Counter/a/b").result, "never ends"),
            (lambda: client.get_actor(Item, "k"), "not an actor type"),
            (lambda: client.get_actor(Cart, 7), "must be a str"),
            (lambda: client.get_actor(Cart, "k").update("sell"), "has no update 'sell'"),
            (lambda: client.get_actor(Cart, "k").update("add", 1), r"\$\.item"),
            (lambda: client.get_actor("Crat", "k").update("add"), "actor type 'Crat'"),
            (lambda: Cart("k").later("", 1), "only in the update and signal handlers"),
        ):
            with pytest.raises(fa.CallerError, match=message):
                await call()
        assert await client.get_actor(Cart, "k").query(Cart.total) == 0
        assert (await client.list()).total == 1


@pytest.mark.long
async def test_history_and_answers_do_not_grow(autojump_clock, tmp_path):
    """An id counts once for four days. After that later messages delete its answer."""
    async with cluster(tmp_path, app, 1) as c:
        counter, group = c.client(1).get_actor(Counter, "k"), c.node(1).group
        for day in (0, 1):
            c.members[1].clock.ahead_seconds = day * (MESSAGE_ID_SECONDS + 1)
            for number in range(150):
                await counter.update(Counter.add, id=f"{day} {number}")
            assert await counter.update(Counter.add, id=f"{day} 0") == 150 * day + 1
        group.hand_over_rows()
        assert len(group.state.scan("history")) <= 2 * ACTOR_HISTORY_ROWS + 1
        assert len(group.state.scan("update_answers")) == 150
        assert (await c.client(1).get_handle(counter.id).history())[
            -1
        ].detail == "add changed count"


@pytest.mark.long
async def test_a_quiet_actor_forgets_an_id_after_four_days(autojump_clock, tmp_path):
    """The second use counts for the whole time too, even if the first is deleted in that time."""
    async with cluster(tmp_path, app, 1) as c:
        counter = c.client(1).get_actor(Counter, "k")
        assert await counter.update(Counter.add, id="daily") == 1
        c.members[1].clock.ahead_seconds = MESSAGE_ID_SECONDS - 60
        assert await counter.update(Counter.add, id="daily") == 1
        c.members[1].clock.ahead_seconds = MESSAGE_ID_SECONDS + 60
        assert await counter.update(Counter.add, id="daily") == 2
        for _ in range(2 * ACTOR_HISTORY_ROWS):
            await counter.update(Counter.add)
        assert await counter.update(Counter.add, id="daily") == 2


@fa.actor
class Plain:
    words: list[str] = []  # noqa: RUF012
    seen: fa.Map[str, Item] = fa.Map()

    @fa.update
    def add(self, word: str) -> list[str]:
        self.words.append(word)
        self.seen[word] = Item(word, 1)
        return self.words + [item.name for item in self.seen.values()]


async def test_keys_do_not_share_the_defaults_of_their_class(autojump_clock, tmp_path):
    """Each gets a copy, which is stored."""
    async with cluster(tmp_path, fa.App([Plain]), 1) as c:
        for key, word, words in (("1", "a", "aa"), ("2", "b", "bb"), ("1", "c", "acac")):
            assert await c.client(1).get_actor(Plain, key).update(Plain.add, word) == list(words)
