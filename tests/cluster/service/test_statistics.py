"""The statistics of one state file agree with counting its runs one by one."""

from collections import Counter
from functools import partial
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.statistics import statistics_everywhere
from flowactor.cluster.service import statistics
from flowactor.cluster.service.statistics import check_period, compute_statistics
from flowactor.machine import TABLES
from flowactor.machine.failures import Failure
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite
from flowactor.protocol.requests import Request
from flowactor.protocol.statistics import GetStatistics, RunStatistics, joined
from tests.cluster.service.stored_runs import opened, row_of, write

ERRORS = ["builtins.ValueError", "a" * 23, "b" * 24, "é" * 100, "c" * 255, "d" * 256, "e" * 700]
"""Names on both sides of each length at which their encoding changes."""
PERIOD = GetStatistics(since_ns=100, bucket_ns=50, buckets=4)


def random_runs(random, count):
    for number in range(count):
        name = random.choice(["Order", "Refund", "Cart", "flowactor.Bulk"])
        version = 0 if name == "Cart" else 1
        run = RunState(f"w{number}", f"{number:03}", name, version, b"", random.randrange(350), 0)
        run.status = random.choice([*fa.RunStatus, fa.RunStatus.COMPLETED, fa.RunStatus.FAILED])
        run.closed_ns = 0 if run.status.is_open else run.started_ns + random.randrange(1, 60)
        if run.status is fa.RunStatus.FAILED:
            run.failure = Failure(random.choice(ERRORS), "a secret", retry_at_ns=number % 2)
        yield run


def statistics_of(folder, runs, upper_slots="served"):
    found = []
    with opened(folder, TABLES) as store:
        write(store, [row_of(run) for run in runs])
        write(store, [RowWrite("slots", (0,), (699, "served", 0, 0))])
        write(store, [RowWrite("slots", (700,), (1023, upper_slots, 0, 0))])
        store.read(partial(compute_statistics, PERIOD), found.append)
    if isinstance(found[0], BaseException):
        raise found[0]
    return found[0]


def series(times):
    counts = Counter(min(3, (time - 100) // 50) for time in times)
    return tuple(counts[bucket] for bucket in range(4))


def ends(runs, *statuses):
    return series(run.closed_ns for run in runs if run.status.value in statuses)


@pytest.mark.parametrize("upper_slots", ["served", "arriving"])
def test_counts_errors_and_durations_agree_with_the_runs(tmp_path, upper_slots):
    """Actors, built-in types and the runs of a slot that is still arriving do not count."""
    runs = list(random_runs(Random(1), 600))
    found = statistics_of(tmp_path, runs, upper_slots)
    runs = [run for run in runs if run.workflow_type in ("Order", "Refund")]
    runs = [run for run in runs if upper_slots == "served" or run.slot < 700]
    assert found.started == series(run.started_ns for run in runs)
    assert found.completed == ends(runs, "completed")
    assert found.failed == ends(runs, "failed", "timed_out")
    assert found.stopped == ends(runs, "cancelled", "terminated")
    errors = {}
    for run in runs:
        if run.closed_ns >= 100 and run.status.value in ("failed", "timed_out"):
            key = (run.workflow_type, run.failure.error_type if run.failure else "")
            errors.setdefault(key, []).append(run.closed_ns)
    assert {(e.workflow_type, e.error_type): (e.count, e.last_ns) for e in found.errors} == {
        key: (len(times), max(times)) for key, times in errors.items()
    }
    assert [e.count for e in found.errors] == sorted(map(len, errors.values()), reverse=True)
    assert [each.workflow_type for each in found.types] == ["Order", "Refund"]
    for each in found.types:
        own = [run for run in runs if run.workflow_type == each.workflow_type]
        done = [(run.closed_ns, run.started_ns) for run in own if run.status.value == "completed"]
        assert list(each.recent) == sorted((t for t in done if t[0] >= 100), reverse=True)
        assert each.open == sum(run.status.is_open for run in own)


def test_groups_with_many_runs_yield_the_newest_durations_of_all(tmp_path, monkeypatch):
    """A quiet group adds no runs that are older than those which a busy group has left out."""
    monkeypatch.setattr(statistics, "RECENT_RUNS_MAX", 5)
    runs = list(random_runs(Random(2), 400))
    for name in ("all", "busy", "quiet"):
        (tmp_path / name).mkdir()
    whole = statistics_of(tmp_path / "all", runs)
    busy = statistics_of(tmp_path / "busy", runs[60:])
    both = joined([busy, statistics_of(tmp_path / "quiet", runs[:60])], PERIOD.buckets)
    assert (both.types, both.errors, both.failed) == (whole.types, whole.errors, whole.failed)
    assert [len(each.recent) for each in both.types] == [5, 5]


@pytest.mark.parametrize("period", [(1, 1, 0), (1, 1, 201), (1, 0, 5), (0, 1, 5), (1, 2**62, 5)])
def test_an_invalid_period_is_refused(period):
    """A node never runs a query without an end, or with times that SQLite cannot hold."""
    with pytest.raises(fa.InvalidInput, match="must"):
        check_period(GetStatistics(*period))


async def test_a_silent_group_and_a_moving_slot_are_reported(autojump_clock):
    """The answer has the figures of the other groups, and says why it is incomplete."""
    slots = {1: ((0, 699),), 2: ((700, 1023),), 3: ((700, 700),)}

    async def ask(_, group):
        if group not in slots:
            await trio.sleep_forever()
        return RunStatistics(*[(1, 0, 0, 2)] * 4, slots=slots[group])

    async def of_groups(*groups):
        request = Request(0, 10_000, "", 0, 0, PERIOD)
        found = await statistics_everywhere(request, PERIOD, lambda: groups, ask)
        return found.started, found.missing, found.is_moving

    assert await of_groups(1, 2) == ((2, 0, 0, 4), (), False)
    assert await of_groups(1, 2, 3) == ((3, 0, 0, 6), (), True)
    assert await of_groups(1, 4) == ((1, 0, 0, 2), ((4, "it did not answer within 3 s"),), False)
