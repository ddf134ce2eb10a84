"""A message without a caller stays when its handler raises, until an operator decides about it."""

from dataclasses import dataclass, field

import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.identity import slot_of
from flowactor.limits import LEVEL, PAGE_BYTES_MAX
from flowactor.machine.commands import EndMessage
from flowactor.machine.failures import Failure
from flowactor.machine.level import RaiseLevel
from flowactor.machine.replies import Done
from flowactor.machine.requests import DiscardMessages, RedeliverMessages, SignalRun
from flowactor.observability import ignore
from flowactor.security import Account, Role
from tests.cluster.harness import cluster
from tests.features.actors.deploying import deploy
from tests.machine.conftest import SECOND, Group

DAY = 86_400


@fa.workflow
class Errand:
    async def run(self, text: str) -> str:
        return text


def shop(*, is_fixed):
    """An app whose handlers raise until it is fixed."""

    @fa.actor(name="Cart", idle=1)
    @dataclass
    class Cart:
        notes: fa.Log[str] = field(default_factory=fa.Log)

        @fa.signal
        def note(self, text: str) -> None:
            self.notes.append(text)
            if not is_fixed or text == "poison":
                raise ValueError(f"cannot note {text:.10}")

        @fa.signal
        async def note_slowly(self, text: str) -> None:
            await fa.sleep(1)
            self.note(text)

        @fa.update
        def note_now(self, text: str) -> None:
            self.note(text)

        @fa.update
        def later(self, text: str, after: float) -> None:
            fa.remind(self.note_now, text, after=after, key="k")

        @fa.update
        async def send(self, text: str) -> None:
            await fa.start_child(Errand.run, text, id="errand", on_end=self.returned)

        @fa.signal
        async def returned(self, errand: fa.RunHandle[str]) -> None:
            self.note(await errand.result())

        @fa.update
        def noted(self) -> list[str]:
            return list(self.notes)

    return fa.App([Cart, Errand])


BROKEN, FIXED = shop(is_fixed=False), shop(is_fixed=True)


async def failing_cart(c, *texts, key="ann"):
    cart = c.client(1).get_actor("Cart", key)
    for text in texts:
        await cart.signal("note", text)
    await cart.update("noted")
    return cart


async def texts_of(cart, **options):
    return [each.arguments[0] for each in await cart.failed_messages(**options)]


@pytest.mark.long
async def test_every_kind_of_message_is_kept_and_redelivered(autojump_clock, tmp_path):
    """Over a crash and idle days, in their order and once. A failed update has told its caller."""
    async with cluster(tmp_path, BROKEN, 1, seconds=4 * DAY) as c:
        cart = await failing_cart(c, "signal")
        await cart.signal("note_slowly", "slow")
        await cart.update("later", "reminder", 1)
        await trio.sleep(2)
        await cart.update("send", "child")
        with pytest.raises(fa.UpdateFailed):
            await cart.update("note_now", "update")
        await trio.sleep(5)
        cart = await deploy(c, FIXED)
        failed = await cart.failed_messages()
        assert [(each.kind, each.name, each.key, each.arguments) for each in failed] == [
            ("signal", "note", "", ["signal"]),
            ("signal", "note_slowly", "", ["slow"]),
            ("reminder", "note_now", "k", ["reminder"]),
            ("child", "returned", "errand", []),
        ]
        assert failed[0].failure.message == "cannot note signal"
        assert failed[0].failure.traceback[-1].function == "note"
        view = await cart.describe()
        assert (view.failed_messages, view.reason) == (4, "idle")
        await cart.update("later", "newer", 30)  # the redelivery must leave this reminder alone
        assert await cart.redeliver()
        assert not await cart.redeliver()
        await trio.sleep(31)
        assert await cart.update("noted") == ["signal", "slow", "reminder", "child", "newer"]
        assert (await cart.failed_messages(), (await cart.describe()).failed_messages) == ([], 0)


@pytest.mark.long
async def test_single_messages_are_redelivered_or_discarded(autojump_clock, tmp_path):
    """A message that fails again stays under a new number, so a repeated request has no effect."""
    async with cluster(tmp_path, BROKEN, 1) as c:
        await failing_cart(c, "poison", "a", "b", "c")
        cart = await deploy(c, FIXED)
        poison, a, b, _ = await cart.failed_messages()
        assert await texts_of(cart, after=poison.number, limit=2) == ["a", "b"]
        assert [await cart.redeliver(each) for each in (b, b, poison.number)] == [True, False, True]
        assert [await cart.discard(each) for each in (a, a, poison, 0)] == [True, *[False] * 3]
        assert await cart.update("noted") == ["b"]
        assert await texts_of(cart) == ["c", "poison"]
        assert await cart.discard()
        assert (await texts_of(cart), await cart.update("noted")) == ([], ["b"])
        with pytest.raises(fa.InvalidInput, match="number is '1', but it must be int"):
            await cart.discard("1")
        with pytest.raises(fa.InvalidInput, match="limit is 0"):
            await cart.failed_messages(limit=0)
        with pytest.raises(fa.NotFound):
            await c.client(1).get_actor("Cart", "nobody").redeliver()


async def test_a_skipped_message_is_not_kept(autojump_clock, tmp_path):
    """The operator has already given it up."""
    async with cluster(tmp_path, BROKEN, 1) as c:
        cart = c.client(1).get_actor("Cart", "ann")
        await cart.signal("note_slowly", "a")
        await trio.sleep(0.5)
        assert await cart.skip()
        assert await cart.failed_messages() == []


@pytest.mark.long
async def test_a_deleted_actor_keeps_its_failed_messages(autojump_clock, tmp_path):
    """It is found as failing and does not expire until they are gone."""
    async with cluster(tmp_path, BROKEN, 1, seconds=5 * DAY) as c:
        cart, client = await failing_cart(c, "a"), c.client(1)
        await cart.delete()
        await trio.sleep(5)
        assert await client.select(type="Cart").count() == 0
        (view,) = (await client.list(failing=True)).runs
        assert (view.reason, view.failed_messages, view.expires_ns) == ("deleted", 1, 0)
        assert await client.select(type="Cart").discard() == 1
        await trio.sleep(5)
        assert (await cart.describe()).expires_ns


@pytest.mark.long
async def test_many_actors_are_repaired_at_once(autojump_clock, tmp_path):
    """The bulk operation reaches only the actors that have failed messages."""
    async with cluster(tmp_path, BROKEN, 1) as c:
        await failing_cart(c, key="healthy")
        for key in "ab":
            await failing_cart(c, key, key=key)
        await deploy(c, FIXED)
        client = c.client(1)
        assert {run.workflow_id async for run in client.select(failing=True)} == {
            "Cart/a",
            "Cart/b",
        }
        report = await (await client.select(type="Cart").begin("redeliver")).wait()
        assert (report.total, report.changed) == (2, 2)
        assert await client.get_actor("Cart", "b").update("noted") == ["b"]
        assert await client.select(failing=True).count() == 0


async def test_readers_see_them_and_operators_act(autojump_clock, tmp_path):
    """Each only within its actor types."""
    async with cluster(tmp_path, BROKEN, 1) as c:
        await failing_cart(c, "a")
        serve = c.client(1)._sender._channel.request

        def cart_of(role, *types):
            return fa.Client(Access(Account("x", role, types), serve, ignore)).get_actor(
                "Cart", "ann"
            )

        reader, stranger = cart_of(Role.READER), cart_of(Role.OPERATOR, "Errand")
        assert await texts_of(reader) == ["a"]
        for call in reader.redeliver, reader.discard, stranger.discard, stranger.failed_messages:
            with pytest.raises(fa.Forbidden):
                await call()
        assert await cart_of(Role.OPERATOR, "Cart").discard()


@pytest.mark.long
async def test_they_move_with_their_slot(autojump_clock, tmp_path):
    """Large ones too, which take several pages to read. Only the serving group counts them."""
    texts = [letter * (PAGE_BYTES_MAX // 2) for letter in "abc"]
    async with cluster(tmp_path, BROKEN, 1) as c:
        cart = await failing_cart(c, *texts)
        target = await c.client(1).cluster.create([1])
        await c.client(1).cluster.move([slot_of("Cart/ann")], target)
        await c.until(lambda: c.node(1).groups[2].machine.elsewhere("Cart/ann") is None)
        totals = [c.node(1).groups[group].machine.actors.failed.totals() for group in (1, 2)]
        assert totals == [{}, {"Cart": 3}]
        assert await texts_of(cart) == texts
        cart = await deploy(c, FIXED)
        assert await cart.redeliver()
        await c.until(lambda: not c.node(1).groups[2].machine.actors.failed.totals())


class FailedGroup(Group):
    """A machine with an actor whose first messages have all failed. Its pieces are small."""

    def __init__(self, count):
        super().__init__((1,))
        self.apply(RaiseLevel(LEVEL, ""))
        self.announce(1, ("Cart", 0))
        for number in range(count):
            self.ask(SignalRun("Cart/ann", "", "note", bytes([number])))
        (self.id,) = self.machine.runs
        self.failed = self.machine.actors.failed
        self.fail_inbox()

    def fail_inbox(self):
        ends = [EndMessage(n, "note", SECOND, failure=Failure("E", "")) for n in self.inbox]
        self.advance(*ends, name=self.id)

    @property
    def inbox(self):
        return self.run(self.id).inbox

    def tick(self):
        self.apply(at=self.machine.next_due_ns / SECOND)


@pytest.fixture
def pieces(monkeypatch):
    """A request handles four messages, and each later period one."""
    monkeypatch.setattr("flowactor.machine.live_state.SWEEP_ROWS", 1)
    group = FailedGroup(7)
    yield group
    group.check()


def test_many_are_redelivered_in_pieces(pieces):
    """In order and once each, even though the first ones fail again before the last are sent."""
    assert pieces.ask(RedeliverMessages("Cart/ann", "")) == Done()
    assert [event.arguments[0] for event in pieces.inbox.values()] == [0, 1, 2, 3]
    pieces.fail_inbox()
    for _ in range(3):
        pieces.tick()
    assert [event.arguments[0] for event in pieces.inbox.values()] == [4, 5, 6]
    assert (pieces.failed.backlogs, pieces.failed.totals()) == ({}, {"Cart": 4})


def test_many_are_discarded_at_once_and_deleted_in_pieces(pieces):
    """A message that fails meanwhile stays, and the actor becomes idle afterwards."""
    pieces.ask(DiscardMessages("Cart/ann", ""))
    assert pieces.ask(RedeliverMessages("Cart/ann", "", 7)) == Done(changed=False)
    pieces.ask(SignalRun("Cart/ann", "", "note", b"new"))
    pieces.fail_inbox()
    assert [each.number for each in pieces.failed.after(pieces.id, 0)] == [8]
    for _ in range(4):
        pieces.tick()
    pieces.flush()
    assert [row[1] for row in pieces.rows.scan("failed_messages")] == [8]
    assert (dict(pieces.machine.runs), pieces.failed.totals()) == ({}, {"Cart": 1})


def test_a_full_inbox_makes_redelivery_wait(pieces, monkeypatch):
    """The group asks for no entries meanwhile. A request for one message is refused instead."""
    monkeypatch.setattr("flowactor.machine.actors.failed_messages._INBOX_SHARE", 4)
    monkeypatch.setattr("flowactor.machine.requests.control.INBOX_ITEMS_MAX", 4)
    pieces.ask(RedeliverMessages("Cart/ann", ""))
    pieces.apply(at=10)
    assert (len(pieces.inbox), pieces.machine.next_due_ns) == (4, None)
    assert pieces.ask(RedeliverMessages("Cart/ann", "", 7)).code == "Overloaded"
    pieces.fail_inbox()
    pieces.tick()
    assert len(pieces.inbox) == 1
