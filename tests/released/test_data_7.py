"""The directories and backups of data format 7 open whole in this version: ``README.md``."""

import enum
import json
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import NamedTuple

import httpx
import pytest
import trio

import flowactor as fa
from flowactor.extending import decode_value
from flowactor.limits import NANOSECONDS
from flowactor.testing.replay import replay_histories
from flowactor.transport.memory import MemoryTransport
from tests.cluster.harness import SeededEntropy
from tests.released import workflows_v7 as v7
from tests.released.comparing import comparable, exported
from tests.released.opening import DATA, KEYS, LaterClock, opened, unpack, until
from tests.released.restoring import restored
from tests.released.workflows_v4 import HOUR, Listener

pytestmark = pytest.mark.long

RESULTS = {
    "catching": [
        ["decimal_parsing", "price"],
        402,
        {"code": "declined"},
        "http://bank.test/charges",
        False,
    ],
    "lethal": ["end"],
    "orphan": "found",
    "surveying": ["what then", "where now"],
    "web": ["hello", "again", "end"],
}
INTERRUPTED = ("lent", "surveying")
"""The nodes change how these are described as soon as they start."""


@pytest.mark.parametrize(("cluster", "lost"), [("one", "state-*"), ("three", ""), ("restored", "")])
async def test_every_run_is_unchanged(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run and actor is described as it was, also by a node that has only its log left. So are
    the origin of the cluster, its restores and its outbox.
    """
    monkeypatch.setattr(v7.Outside, "ready", False)
    kept, histories = unpack(f"7/{cluster}.tar.xz", tmp_path), exported("7/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, v7.APP_WITHOUT_ORPHAN) as c:
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            run = c.client.get_handle(name)
            if name not in INTERRUPTED:
                assert comparable(await run.describe(), 7) == comparable(then, 7)
            if not then.status.is_open:
                assert await run.export() == histories[then.run_id]
        view = await c.client.status()
    assert (view.origin, view.restores) == (kept.view.origin, kept.view.restores)
    assert len(view.restores) == (cluster == "restored")
    assert [(each.name, each.waiting, each.refused) for each in view.outboxes] == [("shop", 3, 1)]
    assert (kept.runs["broken"].fork_id, kept.runs["broken"].fork_status) == ("fork", "failed")


@pytest.mark.parametrize("source", ["directories", "backup"])
@pytest.mark.parametrize("cluster", ["one", "three", "restored"])
async def test_open_runs_finish_with_the_same_keys(cluster, source, tmp_path, autojump_clock):
    """After an hour, all runs end as they would have, in their cluster or in a restored one. Open
    steps and later calls get the keys, random numbers, tokens and ids that the release gave them.
    """
    kept = unpack(f"7/{cluster}.tar.xz", tmp_path)
    if source == "backup":
        kept = restored(kept)
    outcomes = json.loads((DATA / "7/outcomes.json").read_text())
    later_ns = kept.now_ns + HOUR * NANOSECONDS
    with trio.fail_after(300):
        async with opened(kept, v7.APP, later_ns) as c, worker(c, kept.addresses[0], later_ns):
            assert await v7.conclude(c.client) == outcomes["three" if cluster == "three" else "one"]
            await check_repeated_requests(c.client)
            await check_results(c.client)
            await check_values(c.client, fa.Blobs(tmp_path / "blobs"), v7.WALLET, v7.Safe)
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


def worker(c, address, now_ns):
    world = {"clock": LaterClock(now_ns), "entropy": SeededEntropy(7)}
    return fa.Worker(v7.APP, address, transport=MemoryTransport(c.network), **world)


async def check_repeated_requests(client):
    """The same JSON is recognized, and other JSON with the same idempotency key is refused."""
    site, headers = (
        httpx.ASGITransport(fa.web.api(client, v7.APP, allow=lambda _: True)),
        {"Idempotency-Key": "once"},
    )
    async with httpx.AsyncClient(transport=site, base_url="http://x.test", headers=headers) as http:
        for path, body in v7.REQUESTS.items():
            assert (await http.post(path, json=body)).status_code == 200
            if body:
                assert (await http.post(path, json=dict.fromkeys(body, "new"))).status_code == 422


async def check_results(client):
    run = client.get_handle
    assert await run("lethal").resume()
    for name in ("lethal", "web"):
        await run(name).signal(Listener.say, "end")
    assert {name: await run(name).result() for name in RESULTS} == RESULTS
    assert len(set((await run("lent").result()).split())) == 1
    with pytest.raises(fa.WorkflowFailed, match="'taken' belongs to another run"):
        await run("adopting").result()
    assert (await client.variable("labeled", v7.Labeled).get()).label == "sold"
    await client.variable("gone", int).set(3)
    assert (await client.variable("gone", int).read()).version == 3


async def check_values(client, blobs, wallet, safe):
    """Every place where a value can be stored gives this wallet."""
    cls = type(wallet)
    await client.schedules.trigger("yearly")
    await trio.sleep(5)
    names = [view.workflow_id async for view in client.select(type="saving")]
    found = [await client.get_handle(name, result_type=cls).result() for name in names]
    found += [
        await client.variable("wallet", cls).get(),
        await blobs.get(await client.variable("blob", fa.Blob[cls]).get(), cls),
        decode_value(await client.variable("encoded", bytes).get(), cls),
    ]
    assert found == [wallet] * 6
    assert await client.get_actor(safe, "main").query(safe.content) == (1, {"ann": wallet})


def test_histories_replay(tmp_path):
    """The code that made them agrees with all exported histories, encrypted or not."""
    keys = unpack("7/three.tar.xz", tmp_path).folder / KEYS
    keys.chmod(0o600)
    replay_histories(v7.APP, list(exported("7/").values()), keys=keys).check()


# -- classes that have changed --------------------------------------------------------------------


class Tier(enum.Enum):
    TRIAL = enum.auto()
    BASIC = enum.auto()
    GOLD = enum.auto()


class Place(NamedTuple):
    street: str
    city: str


@fa.changed(renamed={"cents": "balance"})
@dataclass
class Wallet:
    tier: Tier
    place: Place
    rate: Decimal | str
    balance: int = 0


UndeclaredWallet = make_dataclass(
    "Wallet", [("tier", Tier), ("place", Place), ("rate", Decimal), ("balance", int, 0)]
)


@fa.step
async def audit(wallet: Wallet) -> Wallet:
    return wallet


@fa.workflow
async def saving(wallet: Wallet, seconds: int) -> Wallet:
    audited = await audit(wallet)
    await fa.sleep(seconds)
    return audited


@fa.actor
@fa.changed(renamed={"deposits": "count"})
@dataclass
class Safe:
    count: int = 0
    wallets: fa.Map[str, Wallet] = field(default_factory=fa.Map)

    @fa.update
    def deposit(self, name: str, wallet: Wallet) -> None:
        self.wallets[name] = wallet

    @fa.query
    def content(self) -> tuple[int, dict[str, Wallet]]:
        return self.count, dict(self.wallets)


async def test_changed_classes_read_the_stored_values(tmp_path, autojump_clock):
    """Fields follow their renames, and members and items keep their names. A change that is not
    declared is refused.
    """
    kept = unpack("7/one.tar.xz", tmp_path)
    wallet = Wallet(Tier.GOLD, Place("Storgata", "Oslo"), Decimal("1.50"), 250)
    with trio.fail_after(300):
        async with opened(kept, fa.App([saving, Safe]), kept.now_ns + HOUR * NANOSECONDS) as c:
            await check_values(c.client, fa.Blobs(tmp_path / "blobs"), wallet, Safe)
            with pytest.raises(fa.InvalidInput, match="cents"):
                await c.client.variable("wallet", UndeclaredWallet).get()
