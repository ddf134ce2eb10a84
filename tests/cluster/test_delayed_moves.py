"""Only a run's owner knows which attempts have begun late, and which threads a saga depends on."""

import threading

import pytest
import trio

import flowactor as fa
from flowactor.cluster.system_clock import SystemClock
from flowactor.extending import as_job
from flowactor.identity import slot_of
from flowactor.limits import NANOSECONDS
from flowactor.machine.migration import busy_slots
from flowactor.machine.migration.moves import MigrationPhase
from flowactor.machine.owners.waits import DEFAULT_WAITS, HandoverWait, Occasion
from flowactor.placement.operations import AbortMove
from tests.cluster.handovers import (
    EXECUTIONS,
    add_group,
    branches,
    draining_cluster,
    move_away,
    task,
    topology,
)
from tests.cluster.harness import TrioClock

__all__ = ["draining_cluster"]

pytestmark = pytest.mark.long

LEDGER = []
MAY_BOOK = threading.Event()


@pytest.fixture
def short_waits(monkeypatch):
    """Ordinary steps get one second, and the long wait takes six."""
    monkeypatch.setitem(DEFAULT_WAITS, Occasion.PLANNED, HandoverWait(1, 6))
    monkeypatch.setattr(busy_slots, "LONG_WAIT_NS", 6 * NANOSECONDS)


def group_of(c, name):
    return topology(c).slots[slot_of(name)]


async def start_and_move(c, plan):
    """Return the run and its first group."""
    await add_group(c)
    run = await c.client(1).start(branches, plan, id="job")
    await c.until(lambda: EXECUTIONS)
    source = group_of(c, "job")
    await move_away(c, ["job"])
    return run, source


@pytest.mark.parametrize("kind", ["once", "single"])
async def test_a_payout_that_begins_late_gets_its_whole_time(
    draining_cluster, autojump_clock, short_waits, kind
):
    """It has waited for a free step slot during most of the move's long wait."""
    async with draining_cluster(slots=1) as c:
        run, source = await start_and_move(c, [[(kind, 5.5)], [(kind, 5.5)]])
        assert await run.result() == [1, 1]
        await c.until(lambda: group_of(c, "job") != source)


OVERLAPPING = [[("once", 5)] * 6, [("sleep", 2.5), *[("once", 5)] * 6]]


async def test_overlapping_payouts_do_not_delay_a_move_forever(
    draining_cluster, autojump_clock, short_waits
):
    """Their run begins no further payout until it has moved."""
    async with draining_cluster() as c:
        run, source = await start_and_move(c, OVERLAPPING)
        await c.until(lambda: group_of(c, "job") != source)
        assert len(EXECUTIONS) <= 5
        assert await run.result() == [1] * 12


async def test_a_delay_holds_up_no_other_run_and_ends_with_its_move(
    draining_cluster, autojump_clock, short_waits
):
    """A run in the same hash slot is served meanwhile."""
    names = map("other-{}".format, range(100_000))
    neighbor = next(name for name in names if slot_of(name) == slot_of("job"))
    async with draining_cluster() as c:
        run, source = await start_and_move(c, OVERLAPPING)
        machine = c.node(1).groups[source].machine
        [state] = [each for each in machine.runs.values() if each.workflow_id == "job"]
        [number] = [move.id for move in topology(c).moves.values() if move.source == source]
        await c.until(lambda: machine.delays_move(state))
        await c.until(lambda: machine.moves[number].phase is MigrationPhase.WAITING)
        assert await c.client(2).execute(branches, [[("once", 0)]], id=neighbor) == [1]
        assert machine.delays_move(state)
        await c.client(1).manage(AbortMove(number))
        await c.until(lambda: not topology(c).moves)
        assert not machine.is_handover_planned(state)
        assert (await run.result(), group_of(c, "job")) == ([1] * 12, source)


@fa.step
def book() -> None:
    if fa.step_info().attempt > 1:
        raise fa.NonRetryableError("another booking is in progress")
    LEDGER.append("begin")
    MAY_BOOK.wait(60)
    LEDGER.append("book")


@fa.step
def unbook() -> None:
    LEDGER.append("unbook")


@fa.workflow
async def travel() -> None:
    async with fa.saga() as saga:
        await saga.step(book, undo=unbook)
        raise fa.NonRetryableError("the payment was declined")


@pytest.mark.parametrize("event", ["move", "remove", "stop"])
async def test_a_saga_stays_with_its_thread(draining_cluster, monkeypatch, event):
    """Another owner would compensate before the booking arrives. The stopping node waits for a
    task, so its threads keep running.
    """
    monkeypatch.setitem(DEFAULT_WAITS, Occasion.PLANNED, HandoverWait(0.1, 600))
    for name in ("now_ns", "monotonic_ns"):  # real threads cannot read Trio's clock
        monkeypatch.setattr(TrioClock, name, getattr(SystemClock(), name))
    LEDGER.clear()
    MAY_BOOK.clear()
    async with draining_cluster(app=fa.App([travel, as_job(task, is_task=True)])) as c:
        if event == "move":
            await add_group(c)
        run = await c.client(1).start(travel, id="trip")
        await c.until(lambda: LEDGER)
        source, tasks = group_of(c, "trip"), []
        if event == "move":
            await move_away(c, ["trip"])
        elif event == "remove":
            await c.client(2).cluster.remove(c.owner(run))
        else:
            while 1 not in map(c.owner, tasks):  # the first tasks go to nodes with less work
                tasks.append(await c.client(1).start(task, 3600))
                await c.until(lambda: len(EXECUTIONS) == len(tasks))
            assert c.owner(run) == 1
            c.members[1].leaves.set()
        await trio.sleep(2)  # ample time to cut the step off
        MAY_BOOK.set()
        await c.until(lambda: len(LEDGER) == 3)
        for each in tasks:
            await each.terminate()
        if event == "move":
            await c.until(lambda: group_of(c, "trip") != source)
    assert LEDGER == ["begin", "book", "unbook"]
