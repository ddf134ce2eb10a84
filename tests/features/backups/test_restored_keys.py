"""After a restore, a repeated call keeps its idempotency key, and no other call gets it."""

from contextlib import asynccontextmanager, closing
from dataclasses import dataclass

import pytest
import trio

import flowactor as fa
from flowactor.backups.restore import restore_backup
from flowactor.extending import repeatable
from flowactor.security.keys import KeyRing, Keys
from flowactor.stores import MemoryStore
from tests.cluster.harness import InlineDisk, Member, SeededEntropy, cluster

CALLS: list[tuple[str, str]] = []
"""What each call is for, and its key."""


@pytest.fixture(autouse=True)
def _no_calls():
    CALLS.clear()


@fa.step
async def bill(arguments: list[str]) -> None:
    """The purpose travels in the context, so that it has no effect on the key."""
    context, info = fa.current_context(), fa.step_info()
    CALLS.append((f"{context.get('for', info.workflow_id)} {context['by']}", info.idempotency_key))


async def charge(by: str, *arguments: object) -> None:
    with fa.context(by=by):
        await bill(list(map(str, arguments)))


@fa.workflow
async def parcel(address: str = "") -> None:
    await charge("child", fa.uuid4())


@fa.actor
@dataclass
class Purse:
    key: str

    @fa.update
    async def pay(self) -> None:
        await charge("handler", 100)
        fa.remind(self.remember, after=0.1)
        await fa.start_child(parcel, on_end=self.delivered)

    @fa.signal
    async def tip(self) -> None:
        await charge("handler", fa.uuid4())

    @fa.signal
    async def remember(self) -> None:
        await charge("reminder")

    @fa.signal
    async def delivered(self, child: fa.RunHandle[None]) -> None:
        with fa.context({"for": child.id}):
            await charge("on_end")


@fa.workflow
class Tab:
    def __init__(self) -> None:
        self.orders: list[str] = []

    async def run(self) -> None:
        await fa.wait_condition(lambda: self.orders)
        order = self.orders.pop()
        with fa.context({"for": order}):
            await charge("main", order)
            await fa.execute_child(parcel, order)
        fa.continue_as_new(self.run)

    @fa.signal
    def order(self, order: str) -> None:
        self.orders.append(order)

    @fa.update
    async def pay(self) -> None:
        await charge("handler", 100)

    @fa.signal
    async def tip(self) -> None:
        await charge("handler", fa.uuid4())


@fa.workflow
async def purchase() -> None:
    await charge("main", fa.uuid4(), fa.promise(int).token)
    await fa.execute_child(parcel)


@fa.workflow
class Basket:
    """Pays for each item in a task of its own, as soon as the item is packed."""

    def __init__(self) -> None:
        self.packed: set[str] = set()

    async def run(self) -> None:
        async with fa.open_nursery() as nursery:
            for item in ("tea", "cake"):
                nursery.start_soon(self.buy, item)

    async def buy(self, item: str) -> None:
        await fa.wait_condition(lambda: item in self.packed)
        await charge(item, fa.uuid4())

    @fa.signal
    def pack(self, item: str) -> None:
        self.packed.add(item)


@asynccontextmanager
async def restorable(tmp_path, *, schedules=(), ring=None, seed=1):
    """Yield a cluster, and a function that replaces it with the restore of a backup."""
    app = fa.App([Basket, Purse, Tab, parcel, purchase, unanswered], schedules=schedules)
    store = MemoryStore()

    async def restore(backup):
        await trio.sleep(1)
        number = max(c.members) + 1
        await c.stop()
        member = c.members[number] = Member(number, app, tmp_path, seed="memory:1")
        member.keys = ring and Keys(ring)
        with closing(InlineDisk(member.data)) as disk:
            entropy = SeededEntropy(f"restore {number}")
            restore_backup(store, backup, disk, address=member.address, entropy=entropy, now_ns=0)
        await c.start(number)
        return c.client(number)

    async with cluster(tmp_path, app, 1, ring=ring, seed=seed) as c:
        yield c.client(1), store, restore


def check_calls(*, repeated: int, distinct: int) -> None:
    """Purposes and keys match one to one."""
    purposes, keys = zip(*CALLS, strict=True)
    assert len(set(CALLS)) == len(set(purposes)) == len(set(keys)) == distinct, sorted(CALLS)
    assert len(CALLS) == distinct + repeated


async def send_all(handle, kind, *days):
    for day in days:
        with fa.context({"for": f"{day} update"}):
            await handle.update(kind.pay, id=day)
        with fa.context({"for": f"{day} signal"}):
            await handle.signal(kind.tip, id=day)
        await trio.sleep(0.5)


@pytest.mark.parametrize("is_new", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_messages_to_an_actor(tmp_path, autojump_clock, is_new):
    """Keys follow a message's id into reminders and children, even if the actor is newer."""
    async with restorable(tmp_path) as (client, store, restore):
        if not is_new:
            await send_all(client.get_actor(Purse, "ann"), Purse, "monday")
            CALLS.clear()
        backup = await client.backup(store)
        await send_all(client.get_actor(Purse, "ann"), Purse, "tuesday")
        restored = await restore(backup)
        await send_all(restored.get_actor(Purse, "ann"), Purse, "wednesday", "tuesday")
    check_calls(repeated=5, distinct=10)


@pytest.mark.long
@pytest.mark.parametrize("ring", [None, KeyRing(bytes(32)).add("k", bytes(32)).use("k")])
async def test_handlers_and_continue_as_new(tmp_path, autojump_clock, ring):
    """Neither the order of handlers nor the length of a history changes a key. Arguments do."""
    async with restorable(tmp_path, ring=ring) as (client, store, restore):
        tab = await client.start(Tab, id="tab")
        backup = await client.backup(store)
        await send_all(tab, Tab, "tuesday")
        for order in ("tea", "cake", "soup"):
            await tab.signal(Tab.order, order)
            await trio.sleep(0.5)
        tab = (await restore(backup)).get_handle("tab")
        for order in ("tea", "cake", "salad"):
            await tab.signal(Tab.order, order)
            await trio.sleep(0.5)
        await send_all(tab, Tab, "wednesday", "tuesday")
    check_calls(repeated=6, distinct=12)


@pytest.mark.long
async def test_a_signal_without_an_id_is_always_new(tmp_path, autojump_clock):
    """It does not get the key of the lost signal that had its number."""
    async with restorable(tmp_path) as (client, store, restore):
        await client.start(Tab, id="tab")
        backup = await client.backup(store)
        with fa.context({"for": "tuesday"}):
            await client.get_handle("tab").signal(Tab.tip)
        restored = await restore(backup)
        with fa.context({"for": "wednesday"}):
            await restored.get_handle("tab").signal(Tab.tip)
        await trio.sleep(1)
    check_calls(repeated=0, distinct=2)


@pytest.mark.long
async def test_random_arguments_of_concurrent_tasks(tmp_path, autojump_clock):
    """Each task draws the same UUID again, although the tasks run in another order."""
    async with restorable(tmp_path) as (client, store, restore):
        basket = await client.start(Basket, id="basket")
        backup = await client.backup(store)
        for item in ("tea", "cake"):
            await basket.signal(Basket.pack, item)
        basket = (await restore(backup)).get_handle("basket")
        for item in ("cake", "tea"):
            await basket.signal(Basket.pack, item)
        await basket.result()
    check_calls(repeated=2, distinct=2)


async def test_a_start_that_is_repeated(tmp_path, autojump_clock):
    """Only the same start has the same keys, not a later run with the same id and input."""

    async def buy(client, row):
        with fa.context({"for": row}):
            await client.execute(repeatable(fa.call(purchase), row), id="order")
        await client.get_handle("order").delete()

    async with restorable(tmp_path) as (client, store, restore):
        backup = await client.backup(store)
        await buy(client, "first row")
        restored = await restore(backup)
        await buy(restored, "first row")
        await buy(restored, "second row")
        second = await restored.backup(store)
        view = await (await restore(second)).cluster.view()
    check_calls(repeated=2, distinct=4)
    assert view.origin == backup.origin
    assert [(each.cluster, each.time_ns) for each in view.restores] == [
        (each.cluster, each.time_ns) for each in (backup, second)
    ]


@pytest.mark.long
async def test_scheduled_times(tmp_path, autojump_clock):
    """A time that is made up for after a restore keeps its keys."""
    schedule = fa.Schedule("rent", fa.call(parcel), every=2, catch_up=60, overlap="buffer_all")
    async with restorable(tmp_path, schedules=[schedule]) as (client, store, restore):
        await trio.sleep(1)  # until the schedule exists
        backup = await client.backup(store)
        CALLS.clear()
        await trio.sleep(5)
        lost = len(CALLS)
        await restore(backup)
        await trio.sleep(5)
    assert lost >= 2
    assert len(set(CALLS)) == len({purpose for purpose, _ in CALLS}) <= len(CALLS) - lost


@pytest.mark.long
async def test_unrelated_clusters_share_no_keys(tmp_path, autojump_clock):
    """A developer deletes the data directory, keeps the database, and runs the same script."""
    for seed in (1, 2):
        (tmp_path / str(seed)).mkdir()
        async with restorable(tmp_path / str(seed), seed=seed) as (client, _, _):
            await send_all(client.get_actor(Purse, "ann"), Purse, "monday")
    assert len({key for _, key in CALLS}) == len(CALLS) == 10


def test_repeatable_needs_a_call_and_a_key():
    """An empty key would silently make the start an ordinary one."""
    for wrong in ((fa.call(purchase), ""), (purchase, "key"), (fa.call(purchase), 7)):
        with pytest.raises(fa.InvalidInput, match="repeatable takes"):
            repeatable(*wrong)


@pytest.mark.long
@pytest.mark.parametrize("kind", [Purse, Tab])
async def test_a_reused_id_names_another_message(tmp_path, autojump_clock, monkeypatch, kind):
    """Its steps get new keys, and keep those after a restore."""
    monkeypatch.setattr("flowactor.machine.interaction.id_spans.MESSAGE_ID_SECONDS", 2)
    monkeypatch.setattr("flowactor.machine.actors.lifecycle.ACTOR_HISTORY_ROWS", 2)
    monkeypatch.setattr("flowactor.machine.values.shared_values.ACTOR_HISTORY_ROWS", 2)

    async def use_id(client, day):
        handle = client.get_actor(Purse, "ann") if kind is Purse else client.get_handle("tab")
        for number in range(3):  # answers expire after later updates and a continue-as-new
            await client.get_handle("tab").signal(Tab.order, f"{day} {number}")
            await trio.sleep(3)
            with fa.context({"for": "other"}):
                await handle.update(kind.pay)
        with fa.context({"for": f"{day} update"}):
            await handle.update(kind.pay, id="daily")
        with fa.context({"for": f"{day} signal"}):
            await handle.signal(kind.tip, id="daily")
        await trio.sleep(0.5)

    async with restorable(tmp_path) as (client, store, restore):
        await client.start(Tab, id="tab")
        await use_id(client, "monday")
        backup = await client.backup(store)
        await use_id(client, "tuesday")
        await use_id(await restore(backup), "tuesday")
    CALLS[:] = [call for call in CALLS if call[0].endswith(("update handler", "signal handler"))]
    check_calls(repeated=2, distinct=4)


@fa.step(retry=fa.FAIL_ON_ERROR)
async def bill_without_answer() -> None:
    CALLS.append(("unanswered", fa.step_info().idempotency_key))
    raise TimeoutError


@fa.workflow
async def unanswered() -> None:
    await fa.sleep(1)
    await bill_without_answer()


@pytest.mark.long
@pytest.mark.parametrize("ring", [None, KeyRing(bytes(32)).add("k", bytes(32)).use("k")])
async def test_a_retry_that_keeps_its_keys(tmp_path, autojump_clock, ring):
    """The restore loses the failure and the retry. Both are repeated under the same key."""
    async with restorable(tmp_path, ring=ring) as (client, store, restore):
        run = await client.start(unanswered, id="order")
        backup = await client.backup(store)
        await run.wait()
        await (await run.fork(keys="keep")).wait()
        run = (await restore(backup)).get_handle("order")
        await run.wait()
        await (await run.fork(keys="keep")).wait()
    check_calls(repeated=3, distinct=1)
