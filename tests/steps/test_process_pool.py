"""The pool sends short attempts ahead to real processes, takes them back, and shares them out."""

import logging
import random
import threading
import time
from collections import Counter

import pytest
import trio

import flowactor as fa
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.failures import Failure
from flowactor.steps.processes import Recycling
from flowactor.steps.processes import pool as process_pool
from flowactor.steps.processes.order import ProcessOrder
from flowactor.steps.reports import AttemptReports
from flowactor.storage.log_store import LogStore
from tests.steps.scripted import act, act_briskly, act_once, act_twice
from tests.waiting import until, until_async

pytestmark = pytest.mark.processes


class HangingHandler(logging.Handler):
    """Blocks until ``works`` is set, like a handler whose mail server does not answer."""

    def __init__(self):
        super().__init__()
        self.works, self.messages = threading.Event(), []

    def emit(self, record):
        self.messages.append(record.getMessage())
        self.works.wait(120)


@pytest.fixture
def handler():
    hanging, logger = HangingHandler(), logging.getLogger(act.function.__module__)
    logger.addHandler(hanging)
    yield hanging
    hanging.works.set()
    logger.removeHandler(hanging)


@pytest.mark.long
async def test_a_process_continues_while_its_node_is_busy(pool_of):
    """It runs the attempts that were sent ahead, but never one that is at-most-once."""
    async with pool_of(1) as pool:
        await pool.occupy("wait")
        await pool.start("a", "b")
        await pool.start("once", once=True)
        await pool.start("c")
        pool.release("wait")
        until(lambda: "b" in pool.log())  # blocks the event loop
        time.sleep(0.1)  # noqa: ASYNC251
        assert pool.log() == ["wait", "a", "b"]
        assert len(set(await pool.results("wait", "a", "b", "once", "c"))) == 1
        assert pool.log() == ["wait", "a", "b", "once", "c"]


@pytest.mark.long
async def test_a_waiting_attempt_does_not_begin_while_its_run_is_handed_over(pool_of):
    """Otherwise the removal of a node would wait for its whole backlog, and cut off the rest."""
    async with pool_of(1) as pool:
        await pool.occupy("wait")
        reports = AttemptReports(lambda _: None, is_plain=True)
        await pool.start("leaves", once=True, reporter=reports)
        await pool.start("stays", once=True)
        reports.should_finish = True
        pool.release("wait")
        failure, _ = await pool.results("leaves", "stays")
        assert pool.log() == ["wait", "stays"]
        assert failure.reason is Reason.NOT_BEGUN


@pytest.mark.long
@pytest.mark.parametrize("end", ["crash", "timeout", "cancellation"])
async def test_the_end_of_a_process_fails_only_its_current_attempt(pool_of, end):
    """Those behind it run once in the next process, with their whole time limits."""
    async with pool_of(1) as pool:
        await pool.occupy("wait-crash", seconds=1 if end == "timeout" else None)
        await pool.start("a", "b", seconds=0.9)
        if end == "crash":
            pool.release("wait-crash")
        elif end == "cancellation":
            pool.scopes["wait-crash"].cancel()
        first, a, b = await pool.results("wait-crash", "a", "b")
        if end == "crash":
            assert "ended with code 7" in first.message
        else:
            assert first == {"timeout": None, "cancellation": "cancelled"}[end]
        assert isinstance(a, int)
        assert a == b != pool.outcomes["warm-0"]
        assert pool.log() == ["wait-crash", "a", "b"]


@pytest.mark.long
async def test_a_cancellation_kills_no_other_attempt(pool_of):
    """One cancelled attempt has not begun. The other has ended, but the node has not heard that."""
    async with pool_of(1) as pool:
        await pool.occupy("wait-1")
        await pool.start("never", "wait-2")
        pool.scopes["never"].cancel()
        assert await pool.results("never") == ["cancelled"]
        [link] = pool.steps._processes._links
        pool.release("wait-1")
        until(lambda: "wait-2" in pool.log())
        assert not link.interrupt(link.entries[0])
        pool.release("wait-2")
        assert await pool.results("wait-1", "wait-2") == [pool.outcomes["warm-0"]] * 2
        assert pool.log() == ["wait-1", "wait-2"]


@pytest.mark.long
async def test_a_slow_log_handler_changes_no_outcome(pool_of, handler):
    """The attempts behind the one that logs keep their results, time limits and log records."""
    async with pool_of(1) as pool:
        await pool.occupy("wait-shout")
        await pool.start("quick", seconds=1)
        await pool.start("wait-then-shout")
        await pool.start("wait-forever", seconds=0.1)
        pool.release("wait-shout")
        until(lambda: "wait-then-shout" in pool.log())  # the node reads all of this at once
        assert await pool.results("quick") == [pool.outcomes["warm-0"]]
        pool.release("wait-then-shout")
        assert await pool.results("wait-forever") == [None]
        assert await pool.results("wait-shout", "wait-then-shout") == [pool.outcomes["warm-0"]] * 2
        handler.works.set()
        await until_async(lambda: handler.messages == ["wait-shout", "wait-then-shout"])


@pytest.mark.long
@pytest.mark.parametrize("heartbeats", [0, 25])
async def test_a_slow_log_handler_causes_no_heartbeat_timeout(
    node_of, tmp_path_factory, handler, heartbeats
):
    """Meanwhile, the body has either ended or keeps sending heartbeats."""
    folder = str(tmp_path_factory.mktemp("steps"))
    async with node_of(fa.App([act_briskly]), embedded=True, processes=1) as node:
        handle = await node.client.start(act_briskly.run, folder, "shout", heartbeats)
        await until_async(lambda: handler.messages)
        await trio.sleep(2.5)
        handler.works.set()
        assert isinstance(await handle.result(), int)


@pytest.mark.long
async def test_a_log_record_is_not_a_heartbeat(node_of, tmp_path_factory):
    """A body that only logs exceeds its heartbeat timeout."""
    folder = str(tmp_path_factory.mktemp("steps"))
    async with node_of(fa.App([act_briskly]), embedded=True) as node:
        with trio.fail_after(60), pytest.raises(fa.WorkflowFailed, match="heartbeat"):
            await node.client.execute(act_briskly.run, folder, "chatter", 0)


@pytest.mark.long
async def test_a_drain_returns_the_tasks_that_have_not_begun(pool_of):
    """It does so at once, and their attempts do not count."""
    async with pool_of(1) as pool:
        await pool.occupy("wait")
        await pool.start("ahead")
        await pool.start("waiting", once=True)
        pool.steps.slots.close()
        assert {each.reason for each in await pool.results("ahead", "waiting")} == {
            Reason.NOT_BEGUN
        }
        pool.release("wait")
        assert await pool.results("wait") == [pool.outcomes["warm-0"]]
        assert pool.log() == ["wait"]


@pytest.mark.long
@pytest.mark.parametrize("urgency", [{"priority": 1}, {"queue": "other"}])
async def test_an_urgent_attempt_overtakes_those_sent_ahead(pool_of, urgency):
    """It has a higher priority, or a queue that has had no turn."""
    async with pool_of(1) as pool:
        await pool.occupy("wait")
        await pool.start("a", "b", "c")
        await pool.start("urgent", **urgency)
        pool.release("wait")
        await pool.results("a", "b", "c", "urgent")
        assert pool.log() == ["wait", "urgent", "a", "b", "c"]


@pytest.mark.long
async def test_nothing_stays_behind_a_slow_attempt(pool_of):
    """An idle process takes such attempts over. If all are busy, the next free one does."""
    async with pool_of(2, short_seconds=0.5) as pool:
        await pool.start("wait-long", "wait-1", "a", "b", "c")
        pool.release("wait-1")
        assert len(set(await pool.results("wait-1", "a", "b", "c"))) == 1
        pool.release("wait-long")
        await pool.results("wait-long")
        await pool.start("warm-again")
        await pool.results("warm-again")
        await pool.start("wait-forever", "wait-2", "d", "e", "f")
        await trio.sleep(0.6)
        pool.release("wait-2")
        await pool.results("d", "e", "f")
        assert pool.log()[-3:] == ["d", "e", "f"]


@pytest.mark.long
async def test_a_recycled_process_begins_nothing_that_was_sent_ahead(pool_of):
    """Each process runs exactly its number of attempts."""
    async with pool_of(1, recycling=Recycling(attempts=3)) as pool:
        await pool.start("wait", "a", "b", "c")
        pool.release("wait")
        ids = await pool.results("warm-0", "wait", "a", "b", "c")
        assert list(Counter(ids).values()) == [3, 2]


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 1])
async def test_each_attempt_runs_once_among_random_events(pool_of, seed):
    """Queues, priorities, large arguments, cancellations and crashes are mixed."""
    choose = random.Random(seed)
    async with pool_of(2, short_seconds=0.25) as pool:
        kinds = choose.choices(["quick", "nap", "crash"], [92, 6, 2], k=200)
        names = [f"{kind}-{number}" for number, kind in enumerate(kinds)]
        cancelled = set()
        for number, name in enumerate(names):
            options = {"queue": choose.choice("pq"), "priority": choose.choice([0, 0, 0, 1])}
            padding = choose.choices([0, 600_000], [19, 1])[0]
            await pool.start(name, padding=padding, once=choose.random() < 0.05, **options)
            if choose.random() < 0.05:
                cancelled.add(victim := choose.choice(names[max(0, number - 5) : number + 1]))
                pool.scopes[victim].cancel()
            if number % 20 == 19:
                await pool.results(*names[: number - 8])
        outcomes = dict(zip(names, await pool.results(*names), strict=True))
        starts = Counter(pool.log())
    assert set(starts.values()) == {1}
    for name in set(names) - cancelled:
        assert name in starts
        assert isinstance(outcomes[name], Failure if "crash" in name else int), outcomes[name]


@pytest.mark.long
async def test_the_pool_advises_more_processes_for_attempts_that_wait(pool_of, monkeypatch, caplog):
    """It does so once, and only if its size is the default."""
    monkeypatch.setattr(process_pool, "usable_cpus", lambda: 1)
    monkeypatch.setattr(process_pool, "_ADVICE_SECONDS", 0.1)
    caplog.set_level(logging.INFO, "flowactor")
    async with pool_of(None, short_seconds=0) as pool:
        names = [f"nap-{number}" for number in range(10)]
        await pool.start(*names)
        await pool.results(*names)
    assert caplog.text.count("raise --processes") == 1


@pytest.mark.long
async def test_a_node_passes_queues_and_priorities_to_its_pool(node_of, tmp_path_factory):
    """All runs have been admitted, and wait for the only process."""
    folder = str(tmp_path_factory.mktemp("steps"))
    reports, mails = fa.Queue("reports"), fa.Queue("mails")
    app = fa.App([act], queues=[reports, mails])
    async with node_of(app, embedded=True, processes=1) as node:
        handles = []
        for name, queue, priority in [
            ("wait", reports, 0),
            ("report", reports, 0),
            ("urgent-report", reports, 1),
            ("mail", mails, -5),
        ]:
            options = {"queue": queue, "priority": priority}
            handles.append(await node.client.start(act.run, folder, name, **options))
            await until_async(lambda: node.steps.slots.taken == len(handles))
        await trio.Path(folder, "wait").touch()
        for handle in handles:
            await handle.result()
    log = await trio.Path(folder, "log").read_text()
    assert log.split() == ["wait", "mail", "urgent-report", "report"]


@pytest.mark.long
async def test_a_body_begins_only_after_its_commit(node_of, tmp_path_factory, monkeypatch):
    """The process is idle, and the workflow has asked for its next step, but the disk hangs."""
    folder = tmp_path_factory.mktemp("steps")
    disk_works, is_write_waiting, persist = threading.Event(), threading.Event(), LogStore.persist

    def persist_later(store, writes):
        if not disk_works.is_set():
            is_write_waiting.set()
        disk_works.wait(60)
        persist(store, writes)

    monkeypatch.setattr(LogStore, "persist", persist_later)
    disk_works.set()
    async with node_of(fa.App([act_twice, act]), embedded=True, processes=1) as node:
        handle = await node.client.start(act_twice.run, str(folder), "wait", "next")
        await until_async((folder / "log").exists)
        disk_works.clear()
        (folder / "wait").touch()
        await until_async(lambda: is_write_waiting.is_set() and not node.steps.slots.taken)
        await trio.sleep(0.3)
        before_commit = (folder / "log").read_text().split()
        disk_works.set()
        await handle.result()
    assert before_commit == ["wait"]
    assert (folder / "log").read_text().split() == ["wait", "next"]


@pytest.mark.long
async def test_a_node_sends_no_at_most_once_step_ahead(node_of, tmp_path_factory, monkeypatch):
    """An ordinary step in the same position is sent ahead."""
    monkeypatch.setattr(process_pool, "_SHORT_SECONDS", 60)
    folder = tmp_path_factory.mktemp("steps")
    async with node_of(fa.App([act, act_once]), embedded=True, processes=1) as node:
        await node.client.execute(act.run, str(folder), "warm")
        pool = node.steps._inner._processes
        [link] = pool._links
        await node.client.start(act.run, str(folder), "wait")
        await until_async(lambda: len(link.entries) == 1)
        await node.client.start(act.run, str(folder), "ahead")
        await until_async(lambda: len(link.entries) == 2)
        handle = await node.client.start(act_once.run, str(folder), "once")
        await until_async(pool._order.waiting)
        await trio.sleep(0.1)
        assert len(link.entries) == 2
        (folder / "wait").touch()
        await handle.result()
    assert (folder / "log").read_text().split() == ["warm", "wait", "ahead", "once"]


@pytest.mark.long
async def test_a_start_is_recorded_only_when_a_process_is_free(node_of, tmp_path_factory):
    """Until then, a crash would not leave the outcome of an at-most-once step unknown."""
    folder = tmp_path_factory.mktemp("steps")
    async with node_of(fa.App([act_once]), embedded=True, processes=1) as node:
        first = await node.client.start(act_once.run, str(folder), "wait")
        await until_async((folder / "log").exists)
        second = await node.client.start(act_once.run, str(folder), "next")
        await until_async(node.steps._inner._processes._order.waiting)
        machine = node.group.machine
        assert [
            machine.progress.has_started(run.run_id, step)
            for run in (first, second)
            for step in machine.runs[run.run_id].steps.values()
        ] == [True, False]
        (folder / "wait").touch()
        assert await second.result() == await first.result()


def test_lines_share_processes_first_and_then_time():
    """A slow queue gets one turn for as many short attempts as take the same time."""
    order = ProcessOrder()
    seconds = {"reports": 4, "mails": 1}
    entries = {queue: [order.add(queue, queue, 0) for _ in range(8)] for queue in seconds}
    assert order.first([entries["reports"][0].line]).item == "mails"
    turns = ""
    for _ in range(10):
        entry = order.first()
        assert order.take(entry)
        assert not order.take(entry)
        order.remove(entry, seconds[entry.item])
        turns += entry.item[0]
    assert turns == "rmmmmrmmmm"


def test_an_empty_line_saves_up_no_time():
    """A queue that has been idle for long cannot make the others wait for as long."""
    order = ProcessOrder()
    first, second = order.add("old", "a", 0), order.add("old", "a", 0)
    order.take(first)
    order.remove(first, 3600)
    order.add("new", "b", 0)
    assert order.first() is second
