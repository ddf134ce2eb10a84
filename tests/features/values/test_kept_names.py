"""Parameters, nested fields and keys survive deploys and rollbacks, or the check reports them."""

import linecache

import pytest
import trio

import flowactor as fa
from flowactor.testing import check_deployment
from tests.cluster.harness import cluster
from tests.codec.edited_classes import HEADER, deployed
from tests.features.values.deploying import deploy
from tests.released.recordings import recording


@pytest.fixture
def load(monkeypatch):
    return lambda source: deployed(HEADER + source, monkeypatch)


REFUNDS = """
@fa.workflow
async def refund(cents: int, fee: int = 0) -> int:
    return cents - fee

@fa.workflow
class Waiting:
    total = None

    async def run(self) -> int:
        await fa.wait_condition(lambda: self.total is not None)
        await fa.sleep(100)
        return self.total

    @fa.signal
    def pay(self, cents: int, fee: int = 0) -> None:
        self.total = cents - fee

@fa.actor
class Till:
    total: int = 0

    @fa.update
    def later(self) -> None:
        fa.remind(self.pay, 1000, 300, after=100)

    @fa.update
    async def pay(self, cents: int, fee: int = 0) -> None:
        self.total = cents - fee

    @fa.update
    async def rest(self) -> None:
        await fa.sleep(100)

    @fa.signal
    def note(self, cents: int, fee: int = 0) -> None:
        self.total = cents - fee

    @fa.query
    def read(self) -> int:
        return self.total

app = fa.App([refund, Waiting, Till])
"""


async def test_waiting_arguments_keep_their_names(tmp_path, autojump_clock, load):
    """Those of a delayed run, a signal, a reminder, an actor's inbox and schedules. The check
    reports each of them if the change is ambiguous.
    """
    old = load(REFUNDS)
    async with cluster(tmp_path, old.app, 1) as c:
        client = c.client(1)
        await client.start(old.refund, 1000, 300, id="delayed", delay=100)
        await (await client.start(old.Waiting.run, id="waiting")).signal("pay", 1000, 300)
        await client.get_actor(old.Till, "reminded").update(old.Till.later)
        busy = client.get_actor(old.Till, "busy")
        with pytest.raises(fa.DeadlineExceeded):
            await busy.update(old.Till.rest, timeout=1)
        await busy.signal(old.Till.note, 1000, 300)
        for name, workflow in (("typed", old.refund), ("named", "refund")):
            await client.schedules.put(fa.Schedule(name, fa.call(workflow, 1000, 300), every=9e6))
        unclear = REFUNDS.replace("fee: int = 0", "bonus: int = 0, charge: int = 0")
        report = await check_deployment(load(unclear).app, client)
        parked = {result.name for result in report.would_park}
        assert parked == {"delayed", "waiting", "Till/reminded", "Till/busy"}
        assert report.unreadable.keys() == {"schedule typed", "schedule named"}
        new = load(REFUNDS.replace("fee: int = 0", "bonus: int = 0, fee: int = 0"))
        assert (await check_deployment(new.app, client)).is_safe
        client = await deploy(c, new)
        await trio.sleep(110)
        runs = [client.get_handle("delayed"), client.get_handle("waiting")]
        runs += [await client.schedules.trigger(name) for name in ("typed", "named")]
        assert [await run.result() for run in runs] == [700] * 4
        for key in ("reminded", "busy"):
            assert await client.get_actor("Till", key).query("read") == 700


@pytest.mark.long
async def test_an_ambiguous_parameter_parks_until_it_is_declared(tmp_path, autojump_clock, load):
    """The declaration may be the outer decorator."""
    async with cluster(tmp_path, load(REFUNDS).app, 1) as c:
        await c.client(1).start("refund", 1000, 300, id="delayed", delay=10)
        unclear = REFUNDS.replace("fee: int = 0", "bonus: int = 0, charge: int = 0")
        unclear = unclear.replace("- fee", "- charge")
        client = await deploy(c, load(unclear))
        await trio.sleep(20)
        assert "If fee was renamed" in (await client.get_handle("delayed").describe()).reason
        client = await deploy(c, load('@fa.changed(renamed={"fee": "charge"})' + unclear))
        assert await client.get_handle("delayed").result() == 700


PARENT = """
@fa.workflow
async def parent() -> None:
    await fa.execute_child(refund, 1000, 300)
    await fa.sleep(100)

app = fa.App([refund, parent])
"""


@pytest.mark.long
async def test_a_parent_replays_after_its_child_has_changed(tmp_path, autojump_clock, load):
    """It passes the same values as before, either by position or by meaning."""
    source = REFUNDS + PARENT
    async with cluster(tmp_path, load(source).app, 1) as c:
        await c.client(1).start("parent", id="parent")
        await trio.sleep(5)
        inserted = source.replace("fee: int = 0", "bonus: int = 0, fee: int = 0")
        for new in (
            source.replace("fee: int = 0", "charge: int = 0, bonus: int = 0"),
            inserted.replace("refund, 1000, 300", "refund, 1000, 0, 300"),
        ):
            report = await check_deployment(load(new).app, c.client(1))
            assert (report.is_safe, report.checked) == (True, 1)


PROFILES = """
@dataclasses.dataclass(frozen=True)
class Profile:
    visits: int = 0
    has_opted_out: bool = True

def visited(profile):
    return dataclasses.replace(profile, visits=profile.visits + 1)

@fa.actor
class Customer:
    profile: Profile = Profile()
    others: fa.Map[str, Profile] = fa.Map()
    pings: int = 0

    @fa.update
    def ping(self) -> int:
        self.others.setdefault("a", Profile())
        self.pings += 1
        return self.pings

    @fa.update
    def visit(self) -> None:
        self.profile = visited(self.profile)

    @fa.update
    def move(self) -> None:
        self.others["b"] = self.others.pop("a")

    @fa.query
    def read(self) -> list[dict[str, Any]]:
        return [vars(each) for each in (self.profile, *self.others.values())]

@fa.workflow
async def forever(profile: Profile) -> None:
    await fa.sleep(100)
    fa.continue_as_new(forever, visited(profile))

app = fa.App([Customer, forever])
"""
ROLLED_BACK = PROFILES.replace("    has_opted_out: bool = True\n", "")
REMOVED = '@fa.changed(removed=["has_opted_out"])' + ROLLED_BACK


@pytest.mark.long
async def test_a_rollback_does_not_erase_a_field(tmp_path, autojump_clock, load):
    """Older code works until it would store a copy of such an object. It may move the object."""
    new = load(PROFILES)
    async with cluster(tmp_path, new.app, 1) as c:
        for key in ("visit", "move"):
            await c.client(1).get_actor("Customer", key).update("ping")
        await c.client(1).start(new.forever, new.Profile(), id="forever")
        await c.client(1).variable("profile", new.Profile).set(new.Profile())
        old = load(ROLLED_BACK)
        report = await check_deployment(old.app, c.client(1))
        names = {"Customer/visit", "Customer/move", "forever"}
        assert {result.name for result in report.would_park} == names
        assert "update() of a variable would be refused" in str(report)
        client = await deploy(c, old)
        for key in ("visit", "move"):
            assert await client.get_actor("Customer", key).update("ping") == 2
        await client.get_actor("Customer", "move").update("move")
        with pytest.raises(fa.DeadlineExceeded):
            await client.get_actor("Customer", "visit").update("visit", timeout=120)
        for name in names - {"Customer/move"}:
            assert "would erase that field" in (await client.get_handle(name).describe()).reason
        with pytest.raises(fa.InvalidInput, match="would erase that field"):
            await client.variable("profile", old.Profile).update(old.visited)
        client = await deploy(c, load(PROFILES.replace("= True", "= False")))
        await trio.sleep(30)
        for key, visits in (("visit", 1), ("move", 0)):
            assert await client.get_actor("Customer", key).query("read") == [
                {"visits": visits, "has_opted_out": True},
                {"visits": 0, "has_opted_out": True},
            ]
        assert (await client.get_handle("forever").describe()).status is fa.RunStatus.RUNNING


async def add_customer(c):
    client = await deploy(c, deployed(HEADER + PROFILES, pytest.MonkeyPatch()))
    await client.get_actor("Customer", "a").update("ping")


OLD_CUSTOMERS = {
    level: recording(fa.App([]), level, name=f"customer_of_level_{level}")(add_customer)
    for level in (7, 8)
}


@pytest.mark.long
@pytest.mark.parametrize(("level", "source"), [(8, REMOVED), (7, ROLLED_BACK)], ids=["8", "7"])
async def test_a_removed_field_is_dropped(tmp_path, autojump_clock, load, level, source):
    """If it is declared, or if the value is from level 7: an upgrade must not park its actor."""
    async with OLD_CUSTOMERS[level].upgraded(tmp_path, load(PROFILES).app) as c:
        assert (await check_deployment(load(source).app, c.client(1))).is_safe
        customer = (await deploy(c, load(source))).get_actor("Customer", "a")
        await customer.update("visit")
        assert await customer.query("read") == [{"visits": 1}, {"visits": 0}]


ORDERS = """
Plan = enum.Enum("Plan", {"BASIC": "a", "PRO": "b"})

{head}
    cents: int
    plan: Plan

@fa.workflow
async def place(order: Order) -> None:
    await fa.sleep(3600)

app = fa.App([place])
"""
DATACLASS = ORDERS.replace("{head}", "@dataclasses.dataclass\nclass Order:")
MODEL = ORDERS.replace("{head}", "class Order(pydantic.BaseModel):")


@pytest.mark.long
@pytest.mark.parametrize(
    ("source", "field"),
    [(DATACLASS, "dataclasses.field"), (MODEL, "pydantic.Field")],
    ids=["dataclass", "model"],
)
async def test_the_check_reports_an_unstable_default(tmp_path, autojump_clock, load, source, field):
    """Also a factory that gives the same value all day. Constant factories are fine."""
    old = load(source)
    async with cluster(tmp_path, old.app, 1) as c:
        await c.client(1).start(old.place, old.Order(cents=5, plan=old.Plan.PRO), id="order")
        unstable = ["uuid.uuid4", "dt.date.today", "lambda: [dt.datetime.now(dt.UTC)]"]
        for factory in (*unstable, "list", "lambda: {'a': Line(Decimal(1))}", "fa.now"):
            added = f"plan: Plan\n    extra: Any = {field}(default_factory={factory})"
            report = await check_deployment(
                load(source.replace("plan: Plan", added)).app, c.client(1)
            )
            assert report.is_safe == (factory not in unstable), factory
            assert ("order: Order was stored without" in str(report)) == (factory in unstable)


@pytest.mark.long
@pytest.mark.parametrize("source", [DATACLASS, MODEL], ids=["dataclass", "model"])
async def test_a_repeated_start_is_recognized_after_renames(tmp_path, autojump_clock, load, source):
    """Also if the values of an enum have moved. Another input is still refused."""
    old = load(source)
    async with cluster(tmp_path, old.app, 1) as c:
        first = await c.client(1).start(old.place, old.Order(cents=5, plan=old.Plan.PRO), id="o")
        source = source.replace("cents", "amount").replace('"b"', '"c"').replace("order:", "item:")
        new = load(source + 'fa.changed(renamed={"cents": "amount"})(Order)')
        client = await deploy(c, new)
        again = await client.start(new.place, new.Order(amount=5, plan=new.Plan.PRO), id="o")
        assert again.run_id == first.run_id
        with pytest.raises(fa.AlreadyExists):
            await client.start(new.place, new.Order(amount=6, plan=new.Plan.PRO), id="o")


SHOP = """
Color = enum.StrEnum("Color", "RED BLUE")

@fa.actor
class Shop:
    def __init__(self) -> None:
        self.stock: fa.Map[tuple[int, Color], int] = fa.Map()

    @fa.update
    def add(self) -> None:
        self.stock[1, Color.RED] = 5

    @fa.query
    def names(self) -> list[str]:
        return [color.name for _, color in self.stock]
"""


@pytest.mark.long
@pytest.mark.parametrize("was_shipped_with_source", [True, False])
async def test_keys_keep_their_type_without_source_code(
    tmp_path, autojump_clock, load, monkeypatch, was_shipped_with_source
):
    """Their annotation is inside ``__init__``, where Python does not keep it."""

    def shipped(*, with_source: bool):
        program = load(SHOP + f"# {with_source}")
        if not with_source:
            monkeypatch.delitem(linecache.cache, program.__file__)
        program.app = fa.App([program.Shop])
        return program

    async with cluster(tmp_path, shipped(with_source=was_shipped_with_source).app, 1) as c:
        await c.client(1).get_actor("Shop", "a").update("add")
        client = await deploy(c, shipped(with_source=False))
        assert await client.get_actor("Shop", "a").query("names") == ["RED"]


@pytest.mark.long
async def test_keys_whose_strings_have_changed_are_reported(tmp_path, autojump_clock, load):
    """A lookup would no longer find them."""
    source = SHOP + "app = fa.App([Shop])"
    async with cluster(tmp_path, load(source).app, 1) as c:
        await c.client(1).get_actor("Shop", "a").update("add")
        new = load(source.replace('"RED BLUE"', '{"RED": "r", "BLUE": "b"}'))
        assert "Color.RED had the value 'red'" in str(await check_deployment(new.app, c.client(1)))


TICKETS = """
{head}
    seat: int
    id: uuid.UUID = {field}(default_factory=uuid.uuid4)

@fa.workflow
class Booking:
    async def run(self, ticket: Ticket) -> None:
        self.ids = [ticket.id]
        await fa.sleep(3600)

    @fa.signal
    def add(self, tickets: list[Ticket]) -> None:
        self.ids += [each.id for each in tickets]

    @fa.query
    def read(self) -> list[uuid.UUID]:
        return self.ids

app = fa.App([Booking])
"""


@pytest.mark.parametrize(
    ("head", "field"),
    [
        ("@dataclasses.dataclass\nclass Ticket:", "dataclasses.field"),
        ("class Ticket(pydantic.BaseModel):", "pydantic.Field"),
    ],
    ids=["dataclass", "model"],
)
async def test_a_default_that_a_caller_omits_is_filled_in_once(
    tmp_path, autojump_clock, load, head, field
):
    """The caller sends a dict, or has an older class. Its repeated start is still recognized."""
    source = TICKETS.format(head=head, field=field)
    old = load(source.replace("id: uuid.UUID", "# "))
    older = fa.call(old.Booking.run, old.Ticket(seat=1))
    async with cluster(tmp_path, load(source).app, 1) as c:
        seen = {}
        for name, call in {"dict": fa.call("Booking", {"seat": 1}), "older": older}.items():
            run = await c.client(1).start(call, id=name)
            assert (await c.client(1).start(call, id=name)).run_id == run.run_id
            with pytest.raises(fa.AlreadyExists):
                await c.client(1).start("Booking", {"seat": 2}, id=name)
            await run.signal("add", [{"seat": 2}, {"seat": 3}])
            seen[name] = await run.query("read")
            assert len(set(seen[name])) == 3
        client = await deploy(c, load(source))
        assert {name: await client.get_handle(name).query("read") for name in seen} == seen


BY_STRING = """
@fa.workflow
async def parent() -> None:
    await fa.start_child("refund", 1000, 300, id="child", delay=100, on_parent_close="abandon")

@fa.workflow
async def messenger() -> list[int]:
    child = await fa.start_child("refund", 1000, 300, delay=100)
    await fa.get_handle("waiting").signal("pay", 1000, 300)
    async with fa.open_nursery() as nursery:
        nursery.start_soon(fa.get_actor("Till", "a").update, "rest")
        await fa.sleep(1)
        await fa.get_actor("Till", "a").signal("note", 1000, 300)
    return [await child.result(), await fa.get_handle("waiting").result()]

app = fa.App([refund, parent, messenger, Waiting, Till])
"""


async def test_calls_that_are_named_with_strings_keep_their_names(tmp_path, autojump_clock, load):
    """A delayed child, a paused run and a busy actor get their arguments after the deploy."""
    source = REFUNDS + BY_STRING
    async with cluster(tmp_path, load(source).app, 1) as c:
        await (await c.client(1).start("Waiting", id="waiting")).pause()
        sender = await c.client(1).start("messenger")
        await trio.sleep(5)
        new = load(source.replace("fee: int = 0", "bonus: int = 0, fee: int = 0"))
        assert not (await check_deployment(new.app, c.client(1))).warnings
        client = await deploy(c, new)
        await client.get_handle("waiting").resume()
        assert await client.get_handle(sender.id).result() == [700, 700]
        assert await client.get_actor("Till", "a").query("read") == 700


IN_WORKFLOW_CODE = """
@fa.workflow
async def agent() -> None:
    child = await fa.start_child("Booking", {"seat": 1}, id="child")
    await child.signal("add", [{"seat": 2}, {"seat": 3}])
    await fa.sleep(3600)

daily = fa.Schedule("daily", fa.call("Booking", {"seat": 4}), every=60)
app = fa.App([Booking, agent], schedules=[daily])
"""


@pytest.mark.parametrize(
    ("head", "field"),
    [
        ("@dataclasses.dataclass\nclass Ticket:", "dataclasses.field"),
        pytest.param("class Ticket(pydantic.BaseModel):", "pydantic.Field", marks=pytest.mark.long),
    ],
    ids=["dataclass", "model"],
)
async def test_a_default_that_a_run_omits_is_filled_in_once(
    tmp_path, autojump_clock, load, head, field
):
    """That includes schedules and debounces. The sender's own replay still matches."""
    source = TICKETS.format(head=head, field=field) + IN_WORKFLOW_CODE

    async def ids(client):
        runs = await client.list(type="Booking")
        return {
            x.workflow_id: await client.get_handle(x.workflow_id).query("read") for x in runs.runs
        }

    async with cluster(tmp_path, load(source).app, 1) as c:
        client = c.client(1)
        await client.start("agent", id="agent")
        for name in ("once", "twice", "twice"):
            await client.debounce(fa.call("Booking", {"seat": 5}), id=name, quiet=1)
        await trio.sleep(70)
        seen = await ids(client)
        assert len({each for found in seen.values() for each in found}) >= 6
        report = await check_deployment(load(source).app, client)
        assert report.is_safe
        again = await ids(await deploy(c, load(source)))
        assert {name: again[name] for name in seen} == seen


async def test_the_check_warns_about_arguments_without_names(tmp_path, autojump_clock, load):
    """A node that lacks the code of a child cannot add the names of its parameters."""
    source = REFUNDS + BY_STRING
    code = load(source)
    apps = {1: fa.App([code.refund]), 2: fa.App([code.parent]), 3: fa.App([code.parent])}
    async with cluster(tmp_path, apps, 3) as c:
        await c.client(1).start("refund", 1000, 300, delay=100)
        new = load(source.replace("fee: int = 0", "bonus: int = 0, fee: int = 0"))
        assert not (await check_deployment(new.app, c.client(1))).warnings
        await c.client(1).execute("parent")
        (warning,) = (await check_deployment(new.app, c.client(1))).warnings
        assert warning.startswith("child: the arguments of refund")
        assert "by position to (cents, bonus)" in warning


def test_a_workflow_needs_no_module():
    """A function that ``exec`` has defined has none."""
    names = {}
    exec("async def double(n: int) -> int: return 2 * n", names)
    assert fa.call(fa.workflow(names["double"]), 2).name == "double"
