"""Snapshots for followers that need entries which the log no longer has."""

from functools import partial

import pytest
import trio

import flowactor as fa
from flowactor.cluster.group.compaction import Compaction
from flowactor.cluster.group.snapshot_sender import TransferRate
from flowactor.observability.events import (
    LogCompacted,
    SnapshotInstalled,
    SnapshotReceived,
    SnapshotSent,
)
from tests.cluster.group.compaction import EAGER
from tests.cluster.harness import OUTSIDE, cluster

SLOW = TransferRate(chunk_bytes=1000, window_bytes_max=2000, tick_bytes_max=4000)


@fa.step
async def bump(name: str) -> int:
    return OUTSIDE.bump(name)


@fa.workflow(version=1)
class Waiter:
    def __init__(self) -> None:
        self.open = False

    @fa.signal
    def go(self) -> None:
        self.open = True

    async def run(self, name: str) -> int:
        before = await bump(f"{name} before")
        await fa.wait_condition(lambda: self.open)
        return before + await bump(f"{name} after")


APP = fa.App([Waiter])


async def write(c, number, count, *, width=20, first=0):
    """Write ``count`` entries to ``width`` variables, with some time between them."""
    for n in range(first, first + count):
        variable = c.client(number).variable(f"v{n % width}", int)
        await variable.set(n)
        await trio.sleep(0.01)


async def installed(c, number):
    await c.until(lambda: c.seen(SnapshotInstalled, number), "the state is installed")


async def begin_transfer(c):
    """Let a follower miss so much that it needs a snapshot. Returns (leader, follower) when the
    transfer has begun.
    """
    leader = c.leader()
    away = next(n for n in c.running if n != leader)
    await c.stop(away)
    await write(c, leader, 100)
    await c.start(away)
    await c.until(lambda: c.seen(SnapshotReceived, away), "a transfer begins")
    return leader, away


async def make_leader(c, number):
    """Isolate other leaders until this node is elected."""
    while c.leader() != number:
        c.isolate(c.leader() or number)
        await trio.sleep(3)
        c.heal()
        await c.settle()


@pytest.mark.long
@pytest.mark.parametrize("missed", [300, pytest.param(3000, marks=pytest.mark.long)])
async def test_follower_returns_after_a_long_absence(tmp_path, autojump_clock, missed):
    """A follower misses 3,000 entries (300 by default), most of which are compacted. It returns
    while more are written, gets the same state as the others, and can lead and continue the open
    runs.
    """
    OUTSIDE.reset()
    rule = Compaction(entries_max=200, trailing_entries=20, cache_bytes_max=0)
    async with cluster(tmp_path, APP, compaction=rule) as c:
        away = next(n for n in c.running if n != c.leader())
        stays = c.leader()
        await c.client(away).start(Waiter.run, "early", id="early")
        await c.until(lambda: OUTSIDE.count("early before"))
        await c.stop(away)
        await c.client(stays).start(Waiter.run, "late", id="late")
        await write(c, stays, missed)
        assert c.seen(LogCompacted, stays)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(write, c, stays, 200, first=missed))
            await c.start(away)
            await installed(c, away)
        await c.settle()
        await c.converge()
        assert len(c.seen(SnapshotSent)) == 1
        await make_leader(c, away)
        for run in ("early", "late"):
            handle = c.client(away).get_handle(run)
            await handle.signal(Waiter.go)
            assert await handle.result() == 2
        await c.converge()
        assert OUTSIDE.count("early after") == OUTSIDE.count("late after") == 1


@pytest.mark.long
async def test_keys_with_a_snapshot_every_ten_entries(tmp_path, autojump_clock):
    """15 variables are set and 2 deleted. A follower that was down has the same 13."""
    async with cluster(tmp_path, APP, compaction=EAGER) as c:
        away = next(n for n in c.running if n != c.leader())
        stays = c.leader()
        await c.stop(away)
        for n in range(15):
            await c.client(stays).variable(f"key{n}", str).set(f"value{n}")
            await trio.sleep(0.1)
        for n in (5, 10):
            await c.client(stays).variable(f"key{n}", str).delete()
        await c.until(lambda: c.node(stays).group.progress().last_index > 18)
        await c.start(away)
        await installed(c, away)
        await c.settle()
        await c.converge()
        read = c.node(away).group.machine.variable
        held = [f"key{n}" for n in range(15) if read(f"key{n}").value is not None]
        assert len(held) == 13
        assert "key5" not in held
        assert "key10" not in held
        assert await c.client(away).variable("key14", str).get() == "value14"


@pytest.mark.long
@pytest.mark.parametrize("who", ["receiver", "sender"])
async def test_crash_during_a_transfer(tmp_path, autojump_clock, who):
    """The sender or the receiver is killed during a transfer. The follower gets the state all the
    same, and a restarted receiver continues where it was.
    """
    async with cluster(tmp_path, APP, compaction=EAGER, pace=SLOW) as c:
        leader, away = await begin_transfer(c)
        await trio.sleep(0.35)
        assert not c.seen(SnapshotInstalled, away)
        struck = away if who == "receiver" else leader
        c.kill(struck)
        await c.dead(struck)
        await c.start(struck)
        await c.settle()
        await installed(c, away)
        await c.settle()
        await c.converge()
        if who == "receiver":
            first, resumed, *_ = c.seen(SnapshotReceived, away)
            assert resumed.index == first.index
            assert resumed.offset > 0


@pytest.mark.long
async def test_leader_changes_during_a_transfer(tmp_path, autojump_clock):
    """The old leader stops its transfer, and the new leader sends its own state."""
    async with cluster(tmp_path, APP, compaction=EAGER, pace=SLOW) as c:
        leader, away = await begin_transfer(c)
        c.isolate(leader)
        await c.until(lambda: c.leader() not in (0, leader), "another leader")
        c.heal()
        await installed(c, away)
        await c.settle()
        await c.converge()


@pytest.mark.long
async def test_waiting_clients_get_results_from_a_snapshot(tmp_path, autojump_clock):
    """Clients of a follower wait for a result and for a write. Both complete, although the entries
    with the outcomes are skipped by a snapshot.
    """
    async with cluster(tmp_path, APP, compaction=EAGER) as c:
        leader = c.leader()
        away = next(n for n in c.running if n != leader)
        handle = await c.client(away).start(Waiter.run, "run", id="run")
        known = await c.client(away).variable("seen", int).set(1)
        results = []

        async def wait_for(async_fn, *args):
            results.append(await async_fn(*args))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait_for, c.client(away).get_handle("run").result)
            nursery.start_soon(wait_for, c.client(away).variable("asked", int).set, 7)
            c.isolate(away, silent=False)
            await c.client(leader).get_handle("run").signal(Waiter.go)
            await c.client(leader).variable("seen", int).set(2)
            await write(c, leader, 60)
            c.heal()
        assert 2 in results
        assert await handle.result() == 2
        assert known is not None
        assert c.seen(SnapshotInstalled, away)
        await c.converge()


@pytest.mark.long
async def test_change_in_a_snapshot_whose_session_has_expired(
    tmp_path, autojump_clock, monkeypatch
):
    """A follower's write is applied, but the follower only gets a snapshot in which the session is
    gone. Its client must not take that for a refusal, and write again.
    """
    monkeypatch.setattr("flowactor.machine.clients.sessions.EXPIRY_NS", 500_000_000)
    async with cluster(tmp_path, APP, compaction=EAGER) as c:
        leader = c.leader()
        away = next(n for n in c.running if n != leader)
        await c.client(away).variable("once", int).set(1)

        async def write_once():
            with pytest.raises(fa.SessionExpired) as caught:
                await c.client(away).variable("once", int).set(2)
            assert caught.value.outcome_unknown

        c.silence([leader], [away])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_once)
            await c.until(lambda: c.node(leader).group.machine.variable("once").version == 2)
            c.isolate(away, silent=False)
            await write(c, leader, 100)
            c.heal()
        assert c.seen(SnapshotInstalled, away)
        assert c.node(leader).group.machine.variable("once").version == 2
