"""An attempt that has not begun waits for a working process, whatever happens to the pool."""

import os
import signal

import pytest
import trio

import flowactor as fa
from flowactor.steps.processes import pool as process_pool
from flowactor.steps.processes import setups
from flowactor.steps.processes.setups import Code, FailedSetups
from tests.steps.troubled import act_far, act_later, act_soon
from tests.waiting import until_async

pytestmark = pytest.mark.processes


@pytest.fixture
def trouble(tmp_path_factory, monkeypatch):
    """The file that decides what importing ``troubled`` does."""
    file = tmp_path_factory.mktemp("import") / "trouble"
    file.touch()
    monkeypatch.setenv("IMPORT_TROUBLE", str(file))
    monkeypatch.setattr(setups, "_PAUSE_SECONDS_MAX", 0.5)
    return file


def importers(trouble):
    """The ids of the processes that have tried to import the module."""
    file = trouble.with_name("imports")
    return [int(line) for line in file.read_text().split()] if file.exists() else []


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "error"),
    [
        ("raises", "ImportError: no module named brand_new"),
        ("exits", "the process ended with code 3"),
    ],
)
async def test_attempts_outlast_a_failing_setup(pool_of, trouble, caplog, kind, error):
    """Each process that has failed is replaced. Steps of other modules run in the meantime."""
    trouble.write_text(kind)
    async with pool_of(1) as pool:
        await pool.start("a", "b", step=act_later, seconds=30)
        await until_async(lambda: len(importers(trouble)) >= 2)
        await pool.start("other")
        await pool.results("other")
        assert pool.steps.slots.process_waits() == [(2, error)]
        trouble.write_text("")
        assert await pool.results("a", "b") == [importers(trouble)[-1]] * 2
        assert pool.log() == ["other", "a", "b"]
        assert pool.steps.slots.process_waits() == []
    assert len(set(importers(trouble))) == len(importers(trouble))
    assert caplog.text.count("a process could not load tests.steps.troubled") == 1


@pytest.mark.long
async def test_an_old_process_keeps_working_while_new_ones_fail(pool_of, trouble, monkeypatch):
    """It has loaded the code before the deploy began."""
    monkeypatch.setattr(process_pool, "usable_cpus", lambda: 2)
    async with pool_of(None, short_seconds=0) as pool:
        await pool.occupy("wait", step=act_later)
        trouble.write_text("raises")
        await pool.start("a", "b", step=act_later)
        await until_async(pool.steps.slots.process_waits)
        pool.release("wait")
        assert await pool.results("wait", "a", "b") == [pool.outcomes["warm-0"]] * 3


@pytest.mark.long
@pytest.mark.parametrize("is_killed", [True, False])
async def test_an_attempt_leaves_a_process_that_hangs_in_an_import(
    pool_of, trouble, monkeypatch, is_killed
):
    """The kernel kills that process, or the pool starts another and then discards the first."""
    trouble.write_text("hangs")
    monkeypatch.setattr(process_pool, "usable_cpus", lambda: 2)
    async with pool_of(None) as pool:
        await pool.start("a", step=act_later, once=True)
        await until_async(lambda: importers(trouble))
        await trio.sleep(0.1)
        trouble.write_text("")
        [first] = importers(trouble)
        if is_killed:
            os.kill(first, signal.SIGKILL)
        else:
            pool.steps._processes._links[0].since -= process_pool._SLOW_LOADING_SECONDS
            [(_, error)] = pool.steps.slots.process_waits()
            assert error == "loading tests.steps.troubled has taken over 30 seconds"
            pool.steps._processes.wake()
        assert await pool.results("a") == importers(trouble)[1:]
        await until_async(lambda: not os.path.exists(f"/proc/{first}"))  # noqa: PTH110


@pytest.mark.long
@pytest.mark.usefixtures("trouble")
@pytest.mark.parametrize("needs_import", [False, True])
async def test_a_frozen_process_is_replaced(pool_of, monkeypatch, needs_import):
    """Its attempt runs once in the next process."""
    async with pool_of(1) as pool:
        monkeypatch.setattr(process_pool, "_FROZEN_SECONDS", 0.5)
        os.kill(pool.outcomes["warm-0"], signal.SIGSTOP)
        await pool.start("a", **({"step": act_later} if needs_import else {}))
        [process] = await pool.results("a")
        assert isinstance(process, int)
        assert process != pool.outcomes["warm-0"]
        assert pool.log() == ["a"]


@pytest.mark.long
async def test_a_queue_without_a_process_gets_an_extra_one(pool_of, monkeypatch):
    """The queue that fills the pool does not get that process afterwards."""
    monkeypatch.setattr(process_pool, "usable_cpus", lambda: 1)
    monkeypatch.setattr(process_pool, "_STARVED_SECONDS", 0.2)
    async with pool_of(None, short_seconds=0) as pool:
        await pool.occupy("wait-1", queue="reports")
        await pool.start("wait-2", queue="reports")
        for name in ("mail-1", "mail-2"):
            await pool.start(name, queue="mails")
            await pool.results(name)
        await trio.sleep(0.4)
        assert pool.log() == ["wait-1", "mail-1", "mail-2"]
        assert pool.outcomes["mail-1"] == pool.outcomes["mail-2"]
        assert len(pool.steps._processes._links) == 2


@pytest.mark.long
async def test_a_chosen_size_is_a_hard_limit(pool_of, monkeypatch):
    """The queue without a process is reported, and the backlog of the other queue is not."""
    monkeypatch.setattr(process_pool, "_STARVED_SECONDS", 0.2)
    async with pool_of(1, short_seconds=0) as pool:
        await pool.occupy("wait", queue="reports")
        await pool.start("report", queue="reports")
        await pool.start("mail", queue="mails")
        await until_async(pool.steps.slots.process_waits)
        await trio.sleep(0.1)
        assert pool.steps.slots.process_waits() == [(1, "")]
        assert len(pool.steps._processes._links) == 1


@pytest.mark.long
@pytest.mark.parametrize("host", ["node 1", "worker w"])
async def test_status_reports_a_failing_setup(node_of, trouble, host):
    """The step has a single attempt, which it still has when the trouble is over."""
    trouble.write_text("raises")
    step = act_later if host == "node 1" else act_far
    async with (
        node_of(fa.App([act_later, act_far]), embedded=True) as node,
        fa.Worker(fa.App([act_far]), node.address, name="w", drain=0),
    ):
        run = await node.client.start(step.run, str(trouble.parent), "a")
        with trio.fail_after(60):
            problems = []
            while not problems:
                await trio.sleep(0.1)
                status = await node.client.status()
                problems = [each for each in status.problems if each.kind != "no_worker"]
        [problem] = problems
        assert (problem.kind, problem.name, problem.count) == ("process_setup", host, 1)
        assert "no module named brand_new" in problem.summary
        trouble.write_text("")
        assert await run.result() == importers(trouble)[-1]


@pytest.mark.long
async def test_a_deadline_ends_the_wait_for_a_process(node_of, trouble):
    """``schedule_to_close`` counts every wait."""
    trouble.write_text("hangs")
    async with node_of(fa.App([act_soon]), embedded=True) as node:
        with trio.fail_after(20), pytest.raises(fa.WorkflowFailed, match="schedule_to_close"):
            await node.client.execute(act_soon.run, str(trouble.parent), "a")


def test_the_pause_after_a_failed_setup_doubles():
    """Failures during a pause do not lengthen it, and only one process tries after it."""
    failed, code, now, pauses = FailedSetups(), Code("shop", ""), 0.0, []
    for _ in range(7):
        failed.note_failure(code, "broken", now)
        failed.note_failure(code, "broken", now + 0.1)
        assert not failed.may_load(code, now + 0.1, is_being_loaded=False)
        assert failed.may_load(Code("other", ""), now, is_being_loaded=True)
        [retry_at] = failed.retry_times()
        pauses.append(retry_at - now)
        now = retry_at
        assert failed.may_load(code, now, is_being_loaded=False)
        assert not failed.may_load(code, now, is_being_loaded=True)
    assert pauses == [0.5, 1, 2, 4, 8, 15, 15]
    failed.note_success(code)
    assert not failed
