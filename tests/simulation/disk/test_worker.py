"""Workers in virtual time: timing, order and end of their jobs."""

from itertools import pairwise

import pytest

from flowactor.simulation.disk.worker import SimulatedWorker
from tests.simulation.disk.building import HeapEventQueue, make_device


@pytest.fixture
def event_queue():
    return HeapEventQueue()


@pytest.fixture
def pace():
    return make_device().pace


@pytest.fixture
def worker(event_queue, pace):
    return SimulatedWorker("test", event_queue, pace)


def submit_noting(worker, event_queue, names):
    """Submit a job for each name. Returns the list of (name, event, nanoseconds), filled as they
    happen.
    """
    happened = []
    for name in names:

        def note(event, name=name):
            happened.append((name, event, event_queue.now_ns))

        worker.submit(lambda note=note: note("ran"), lambda _, note=note: note("done"))
    return happened


def test_jobs_run_in_order_and_take_time(worker, event_queue):
    """Jobs run one after another, each takes time, and results arrive in the same order."""
    happened = submit_noting(worker, event_queue, range(50))
    assert happened == []
    event_queue.run()
    ran = [(name, at) for name, event, at in happened if event == "ran"]
    done = [(name, at) for name, event, at in happened if event == "done"]
    assert [name for name, _ in ran] == [name for name, _ in done] == list(range(50))
    gaps = [later - earlier for (_, earlier), (_, later) in pairwise(ran)]
    assert min(gaps) >= 50_000
    assert max(gaps) < 2_000_000
    assert all(at < told for (_, at), (_, told) in zip(ran, done, strict=True))


def test_error_is_an_outcome(worker, event_queue):
    """An exception of a job is passed to ``done``, and the next job runs."""
    outcomes = []
    worker.submit(lambda: 1 // 0, outcomes.append)
    worker.submit(lambda: 2, outcomes.append)
    event_queue.run()
    assert (type(outcomes[0]), outcomes[1]) == (ZeroDivisionError, 2)


def test_stalled_disk_begins_and_ends_nothing(worker, event_queue, pace):
    """While a disk is stalled, for any number of reasons, no job runs and no result arrives.
    Afterwards all do, in order.
    """
    early = submit_noting(worker, event_queue, "abc")
    event_queue.run(0.0001)
    pace.stall()
    pace.stall()
    late = submit_noting(worker, event_queue, "de")
    before = list(early)
    event_queue.run(100.0)
    pace.unstall()
    event_queue.run(100.0)
    assert (early, late) == (before, [])
    pace.unstall()
    event_queue.run()
    done = [name for name, event, _ in early + late if event == "done"]
    assert done == ["a", "b", "c", "d", "e"]


def test_stall_may_fall_between_job_and_outcome(event_queue):
    """A disk that stalls after a job delays its result."""
    device = make_device()
    worker = SimulatedWorker("test", event_queue, device.pace)
    outcomes = []
    worker.submit(device.pace.stall, outcomes.append)
    event_queue.run()
    assert outcomes == []
    device.pace.unstall()
    event_queue.run()
    assert outcomes == [None]


def test_slow_disk_takes_longer(worker, event_queue, pace):
    """A slow disk adds up to the given time to each job, until it is reset."""
    pace.slow(1.0)
    happened = submit_noting(worker, event_queue, range(20))
    event_queue.run()
    assert 5e9 < happened[-1][2] < 20.1e9
    pace.slow(0)
    begun = event_queue.now_ns
    submit_noting(worker, event_queue, range(20))
    event_queue.run()
    assert event_queue.now_ns - begun < 20 * 2.1e6


def test_close_finishes_all_jobs(worker, event_queue, pace):
    """Closing runs all waiting jobs and callbacks at once and only once, even on a stalled disk.
    Later submissions fail.
    """
    outcomes = []

    def done(number):
        outcomes.append(number)
        if number < 5:
            worker.submit(lambda: number + 1, done)

    worker.submit(lambda: 1, done)
    pace.stall()
    worker.close()
    assert outcomes == [1, 2, 3, 4, 5]
    pace.unstall()
    event_queue.run()
    worker.close()
    assert outcomes == [1, 2, 3, 4, 5]
    with pytest.raises(AssertionError):
        worker.submit(list, outcomes.append)


def test_dead_worker_does_nothing_by_itself(worker, event_queue, pace):
    """A dead worker runs no jobs, reports no results and draws no random numbers. Closing it cleans
    up.
    """
    happened = submit_noting(worker, event_queue, "ab")
    worker.run_under_way()
    worker.die()
    drawn = make_device().pace
    drawn.job_ns()
    happened += submit_noting(worker, event_queue, "c")
    event_queue.run()
    assert [event for _, event, _ in happened] == ["ran"]
    assert pace.job_ns() == drawn.job_ns()
    worker.close()
    assert [name for name, event, _ in happened if event == "done"] == ["a", "b"]
