"""The flight recorder: what it tells the next process about the death of this one."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import trio
import trio.lowlevel
import trio.testing

from flowactor.cluster.attempts.crash_isolation import (
    GATHERING_SECONDS,
    REPLAYS_SECONDS,
    IsolationTrial,
    Trials,
)
from flowactor.cluster.attempts.crash_tracking import TrackedCalls
from flowactor.cluster.attempts.flight_recorder import Note, Work, blame, open_recorder
from flowactor.errors import StorageError
from flowactor.limits import TRIAL_SECONDS
from flowactor.machine.operations import Suspect
from flowactor.storage import DirectoryDisk
from flowactor.workflow import StepCall

GROUP = 1
WAITING, BLOCKING, RUNNING = Work.WAITING, Work.BLOCKING, Work.RUNNING
NONE, IN_PROGRESS, PASSED = IsolationTrial.NONE, IsolationTrial.IN_PROGRESS, IsolationTrial.PASSED


@pytest.fixture
def disk(tmp_path):
    disk = DirectoryDisk(tmp_path)
    yield disk
    disk.close()


@pytest.fixture
def restarted(disk):
    """Each call stands for the next process of the node: it finds what the last one left, which had
    no time to close its recorder.
    """
    with ExitStack() as end_of_test:
        yield lambda: end_of_test.enter_context(open_recorder(disk))


def call_of(function, *, is_plain=False) -> StepCall:
    return StepCall("pay", function, b"\x80", None, "pay", is_plain=is_plain)


@pytest.mark.parametrize(
    ("notes", "weights"),
    [
        ([], []),
        # Code that ran on an event loop is the culprit.
        ([(RUNNING, NONE), (WAITING, NONE), (BLOCKING, NONE)], [4, 0, 1]),
        # But a thread on trial may have interrupted it.
        ([(RUNNING, NONE), (BLOCKING, IN_PROGRESS)], [2, 0]),
        ([(RUNNING, IN_PROGRESS), (BLOCKING, PASSED)], [4, 0]),
        # Otherwise code in one of the threads, and hardly a body that waited.
        ([(WAITING, NONE), (BLOCKING, NONE), (BLOCKING, NONE)], [0, 4, 4]),
        ([(WAITING, NONE), (WAITING, IN_PROGRESS)], [1, 1]),
        # The run on trial, unless another run is as likely.
        ([(BLOCKING, IN_PROGRESS), (BLOCKING, PASSED), (WAITING, NONE)], [4, 0, 0]),
        ([(BLOCKING, IN_PROGRESS), (BLOCKING, PASSED), (BLOCKING, NONE)], [2, 0, 4]),
        ([(BLOCKING, PASSED), (BLOCKING, PASSED)], [2, 2]),
    ],
)
def test_who_is_blamed(notes, weights):
    """As few runs as the notes allow."""
    assert blame([Note(GROUP, "r", "s", work, trial) for work, trial in notes]) == weights


def test_a_crash_in_workflow_code(restarted):
    """Its run is reported until the group knows it, over any number of processes."""
    first = restarted()
    TrackedCalls(GROUP, first).caller("other")(int)

    def crash():
        calls = TrackedCalls(GROUP, restarted())
        assert calls.suspects == (Suspect("killer", "", 4),)
        assert calls.must_wait("killer")
        assert not calls.must_wait("other")

    TrackedCalls(GROUP, first).caller("killer")(crash)


def test_suspects_are_reported_once(restarted):
    """They are kept for their own group until it has counted them."""
    calls = TrackedCalls(GROUP, restarted())
    calls.begin_step(call_of(int, is_plain=True), "killer", None)
    assert TrackedCalls(GROUP, restarted()).suspects == (Suspect("killer", "pay", 4),)
    calls = TrackedCalls(GROUP, restarted())
    assert calls.suspects == (Suspect("killer", "pay", 4),)
    assert TrackedCalls(2, restarted()).suspects == ()
    calls.reported()
    assert calls.suspects == TrackedCalls(GROUP, restarted()).suspects == ()


async def test_an_async_body_is_blamed_while_its_code_runs(restarted, nursery):
    """While it waits, it is hardly suspected."""
    found = []

    async def pay():
        found.append(restarted().suspects(GROUP))
        await trio.sleep_forever()

    call, _ = TrackedCalls(GROUP, restarted()).begin_step(call_of(pay), "r", None)
    nursery.start_soon(call.invoke)
    await trio.testing.wait_all_tasks_blocked()
    found.append(restarted().suspects(GROUP))
    assert found == [(Suspect("r", "pay", 4),), (Suspect("r", "pay", 1),)]


async def test_errors_and_results_of_noted_bodies():
    """A body notices nothing of the notes."""

    async def fails():
        try:
            await trio.lowlevel.checkpoint()
            {}["inner"]
        except KeyError as error:
            raise ValueError("outer") from error

    async def answers():
        await trio.lowlevel.checkpoint()
        return 7

    calls = TrackedCalls(GROUP)
    with pytest.raises(ValueError, match="outer") as raised:
        await calls.begin_step(call_of(fails), "r", None)[0].invoke()
    assert isinstance(raised.value.__cause__, KeyError)
    assert await calls.begin_step(call_of(answers), "r", None)[0].invoke() == b"\x07"


def test_an_orderly_end_is_no_crash(restarted):
    """Not even for bodies that still run then, or that begin later."""
    recorder = restarted()
    TrackedCalls(GROUP, recorder).begin_step(call_of(int, is_plain=True), "r", None)
    recorder.close()
    TrackedCalls(GROUP, recorder).begin_step(call_of(int, is_plain=True), "r", None)
    assert restarted().suspects(GROUP) == ()


def test_more_bodies_than_entries(restarted):
    """The rest works without notes."""
    recorder = restarted()
    calls = TrackedCalls(GROUP, recorder)
    begun = [calls.begin_step(call_of(int, is_plain=True), f"r{n}", None)[1] for n in range(3000)]
    for ended in begun:
        ended()
    assert restarted().suspects(GROUP) == ()


def test_damaged_notes_are_ignored(disk):
    """They may have been written halfway."""
    memory = disk.map("at-work", 4096)
    memory[:] = bytes(range(256)) * 16
    with open_recorder(disk) as recorder:
        assert recorder.suspects(GROUP) == ()


def test_a_disk_that_cannot_be_mapped():
    """User code runs without notes."""

    def refuse(name, size_bytes):
        raise StorageError(f"cannot map {name}")

    with open_recorder(SimpleNamespace(map=refuse)) as recorder:
        assert TrackedCalls(GROUP, recorder).caller("r")(int) == 0
        assert recorder.suspects(GROUP) == ()


# -- trials ---------------------------------------------------------------------------------------


def run(name: str, suspicion: int):
    return SimpleNamespace(run_id=name, suspicion=suspicion, started_ns=-ord(name))


async def test_suspected_runs_take_turns(nursery, autojump_clock):
    """The steps of one run belong together. A long turn is passed on, and is marked as such."""
    passed, order = [], []
    trials = Trials(passed.extend, bool)

    async def body(name: str, seconds: float, entry: int) -> None:
        async with trials.of(run(name, 8), 0) as trial:
            trial.entries.add(entry)
            order.append((name, entry))
            await trio.sleep(seconds)
            trial.entries.discard(entry)

    for name, seconds, entry in (("a", 1, 1), ("a", 2, 2), ("b", 10_000, 3)):
        nursery.start_soon(body, name, seconds, entry)
        await trio.testing.wait_all_tasks_blocked()
    await trio.sleep(GATHERING_SECONDS + 0.1)
    assert sorted(order) == [("a", 1), ("a", 2)]
    await trio.sleep(2.5)
    assert order[2:] == [("b", 3)]
    nursery.start_soon(body, "c", 1, 4)
    await trio.sleep(TRIAL_SECONDS - 1)
    assert not passed
    await trio.sleep(2)
    assert order[3:] == [("c", 4)]
    assert passed == [3]


async def test_a_deadline_ends_the_wait_for_a_turn(autojump_clock):
    """A step's ``schedule_to_close`` also applies while another suspect is executing."""
    trials = Trials(lambda _: None, bool)
    async with trials.of(run("a", 8), 0), trials.of(run("b", 8), 0, 5) as trial:
        assert (trial, trio.current_time()) == (None, GATHERING_SECONDS + 5)


async def test_who_needs_a_trial(autojump_clock):
    """Runs that were suspected repeatedly. While they take turns, all other suspects do, too."""
    trials = Trials(lambda _: None, bool)
    assert [trials.concerns(run("r", n)) for n in (0, 4, 8)] == [False, False, True]
    async with trials.of(run("r", 8), 0):
        assert [trials.concerns(run("r", n)) for n in (0, 4, 8)] == [False, True, True]
    assert not trials.concerns(run("r", 4))


@pytest.mark.parametrize(("busy_seconds", "seconds"), [(0, 0.06), (3, 3.06), (99, REPLAYS_SECONDS)])
async def test_suspects_wait_for_replays_once(autojump_clock, busy_seconds, seconds):
    """Until the replays are over, but not for ever. A waiter that is cancelled harms no other."""
    trials = Trials(lambda _: None, lambda: trio.current_time() < busy_seconds)
    with trio.move_on_after(0.001):
        await trials.wait_for_replays(run("r", 4))
    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(trials.wait_for_replays, run("r", 4))
    await trials.wait_for_replays(run("r", 4))
    assert trio.current_time() == pytest.approx(seconds, abs=0.02)


@pytest.mark.parametrize("suspicions", [(4, 4), (4, 8), (8, 4)])
async def test_all_that_waited_take_turns_if_one_must(autojump_clock, suspicions):
    """Whoever asks first. A suspect that comes later is judged by itself."""
    trials, answers = Trials(lambda _: None, bool), []

    async def ask(suspicion: int) -> None:
        answers.append(await trials.wait_for_replays(run("r", suspicion)))

    async with trio.open_nursery() as nursery:
        for suspicion in suspicions:
            nursery.start_soon(ask, suspicion)
            await trio.sleep(0.001)
    await ask(4)
    assert answers == [8 in suspicions, 8 in suspicions, False]
