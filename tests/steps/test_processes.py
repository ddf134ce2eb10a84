"""Steps in worker processes: killed when their time is up, and never missed."""

import logging
import os
import select
import signal
from contextlib import suppress
from pathlib import Path

import pytest

import flowactor as fa
from flowactor.concurrency.cpu_limit import usable_cpus
from flowactor.observability.events import StepAbandoned
from flowactor.steps.processes.reports import ReportKind, ReportReader, ReportWriter
from tests.steps import computing, with_helper
from tests.steps.computing import Computes, Fails, ProcessId, app

pytestmark = pytest.mark.processes


def runs(pid: int) -> bool:
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


@pytest.mark.long
async def test_a_process_runs_steps_one_after_another(node_of):
    """It knows the step's arguments and attempt, is used again, and ends with the node."""
    async with node_of(app, embedded=True) as node:
        first, answer = await node.client.execute(ProcessId.run)
        again, _ = await node.client.execute(ProcessId.run)
        assert answer == 7
        assert first == again != os.getpid()
        assert Path(f"/proc/{first}/oom_score_adj").read_text() == "1000\n"  # noqa: ASYNC240
    assert not runs(first)


@pytest.mark.long
@pytest.mark.parametrize(
    ("limits", "attempts"),
    [({"recycle_after": 2, "recycle_above": 10_000}, 2), ({"recycle_above": 1}, 1)],
)
async def test_a_process_is_recycled(node_of, limits, attempts):
    """It ends between two attempts, and a new one takes its place."""
    async with node_of(app, embedded=False, **limits) as node:
        *old, new = [(await node.client.execute(ProcessId.run))[0] for _ in range(attempts + 1)]
        assert old == [old[0]] * attempts
        assert new != old[0]
    assert not runs(old[0])


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "told"),
    [
        ("fails", "LookupError: not there"),
        ("exits", "NonRetryableError: step exits raised SystemExit: enough"),
        ("crashes", "Unavailable: the process of step crashes ended with code 7"),
    ],
)
async def test_errors_come_back_from_a_process(node_of, name, told):
    """Also that of a process which is gone."""
    async with node_of(app, embedded=False) as node:
        assert await node.client.execute(Fails.run, name) == told
        assert node.steps.slots.taken == 0


@pytest.mark.long
async def test_a_process_is_killed_when_its_time_is_up(node_of, events, tmp_path):
    """A loop that never ends is really ended: nothing is left behind."""
    path = tmp_path / "pid"
    async with node_of(app, embedded=False) as node:
        assert await node.client.execute(Computes.run, str(path)) == "start_to_close"
        assert not runs(int(path.read_text()))
        assert node.steps.slots.taken == 0
    assert not [event for event in events if isinstance(event, StepAbandoned)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "then", "error"),
    [("returns", "waits", fa.StepTimedOut), ("raises", "crashes", fa.Unavailable)],
)
async def test_only_the_programs_of_an_interrupted_attempt_end(
    node_of, tmp_path, before, then, error
):
    """They are gone before the run learns the outcome. The programs of finished attempts survive
    both that and the end of the node.
    """

    async def attempt(name, ending):
        with suppress(fa.WorkflowFailed):
            await node.client.execute(
                computing.starts_programs.run, str(tmp_path / name), ending, id=name
            )
        return [int(pid) for pid in (tmp_path / name).read_text().split()]

    spared = []
    try:
        async with node_of(app, embedded=True, processes=1) as node:
            spared += await attempt("first", before)
            assert not any(map(runs, await attempt("second", then)))
            with pytest.raises(fa.WorkflowFailed) as failed:
                await node.client.get_handle("second").result()
            assert isinstance(failed.value.__cause__, error)
            spared += await attempt("third", before)
        assert [runs(pid) for pid in spared] == [True] * 8
    finally:
        for pid in filter(runs, spared):
            os.kill(pid, signal.SIGKILL)


@pytest.mark.long
async def test_a_program_that_an_import_started_ends_with_the_worker(node_of):
    """It belongs to no attempt, so all attempts of the worker can use it."""
    async with node_of(with_helper.app, embedded=True) as node:
        helper = await node.client.execute(with_helper.helper_id.run)
        assert await node.client.execute(with_helper.helper_id.run) == helper
        assert runs(helper)
    assert not runs(helper)


@pytest.mark.long
@pytest.mark.parametrize("method", ["fork", "forkserver"])
async def test_a_pool_that_attempts_share_ends_with_an_interrupted_one(node_of, method):
    """An earlier attempt has started the pool, but it does the work of the one that crashes."""
    async with node_of(with_helper.app, embedded=True) as node:
        member = await node.client.execute(with_helper.uses_kept_pool.run, method, False)
        assert runs(member)
        with pytest.raises(fa.WorkflowFailed, match="code 7"):
            await node.client.execute(with_helper.uses_kept_pool.run, method, True)
        assert not runs(member)


@pytest.mark.long
async def test_stop_signals_are_left_to_the_node(node_of):
    """A service manager may send them to every process, and the node may still want to drain.
    A step can still terminate its own children.
    """
    async with node_of(with_helper.app, embedded=True) as node:
        for number in (signal.SIGINT, signal.SIGTERM):
            assert (
                await node.client.execute(with_helper.is_interrupted.run, int(number)) == "finished"
            )
        assert await node.client.execute(with_helper.terminates_children.run) == [-15, -15]


@pytest.mark.long
async def test_a_process_collects_its_garbage(node_of):
    """Python itself would not, because each attempt leaves only one cycle."""
    async with node_of(with_helper.app, embedded=True) as node:
        counts = [await node.client.execute(with_helper.leaves_garbage.run) for _ in range(3)]
    assert counts == [1, 1, 1]


@fa.step
def in_thread() -> None:
    pass


@pytest.mark.long
@pytest.mark.parametrize("limit", [None, 100])
async def test_recycling_warns_of_a_thread(node_of, caplog, limit):
    """It does so once."""
    async with node_of(fa.App([in_thread]), embedded=True, recycle_after=limit) as node:
        for _ in range(2):
            await node.client.execute(in_thread.run)
    assert caplog.text.count("have no effect on step in_thread") == bool(limit)


@pytest.mark.long
async def test_a_process_step_can_use_multiprocessing(node_of, caplog):
    """Pools work, and a fork that leaves the body can log but reports no outcome of its own."""
    async with node_of(app, embedded=True) as node:
        assert await node.client.execute(computing.uses_pools.run) == [7, 7, 0]
    assert "from a fork" in caplog.messages


@pytest.mark.long
async def test_a_fork_does_not_get_the_event_loop_of_its_process(node_of):
    """Forks that ran the same loop would take each other's wake-ups, and hang."""
    async with node_of(fa.App([computing.forks_inherit_loop]), embedded=True) as node:
        assert not await node.client.execute(computing.forks_inherit_loop.run)


@pytest.mark.long
async def test_attempts_share_a_limited_pool_but_no_context(node_of):
    """One worker runs all steps if the pool has size 1, each with fresh context variables."""
    async with node_of(app, embedded=True, processes=1) as node:
        naps = [await node.client.start(computing.naps.run) for _ in range(3)]
        [worker] = {await nap.result() for nap in naps}
        for _ in range(2):
            assert await node.client.execute(computing.changes_context.run) == f"{worker} none 28"


@pytest.mark.long
async def test_log_records_reach_the_handlers_of_the_node(node_of, caplog, capfd):
    """They arrive once and before the outcome, at the host's levels, with their attributes."""
    caplog.set_level(logging.INFO, "computing")
    async with node_of(app, embedded=True) as node:
        await node.client.execute(computing.logs.run, id="w")
        names = ("computing", "flowactor.run")
        items, long, failed = [record for record in caplog.records if record.name in names]
    assert (items.msg, items.args, items.tags, items.funcName) == ("%d items", (3,), ["a"], "logs")
    assert "lock" in items.lock
    assert long.getMessage() == "x" * 100_000
    assert (failed.workflow_id, failed.step, failed.attempt) == ("w", "logs", 1)
    assert logging.Formatter().format(failed).endswith("LookupError: not there")
    assert repr(failed.exc_info[1]) == "LookupError('not there')"
    assert "3 items" not in capfd.readouterr().out


def test_reports_of_several_writers_stay_whole():
    """A writer that is killed in the middle of a message does not damage the next message."""
    reading, writing = os.pipe()
    writer = ReportWriter(writing)
    writer.write(ReportKind.LOG, b"a" * 3 * select.PIPE_BUF)
    unfinished = os.read(reading, 1 << 16)[: select.PIPE_BUF]
    writer.write(ReportKind.OUTCOME, b"b" * 2 * select.PIPE_BUF)
    data, reader = unfinished + os.read(reading, 1 << 16), ReportReader()
    os.close(reading)
    os.close(writing)
    found = [each for at in range(0, len(data), 99) for each in reader.feed(data[at : at + 99])]
    assert found == [(ReportKind.OUTCOME, b"b" * 2 * select.PIPE_BUF)]


V1 = "37 36 0:33 {} /sys/fs/cgroup/cpu,cpuacct rw shared:1 - cgroup cgroup rw,cpu,cpuacct\n"
V2 = "46 36 0:42 / /sys/fs/cgroup rw,relatime - cgroup2 cgroup2 rw\n"


def quota(directory: str, microseconds: int) -> dict[str, str]:
    """The files of a quota in cgroup v1."""
    return {
        f"cpu,cpuacct/{directory}/cpu.cfs_quota_us": f"{microseconds}\n",
        f"cpu,cpuacct/{directory}/cpu.cfs_period_us": "100000\n",
    }


@pytest.mark.parametrize(
    ("cgroup", "mounts", "files", "cpus"),
    [
        ("0::/", V2, {"cpu.max": "250000 100000\n"}, 3),
        ("0::/", V2, {"cpu.max": "10000 100000\n"}, 1),
        ("0::/", V2, {"cpu.max": "max 100000\n"}, 8),
        ("0::/", V2, {"cpu.max": "6400000 100000\n"}, 8),
        ("0::/pod/a", V2, {"pod/a/cpu.max": "max 100000", "pod/cpu.max": "200000 100000"}, 2),
        ("3:cpuset:/b\n2:cpu,cpuacct:/docker/a", V1.format("/docker/a"), quota(".", 200_000), 2),
        ("2:cpu,cpuacct:/a\n0::/", V1.format("/") + V2, quota("a", 400_000) | quota(".", -1), 4),
        ("2:cpu,cpuacct:/", V1.format("/"), quota(".", -1), 8),
        ("nonsense", "", {}, 8),
    ],
)
def test_the_pool_follows_the_cpu_limit(tmp_path, monkeypatch, cgroup, mounts, files, cpus):
    """The lowest of the affinity and all quotas counts, in both versions of cgroups."""
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (texts | {"proc/self/cgroup": cgroup, "proc/self/mountinfo": mounts}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert usable_cpus(tmp_path) == cpus


@pytest.mark.parametrize("wrong", [0, 1.5, "2", True])
def test_a_wrong_pool_size_is_refused(tmp_path, wrong):
    """The error names the setting."""
    with pytest.raises(fa.ConfigurationError, match="processes must be"):
        fa.NodeConfig(data=tmp_path, processes=wrong).check()
