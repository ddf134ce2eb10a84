"""Runs, actors, schedules and variables keep their values through a deploy, or are parked."""

import pytest
import trio

import flowactor as fa
from flowactor.testing import check_deployment
from tests.cluster.harness import cluster
from tests.codec.edited_classes import HEADER, deployed
from tests.features.values.deploying import deploy
from tests.released.recordings import recording

PROGRAM = """
Status = enum.IntEnum("Status", "NEW PAID")

class Wallet(pydantic.BaseModel):
    cents: int = 0
    status: Status = Status.NEW

def amount(wallet):
    return next(iter(vars(wallet).values()))

@fa.step
async def load() -> Wallet:
    return Wallet.model_validate({next(iter(Wallet.model_fields)): 5000, "status": Status.PAID})

@fa.step
async def price() -> Decimal:
    return Decimal("1.50")

@fa.workflow
class Pay:
    def __init__(self):
        self.tip = None

    async def run(self, status: Status) -> str:
        try:
            wallet = await load()
        except Exception:
            return "caught"
        total = await price()
        await fa.wait_condition(lambda: self.tip is not None)
        return f"{status.name} {amount(wallet)} {wallet.status.name} {total!r} {self.tip.name}"

    @fa.signal
    def finish(self, tip: Status) -> None:
        self.tip = tip

@fa.workflow
async def later(wallet: Wallet) -> int:
    return amount(wallet)

@fa.actor
class Account:
    total: int = 0
    entries: fa.Log[int] = fa.Log()

    @fa.update
    def add(self, number: int) -> list[int]:
        self.total += number
        self.entries.append(number)
        return [self.total, *self.entries]

@fa.actor
class Tally:
    counts: fa.Map[Status, int] = fa.Map()

    @fa.update
    def count(self) -> list[str]:
        self.counts[Status.PAID] = 1
        return [key.name for key in self.counts]

app = fa.App([Pay, later, Account, Tally])
"""
RENAMED_FIELD = PROGRAM.replace("cents", "balance")
DECLARED_FIELD = RENAMED_FIELD.replace(
    "class Wallet", '@fa.changed(renamed={"cents": "balance"})\nclass Wallet'
)
RENAMED_ATTRIBUTES = PROGRAM.replace("total", "balance").replace("entries", "items")
DECLARED_ATTRIBUTES = RENAMED_ATTRIBUTES.replace(
    "class Account", '@fa.changed(renamed={"total": "balance", "entries": "items"})\nclass Account'
)
NEW_MEMBER = PROGRAM.replace("NEW PAID", "NEW CANCELLED PAID")
RESULT = "PAID 5000 PAID Decimal('1.50') PAID"


@pytest.fixture
def load(monkeypatch):
    return lambda source: deployed(HEADER + source, monkeypatch)


async def test_a_run_follows_a_new_member_and_a_removed_hint(tmp_path, autojump_clock, load):
    """Its argument, its step results, and a signal from a client that still has the old enum."""
    old = load(PROGRAM)
    async with cluster(tmp_path, old.app, 1) as c:
        await c.client(1).start(old.Pay.run, old.Status.PAID, id="pay")
        await trio.sleep(1)
        new = load(NEW_MEMBER.replace(" -> Decimal", ""))
        assert (await check_deployment(new.app, c.client(1))).is_safe
        run = (await deploy(c, new)).get_handle("pay")
        await run.signal(old.Pay.finish, old.Status.PAID)
        assert await run.result() == RESULT


@pytest.mark.long
@pytest.mark.parametrize("fix", [DECLARED_FIELD, PROGRAM], ids=["declaration", "rollback"])
async def test_an_ambiguous_change_parks_a_run(tmp_path, autojump_clock, load, fix):
    """Even if its code catches the error, or has not begun. The check names both in advance."""
    old = load(PROGRAM)
    async with cluster(tmp_path, old.app, 1) as c:
        await c.client(1).start(old.Pay.run, old.Status.PAID, id="pay")
        await c.client(1).start(old.later, old.Wallet(cents=7), id="later", delay=60)
        await trio.sleep(1)
        new = load(RENAMED_FIELD)
        report = await check_deployment(new.app, c.client(1))
        assert {result.name for result in report.would_park} == {"pay", "later"}
        client = await deploy(c, new)
        await client.get_handle("pay").signal(new.Pay.finish, new.Status.PAID)
        await trio.sleep(70)
        for name in ("pay", "later"):
            run = await client.get_handle(name).describe()
            assert run.status is fa.RunStatus.PARKED
            assert '@fa.changed(renamed={"cents": "balance"})' in run.reason
        client = await deploy(c, load(fix))
        assert [await client.get_handle(x).result() for x in ("pay", "later")] == [RESULT, 7]


@pytest.mark.long
async def test_attributes_of_an_actor_follow_a_rename(tmp_path, autojump_clock, load):
    """Without a declaration the actor is parked. With one, a rollback still finds the values."""
    async with cluster(tmp_path, load(PROGRAM).app, 1) as c:
        await c.client(1).get_actor("Account", "ann").update("add", 5000)
        new = load(RENAMED_ATTRIBUTES)
        assert "with the attributes 'entries', 'total'" in str(
            await check_deployment(new.app, c.client(1))
        )
        account = (await deploy(c, new)).get_actor("Account", "ann")
        with pytest.raises(fa.DeadlineExceeded):
            await account.update("add", 1, timeout=5)
        assert "@fa.changed(" in (await account.describe()).reason
        account = (await deploy(c, load(DECLARED_ATTRIBUTES))).get_actor("Account", "ann")
        assert await account.update("add", 2) == [5003, 5000, 1, 2]
        assert "" not in (await account.describe()).variables
        account = (await deploy(c, load(RENAMED_ATTRIBUTES))).get_actor("Account", "ann")
        assert await account.update("add", 3) == [5006, 5000, 1, 2, 3]
        await deploy(c, load(DECLARED_ATTRIBUTES))
        await c.client(1).get_actor("Account", "ann").update("add", 0)
        account = (await deploy(c, load(PROGRAM))).get_actor("Account", "ann")
        assert await account.update("add", 4) == [5010, 5000, 1, 2, 3, 0, 4]


@pytest.mark.long
async def test_a_removal_and_a_later_addition_are_not_a_rename(tmp_path, autojump_clock, load):
    """The row of the removed attribute stays, but the actor knows that it was gone before."""
    async with cluster(tmp_path, load(PROGRAM).app, 1) as c:
        await c.client(1).get_actor("Account", "ann").update("add", 5)
        removed = PROGRAM.replace("total: int = 0", "").replace("self.total += number", "")
        account = (await deploy(c, load(removed.replace("self.total,", "")))).get_actor(
            "Account", "ann"
        )
        assert await account.update("add", 1) == [5, 1]
        account = (await deploy(c, load(PROGRAM.replace("total", "tips")))).get_actor(
            "Account", "ann"
        )
        assert await account.update("add", 2) == [2, 5, 1, 2]


@pytest.mark.long
async def test_renumbered_keys_of_a_map_park_the_actor(tmp_path, autojump_clock, load):
    """A key is stored as its number. A new member at the end changes no number."""
    async with cluster(tmp_path, load(PROGRAM).app, 1) as c:
        await c.client(1).get_actor("Tally", "a").update("count")
        report = await check_deployment(load(NEW_MEMBER).app, c.client(1))
        assert "Status.PAID had the value 2" in str(report)
        client = await deploy(c, load(PROGRAM.replace("NEW PAID", "NEW PAID CANCELLED")))
        assert await client.get_actor("Tally", "a").update("count") == ["PAID"]


@pytest.mark.long
async def test_the_check_reads_variables_and_schedules(tmp_path, autojump_clock, load):
    """It finds the classes of a variable by their names, in every group."""
    old = load(PROGRAM)
    async with cluster(tmp_path, old.app, 1) as c:
        client, names = c.client(1), [f"wallet {number}" for number in range(20)]
        await client.cluster.split(1)
        await trio.sleep(10)
        for name in names:
            await client.variable(name, list[old.Wallet]).set([old.Wallet(cents=5)])
        await client.variable("count", int).set(1)
        await client.schedules.put(
            fa.Schedule("daily", fa.call(old.later, old.Wallet()), every=86400)
        )
        new = load(RENAMED_FIELD)
        report = await check_deployment(new.app, client)
        assert report.unreadable.keys() == {"schedule daily", *(f"variable {x}" for x in names)}
        assert not report.is_safe
        with pytest.raises(fa.InvalidInput, match="'cents'"):
            await client.variable(names[0], list[new.Wallet]).update(lambda wallets: wallets)
        new = load(DECLARED_FIELD)
        assert (await check_deployment(new.app, client)).is_safe
        assert (await client.variable(names[0], list[new.Wallet]).get())[0].balance == 5


@recording(fa.App([]), level=6)
async def values_without_descriptions(c):
    old = deployed(HEADER + PROGRAM, pytest.MonkeyPatch())
    client = await deploy(c, old)
    await client.start(old.later, old.Wallet(cents=7), id="later", delay=60)
    await client.get_actor("Account", "ann").update("add", 5000)


@pytest.mark.long
async def test_values_of_level_6_open_as_before_and_are_reported(tmp_path, autojump_clock, load):
    """The check finds the change, and nothing is parked. A declaration also helps these values."""
    async with values_without_descriptions.upgraded(tmp_path, load(PROGRAM).app) as c:
        report = await check_deployment(
            load(RENAMED_ATTRIBUTES.replace("cents", "euros")).app, c.client(1)
        )
        assert (report.is_safe, report.would_park) == (False, ())
        assert {text.partition(":")[0] for text in report.ambiguous} == {"later", "Account/ann"}
        client = await deploy(c, load(DECLARED_ATTRIBUTES.replace("cents", "euros")))
        assert await client.get_handle("later").result() == 0
        assert await client.get_actor("Account", "ann").update("add", 1) == [5001, 5000, 1]


CALLERS = """
@fa.workflow
async def child() -> Line:
    return Line(Decimal(1))

@fa.actor
class Till:
    @fa.update
    def line(self) -> Line:
        return Line(Decimal(2))

@fa.step
async def names() -> list[str]:
    return ["1.5"]

@fa.workflow
async def parent() -> str:
    found = [await fa.execute_child(child), await fa.get_actor(Till, "a").update(Till.line)]
    found.append(await names())
    await fa.sleep(60)
    return repr(found)

app = fa.App([child, parent, Till])
"""


@pytest.mark.long
async def test_results_keep_their_types_under_wider_hints(tmp_path, autojump_clock, load):
    """The results of a child and an update, and a list that needed no description."""
    async with cluster(tmp_path, load(CALLERS).app, 1) as c:
        await c.client(1).start("parent", id="parent")
        await trio.sleep(5)
        wider = CALLERS.replace(" -> Line", "").replace("list[str]", "list[Decimal] | list[str]")
        client = await deploy(c, load(wider))
        expected = "[Line(price=Decimal('1')), Line(price=Decimal('2')), ['1.5']]"
        assert await client.get_handle("parent").result() == expected


@pytest.mark.long
async def test_renumbered_keys_without_a_hint_park_the_actor(tmp_path, autojump_clock, load):
    """The map remembers the classes of its keys, also inside tuples."""
    untyped = PROGRAM.replace("fa.Map[Status, int]", "fa.Map[Any, int]")
    untyped = untyped.replace("counts[Status.PAID]", 'counts["a", Status.PAID]')
    untyped = untyped.replace("key.name for", "Status(key[1]).name for")
    async with cluster(tmp_path, load(untyped).app, 1) as c:
        await c.client(1).get_actor("Tally", "a").update("count")
        client = await deploy(c, load(untyped.replace("NEW PAID", "NEW PAID CANCELLED")))
        assert await client.get_actor("Tally", "a").update("count") == ["PAID"]
        renumbered = load(untyped.replace("NEW PAID", "NEW CANCELLED PAID"))
        report = await check_deployment(renumbered.app, client)
        assert "Status.PAID had the value 2" in str(report)
        tally = (await deploy(c, renumbered)).get_actor("Tally", "a")
        with pytest.raises(fa.DeadlineExceeded):
            await tally.update("count", timeout=5)
        assert "Status.PAID had the value 2" in (await tally.describe()).reason
