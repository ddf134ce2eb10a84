"""The contract of a retry, for generated jobs whose work spans items and for everyday workflows.

Nobody answers questions here. A retry may ask or be refused, but if it completes, it has the
effects and the result of a run that never failed.

For more seeds: ``python -m tests.features.repair.test_contract_property FIRST COUNT``.
"""

import logging
import sys
import tempfile
from collections import Counter
from pathlib import Path

import pytest
import trio
import trio.testing

import flowactor as fa
from flowactor.machine.forks.decisions import needs_a_person
from flowactor.workflow.engine.retries.batch_calls import FinishedBatches
from flowactor.workflow.engine.retries.call_matching import Matching
from tests.cluster.harness import cluster
from tests.features.repair import everyday_jobs as everyday
from tests.features.repair.retrying import execute_script, settled, without_a_process
from tests.features.repair.spanning_jobs import JOBS, Execution, Job, spanning

LONG = pytest.mark.long


def retry_runs(seeds):
    """Returns each job that has failed, with the verdict on its retry."""
    verdicts = []

    async def retry(client, job):
        JOBS[:] = [job]
        run = await client.start(spanning)
        if await settled(run) is not fa.RunStatus.FAILED:
            return  # its quota was full before the broken item
        job.broken = []
        await trio.sleep(0.01)
        while await settled(run) is fa.RunStatus.FAILED:
            run = await run.fork()
        if await settled(run) is fa.RunStatus.PARKED:
            assert needs_a_person((await run.describe()).reason), job
            verdicts.append((job, job.verdict(None)))
            await run.terminate()
        else:
            verdicts.append((job, job.verdict(await run.result())))

    async def main():
        with tempfile.TemporaryDirectory() as folder:
            async with cluster(Path(folder), fa.App([spanning]), 1, seconds=3000) as c:
                for seed in seeds:
                    await retry(c.client(1), Job.draw(seed))

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return verdicts


def retry_scripts(seeds):
    """Like ``retry_runs``, for scripts."""

    async def script(call):
        return await Execution(call).run()

    verdicts = []
    with without_a_process() as folder:
        for seed in seeds:
            job = Job.draw(seed, is_script=True)
            JOBS[:] = [job]
            if isinstance(execute_script(folder / str(seed), script), ExceptionGroup):
                job.broken = []
                end = execute_script(folder / str(seed), script)
                has_asked = isinstance(end, fa.DeterminismViolation)
                verdicts.append((job, job.verdict(None if has_asked else end)))
    return verdicts


def violations(verdicts):
    return [(job, verdict) for job, verdict in verdicts if verdict in ("wrong", "asked too late")]


@LONG
@pytest.mark.parametrize(("retry", "count"), [(retry_runs, 40), (retry_scripts, 100)])
def test_a_retry_never_completes_wrongly(retry, count):
    """Many retries complete, so asking about everything would not pass."""
    verdicts = retry(range(count))
    assert violations(verdicts) == []
    assert sum(verdict == "right" for _, verdict in verdicts) > count / 5


@LONG
@pytest.mark.parametrize("rule", [(FinishedBatches, "overlapping"), (Matching, "left_out")])
def test_the_property_notices_a_missing_rule(rule, monkeypatch):
    """The rules about batches and about the end of a retry are both needed."""
    monkeypatch.setattr(*rule, lambda *_: None)
    assert any(violations(retry_scripts([seed])) for seed in range(500))


# -- everyday workflows ---------------------------------------------------------------------------


async def first_run(client, flow, **fault):
    for each in (everyday.done, everyday.state, everyday.calls):
        each.clear()
    everyday.broken.update(fault)
    if flow is everyday.Approval:
        run = await client.start(flow.run, delay=0.05)
        await run.signal(flow.approve)
    else:
        run = await client.start(flow)
    await settled(run)
    everyday.broken.clear()
    return run


async def outcome(run):
    return await run.result(), +everyday.done, dict(everyday.state)


async def verdicts_on(client, flow):
    """Let each call fail once alone, and once as the start of an outage of its step."""
    expected = await outcome(await first_run(client, flow))
    repair = everyday.mail if flow is everyday.newsletter else None
    verdicts = set()
    for call in dict.fromkeys(everyday.calls):
        for is_outage in (False, True):
            run = await first_run(client, flow, call=call, is_outage=is_outage)
            retry = await run.fork(repair=repair)
            if await settled(retry) is fa.RunStatus.PARKED:
                verdicts.add("asked")
                await retry.terminate()
            else:
                verdicts.add("right" if await outcome(retry) == expected else "wrong")
            assert max(everyday.done.values(), default=0) <= 1, (call, everyday.done)
    return verdicts


ASKING = {
    # The repair changes the values of their later calls.
    *("batch_with_progress", "buffered_import", "worker_pool", "invoices"),
    # They have closing calls.
    *("etl_best_effort", "rolling_upgrade", "paged_sync"),
    # They make a call in an ``except`` or ``finally`` block.
    *("order_with_refund", "subscription", "job_with_status", "payroll"),
}


@LONG
@pytest.mark.parametrize("flow", everyday.FLOWS, ids=lambda flow: flow.__name__)
async def test_everyday_workflows(flow, tmp_path, autojump_clock):
    """One retry is right, or asks."""
    async with cluster(tmp_path, everyday.APP, 1, seconds=3000) as c:
        verdicts = await verdicts_on(c.client(1), flow)
    assert "wrong" not in verdicts
    assert ("asked" in verdicts) == (flow.__name__ in ASKING)


def campaign(seeds):
    """Yield the violations, and a tally for scripts and for runs."""
    for retry in (retry_scripts, retry_runs):
        tally = Counter()
        for start in range(0, len(seeds), 100):
            verdicts = retry(seeds[start : start + 100])
            tally.update(verdict for _, verdict in verdicts)
            yield from (f"{verdict}: {job}" for job, verdict in violations(verdicts))
        yield f"{retry.__name__}: {dict(tally)}"


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    first, size = map(int, sys.argv[1:3])
    for line in campaign(range(first, first + size)):
        print(line, flush=True)  # noqa: T201
