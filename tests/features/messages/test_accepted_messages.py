"""In a cluster, an accepted message is not lost, and a parked mistake can be fixed by a deploy."""

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.workflows import gated
from tests.features.messages.conftest import add_group
from tests.features.sealing.key_rings import parked


@fa.workflow(name="Parcel", version=1)
class ParcelV1:
    async def run(self) -> None:
        await fa.sleep_forever()

    @fa.signal
    def label(self, number: int) -> None: ...


@fa.workflow(name="Parcel", version=2)
class Parcel:
    def __init__(self) -> None:
        self.is_held = False

    async def run(self) -> str:
        await fa.wait_condition(lambda: self.is_held)
        return "held"

    @fa.signal
    def hold(self) -> None:
        self.is_held = True

    @fa.signal
    def label(self, text: str) -> None: ...


@fa.workflow(name="Parcel", version=2)
class ParcelWithoutHold:
    async def run(self) -> str:
        await fa.sleep_forever()
        return "shipped"


@fa.actor
class Shelf:
    @fa.signal
    def put(self, number: int) -> None: ...


@fa.workflow
async def tell(target: str, how: str) -> str:
    handle = fa.get_handle(target)
    try:
        match how:
            case "hold":
                await handle.signal(Parcel.hold)
            case "label":
                await handle.signal(Parcel.label, "fragile")
            case _:
                await handle.signal(how, "text")
    except fa.FlowactorError as error:
        return f"{type(error).__name__}: {error}"
    return "sent"


APP = fa.App([ParcelV1, Parcel, Shelf, tell])


@pytest.mark.parametrize("groups", [1, pytest.param(2, marks=pytest.mark.long)])
async def test_the_sender_learns_that_a_signal_cannot_be_handled(tmp_path, autojump_clock, groups):
    """This holds for a missing handler and for other arguments, in runs and in actors."""
    async with cluster(tmp_path, APP, 2 * groups - 1) as c:
        if groups > 1:
            await add_group(c)
        client = c.client(1)
        for number in range(groups * groups):
            old = await client.start(ParcelV1.run, id=f"old-{number}")
            new = await client.start(Parcel.run, id=f"new-{number}")
            assert await client.execute(tell, old.id, "hold") == (
                f"NotFound: {old.id!r} (Parcel version 1) has no signal 'hold'; it has: label"
            )
            assert (await client.execute(tell, old.id, "label")).startswith("InvalidInput")
            assert await client.execute(tell, new.id, "label") == "sent"
            assert await client.execute(tell, new.id, "hold") == "sent"
            assert await new.result() == "held"
            assert (await client.execute(tell, new.id, "other")).startswith("AlreadyClosed")
            assert (await old.describe()).status is fa.RunStatus.RUNNING
        assert (await client.execute(tell, "Shelf/a", "take")).startswith("NotFound")
        assert (await client.execute(tell, "Shelf/a", "put")).startswith("InvalidInput")


@pytest.mark.long
async def test_a_signal_reaches_the_node_that_has_its_handler(tmp_path, autojump_clock):
    """During a rolling deploy, the old owner parks the run, and the new node takes it over."""
    async with cluster(tmp_path, fa.App([ParcelWithoutHold, tell])) as c:
        run = await c.client(1).start(ParcelWithoutHold.run, id="parcel")
        assert (await c.client(1).execute(tell, "parcel", "hold")).startswith("NotFound")
        other = next(number for number in (2, 3) if number != c.owner(run))
        await c.stop(other)
        await c.start(other, app=fa.App([Parcel, tell]))
        await c.settle()
        assert await c.client(1).execute(tell, "parcel", "hold") == "sent"
        assert await run.result() == "held"
        await c.converge()


@fa.workflow(name="Crate")
class CrateWithoutLabel:
    async def run(self) -> None:
        await gated("pack")
        await fa.sleep_forever()


@fa.workflow(name="Crate")
class Crate(CrateWithoutLabel):
    @fa.signal
    def label(self, text: str) -> None: ...


@pytest.mark.long
async def test_a_fork_does_not_drop_a_signal_of_its_origin(tmp_path, autojump_clock):
    """It is parked if its code has lost the handler."""
    OUTSIDE.open("pack")
    async with cluster(tmp_path, fa.App([Crate]), 1) as c:
        run = await c.client(1).start(Crate.run, id="crate")
        await trio.sleep(1)
        await run.signal(Crate.label, "fragile")
        await trio.sleep(1)
        await run.terminate()
        await c.stop(1)
        await c.start(1, app=fa.App([CrateWithoutLabel]))
        await c.settle()
        fork = await c.client(1).get_handle("crate").fork("gated")
        assert "cannot handle the accepted signal 'label'" in await parked(fork)


class Deposits:
    def __init__(self) -> None:
        self.cents = 0
        self.is_due = False

    async def until_due(self, cents: int) -> None:
        self.cents += cents
        await fa.wait_condition(lambda: self.is_due, timeout=3600)

    @fa.signal
    async def deposit(self, name: str) -> None:
        await gated(name)
        self.cents += 50

    @fa.signal
    def new_day(self) -> None:
        self.is_due = True

    @fa.query
    def balance(self) -> int:
        return self.cents


@fa.workflow(name="Purse")
class LosingPurse(Deposits):
    async def run(self, cents: int) -> None:
        await self.until_due(cents)
        fa.continue_as_new(self.run, self.cents)


@fa.workflow(name="Purse")
class Purse(Deposits):
    async def run(self, cents: int) -> None:
        await self.until_due(cents)
        fa.continue_as_new(self.run, arguments=lambda: (self.cents,))


async def test_a_deploy_rescues_a_late_deposit(tmp_path, autojump_clock):
    """The fix replays a history with a held message, and the finished step is not repeated."""
    async with cluster(tmp_path, fa.App([LosingPurse]), 1) as c:
        run = await c.client(1).start(LosingPurse.run, 100, id="purse")
        await run.signal(Deposits.deposit, "first")
        await run.signal(Deposits.new_day)
        await run.signal(Deposits.deposit, "second")
        await trio.sleep(1)
        OUTSIDE.open("first")
        OUTSIDE.open("second")
        assert "changed self.cents" in await parked(run)
        await c.stop(1)
        await c.start(1, app=fa.App([Purse]))
        await trio.sleep(5)
        assert await c.client(1).get_handle("purse").query(Deposits.balance) == 200
        assert (OUTSIDE.count("first"), OUTSIDE.count("second")) == (1, 1)


@fa.actor
class Desk:
    @fa.signal
    async def ask(self) -> None:
        await gated("ask")
        try:
            await fa.wait_condition(lambda: False, timeout=1)
        except TimeoutError:
            return
        await gated("pay")


@pytest.mark.long
async def test_an_actor_is_parked_for_a_mistake(tmp_path, autojump_clock):
    """Its finished step is kept, although every node tries to continue."""
    async with cluster(tmp_path, fa.App([Desk])) as c:
        OUTSIDE.open("ask")
        await c.client(1).get_actor(Desk, "a").signal(Desk.ask)
        await trio.sleep(30)
        assert "discards the result" in await parked(c.client(1).get_handle("Desk/a"))
        assert (OUTSIDE.count("ask"), OUTSIDE.count("pay")) == (1, 0)
