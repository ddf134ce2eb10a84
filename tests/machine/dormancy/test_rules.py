"""Which runs may become dormant, who gets them when they wake, and how fast they wake."""

import pytest

from flowactor.limits import (
    ACTIVE_RUN_NS,
    WAKE_NS_MAX,
    WAKE_NS_MIN,
    WAKE_NS_PER_BUSY_RUN,
    WAKES_AT_ONCE_MAX,
)
from flowactor.machine import ALL_SLOTS, Machine, MigrationPhase, Parking
from flowactor.machine.commands import ArmTimer, CreatePromise, RetryRule, ScheduleStep
from flowactor.machine.dormancy import pace
from flowactor.machine.entries import Batch, ClientOperation
from flowactor.machine.level import LEVEL, RaiseLevel
from flowactor.machine.migration.operations import FreezeSlots
from flowactor.machine.operations import (
    Advance,
    AnnounceNode,
    DrainNode,
    InboxRef,
    OpenSession,
    ReassignRuns,
    UnloadRuns,
)
from flowactor.machine.replies import Done, Ending
from flowactor.machine.requests import SignalRun, StartRun
from flowactor.machine.requests.promise import SettlePromise
from tests.machine.rows import Rows

SECOND = 10**9
TIMER = ArmTimer(((), "sleep", 0), 100 * SECOND)


def unloading(machine):
    return UnloadRuns(tuple((x.run_id, x.epoch, x.history_length) for x in machine.runs.values()))


@pytest.fixture
def sleeper(group):
    """A group in which node 2 owns the run ``w``, which sleeps until 100 s."""
    group.apply(RaiseLevel(LEVEL, "test"))
    group.start(origin=2)
    group.advance(TIMER)
    return group


def test_a_late_proposal_unloads_nothing(sleeper):
    """The owner knew only about the code as it was before the latest activation."""
    late = unloading(sleeper.machine)
    sleeper.advance()
    sleeper.apply(late)
    assert "w" in sleeper.machine.runs


def test_an_activation_from_before_the_unloading_is_refused(sleeper):
    """It neither wakes the run, nor counts after the run has woken."""
    sleeper.apply(unloading(sleeper.machine))
    sleeper.advance(epoch=1, position=1)
    assert "w" in sleeper.machine.dormant
    sleeper.apply(at=100)
    sleeper.advance(epoch=1)
    assert sleeper.run().position == 1


@pytest.mark.parametrize(
    ("meanwhile", "owner", "new_rows"),
    [
        ([AnnounceNode(2, "restarted", (("T", 1),))], 2, ["Arrived"]),
        ([ReassignRuns(2, 1)], 1, ["OwnerAssigned", "Arrived"]),
        ([DrainNode(node, "first") for node in (1, 2, 3)], 1, ["OwnerAssigned", "Arrived"]),
        ([AnnounceNode(node, "next", ()) for node in (1, 2, 3)], 0, ["Parked", "Arrived"]),
    ],
)
def test_the_owner_after_waking(sleeper, meanwhile, owner, new_rows):
    """The history shows only a real change of the owner, and only missing code parks the run."""
    before = sleeper.history()
    sleeper.apply(unloading(sleeper.machine))
    sleeper.apply(*meanwhile)
    assert sleeper.history() == before
    sleeper.apply(at=100)
    assert sleeper.run().owner == owner
    assert sleeper.run().parking is (Parking.NOT if owner else Parking.NO_NODE)
    assert [type(row).__name__ for row in sleeper.history()[len(before) :]] == new_rows


class CountedRows(Rows):
    """Counts the rows of runs that are read. Totals and wake-up times are read by hash slot."""

    read = 0

    def get(self, table, key):
        self.read += 1
        return super().get(table, key)

    def scan(self, table, prefix=()):
        rows = super().scan(table, prefix)
        self.read += len(rows) if table in ("timers", "open_runs", "dormant_runs") else 0
        return rows

    def page(self, table, prefix, start, limit):
        return [row for row in super().scan(table, prefix) if row[len(prefix)] >= start][:limit]


def apply(machine, stamp_ns, *operations):
    return machine.apply(1, 1, Batch(stamp_ns, operations, (None,) * len(operations)))


def with_sleepers(rows, count, timeout_ns=0):
    machine = Machine((1,), rows)
    apply(machine, 0, RaiseLevel(LEVEL, "test"), OpenSession("s"), AnnounceNode(1, "", (("T", 1),)))
    for number in range(1, count + 1):
        name = str(number)
        start = ClientOperation(
            "s", number, number, StartRun(name, name, "T", 1, b"", 1, timeout_ns)
        )
        apply(machine, 0, start, Advance(name, 1, 0, 0, (InboxRef(1),), (TIMER,)))
    apply(machine, 0, unloading(machine))
    return machine


@pytest.mark.parametrize(("timeout_seconds", "cleans_up"), [(110, False), (210, True)])
def test_a_run_that_wakes_late_after_a_restore(timeout_seconds, cleans_up):
    """It cleans up only if its timeout came after the restore, also across a restart."""
    rows = Rows()
    machine = with_sleepers(rows, WAKES_AT_ONCE_MAX + 1, timeout_ns=timeout_seconds * SECOND)
    machine.restored(1, 2)
    rows.write(machine.take_writes())
    machine = Machine((2,), rows)
    apply(machine, 200 * SECOND, AnnounceNode(2, "", (("T", 1),)))
    (late,) = machine.dormant
    rows.write(machine.take_writes())
    restarted = Machine((2,), rows)
    assert restarted.digest() == machine.digest()
    apply(restarted, 201 * SECOND)
    apply(restarted, 220 * SECOND)
    open_runs = [run for run in restarted.runs.values() if run.status.is_open]
    assert late not in restarted.dormant
    assert (late in {run.run_id for run in open_runs if run.cancel_requested}) is cleans_up
    assert bool(open_runs) is cleans_up


@pytest.mark.parametrize("is_restored", [True, False])
def test_a_move_waits_for_the_runs_that_were_due_before_a_restore(is_restored):
    """Their new group would not know that they had expired before the restore, and undo them."""
    rows = Rows()
    machine = with_sleepers(rows, 3 * WAKES_AT_ONCE_MAX, timeout_ns=110 * SECOND)
    if is_restored:
        machine.restored(1, 2)
        rows.write(machine.take_writes())
        machine = Machine((2,), rows)
        apply(machine, 200 * SECOND, AnnounceNode(2, "", (("T", 1),)))
    freeze = FreezeSlots(1, tuple(ALL_SLOTS), 1, 2, patience_ns=SECOND)
    apply(machine, 200 * SECOND, freeze)
    assert bool(machine.moves) is not is_restored
    for second in (201, 202):
        apply(machine, second * SECOND, freeze)
    assert machine.moves[1].phase is MigrationPhase.LEAVING


def test_a_restart_and_a_failover_do_not_touch_dormant_runs():
    """They read and write equally many rows for any number of runs."""
    costs = set()
    for count in (3, 150):
        rows = CountedRows()
        rows.write(with_sleepers(rows, count).take_writes())
        rows.read = 0
        machine = Machine((1,), rows)
        apply(machine, 1, ReassignRuns(1, 1), AnnounceNode(1, "restarted", (("T", 1),)))
        costs.add((rows.read, len(machine.take_writes())))
        assert machine.open_by_type == {"T": count}
    assert len(costs) == 1


@pytest.mark.long
def test_waking_slows_down_while_runs_stay_busy():
    """No owner handles the timers here. The pace falls, but all timers fire in the end."""
    count = 1500
    machine = with_sleepers(Rows(), count)
    while machine.dormant.totals:
        before = len(machine.runs)
        apply(machine, machine.next_due_ns)
        assert 0 < len(machine.runs) - before <= WAKES_AT_ONCE_MAX
    took_ns = machine.clock_ns - TIMER.due_ns
    assert 0.45 * count**2 * WAKE_NS_PER_BUSY_RUN < took_ns < count * WAKE_NS_MAX
    assert all(len(run.inbox) == 1 for run in machine.runs.values())


def test_steps_that_only_wait_are_no_load(monkeypatch):
    """They slow down waking only at first, or if there are too many for the memory."""
    count = 150
    machine = with_sleepers(Rows(), count)
    step = ScheduleStep(((), "s", 0), "s", b"", RetryRule(SECOND, 2000, 0, 3))
    while machine.dormant.totals:
        apply(machine, machine.next_due_ns)
    apply(machine, 0, *(Advance(x, 2, 1, 0, (InboxRef(2),), (step,)) for x in machine.runs))
    assert machine.dormancy.pace.cost_ns == count * WAKE_NS_PER_BUSY_RUN
    apply(machine, machine.clock_ns + ACTIVE_RUN_NS)
    assert machine.dormancy.pace.cost_ns == WAKE_NS_MIN
    monkeypatch.setattr(pace, "BUSY_RUNS_PER_VOTER", 10)
    assert machine.dormancy.pace.cost_ns == (count - 10) * WAKE_NS_PER_BUSY_RUN


@pytest.mark.parametrize(("back_seconds", "left_seconds"), [(100, 10), (107, 3), (111, None)])
def test_only_an_outage_uses_up_a_timeout(back_seconds, left_seconds):
    """A run that wakes late has as much time left as the first one had, also after a restart."""
    rows = Rows()
    machine = with_sleepers(rows, WAKES_AT_ONCE_MAX + 1, timeout_ns=110 * SECOND)
    apply(machine, back_seconds * SECOND)
    (late,) = machine.dormant
    rows.write(machine.take_writes())
    machine = Machine((1,), rows)
    apply(machine, 120 * SECOND)
    if left_seconds is None:
        assert machine.runs[late].cancel_requested
    else:
        assert machine.next_due_ns == (120 + left_seconds) * SECOND
    apply(machine, 130 * SECOND)
    *_, cancellation = machine.runs[late].inbox.values()
    assert cancellation.reason.endswith("timeout of 110 s")
    rows.write(machine.take_writes())
    assert not rows.scan(pace.WAKE_OUTAGES.name)


@pytest.mark.parametrize("times_out", [False, True])
def test_a_signal_does_not_overtake_the_overdue_timers_of_its_run(times_out):
    """That also holds for a run that is still waiting for its turn to wake."""
    machine = with_sleepers(Rows(), WAKES_AT_ONCE_MAX + 1, timeout_ns=times_out * TIMER.due_ns)
    apply(machine, TIMER.due_ns)
    (late,) = machine.dormant
    apply(machine, 0, ClientOperation("s", 99, 99, SignalRun(late, "", "go", b"")))
    *overdue, last = [type(event).__name__ for event in machine.runs[late].inbox.values()]
    assert sorted(overdue) == ["CancelRequested"] * times_out + ["TimerFired"]
    assert last == "SignalReceived"


def test_a_start_does_not_attach_to_a_run_whose_timeout_is_overdue():
    """A loaded run would have timed out by now, so a signal with a start waits for its end."""
    machine = with_sleepers(Rows(), WAKES_AT_ONCE_MAX + 1, timeout_ns=TIMER.due_ns)
    apply(machine, TIMER.due_ns)
    (late,) = machine.dormant
    signal = SignalRun(late, "", "go", b"", start=StartRun(late, "next", "T", 1, b"", 1, 0))
    applied = apply(machine, 0, ClientOperation("s", 99, 99, signal))
    assert applied.replies[0][2] == Ending(late)


def test_a_promise_that_is_open_again_can_be_answered(sleeper):
    """The answer to the earlier promise with the same key must not count for the dormant run."""
    for _ in range(2):
        sleeper.advance(CreatePromise("key", "int"))
        sleeper.apply(unloading(sleeper.machine))
        assert "w" in sleeper.machine.dormant
        assert sleeper.ask(SettlePromise("w", "", "key", b"")) == Done()
