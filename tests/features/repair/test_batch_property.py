"""Generated batch jobs fail and are retried, as runs and as scripts. A retry has the effects of a
run that never failed, or it asks before the doubtful call.

For more seeds: ``python -m tests.features.repair.test_batch_property FIRST COUNT``.
"""

import logging
import sys
import tempfile
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path

import cbor2
import pytest
import trio
import trio.testing

import flowactor as fa
from flowactor.machine.events import Subject
from flowactor.machine.forks.decisions import (
    KEY_CONFLICT,
    is_about_end,
    is_about_start,
    offers_reuse,
    subject_of,
)
from flowactor.machine.replies import RunStatus
from flowactor.script_journal import retries
from flowactor.workflow.engine.retries import earlier_calls
from flowactor.workflow.engine.retries.call_matching import Matching
from tests.cluster.harness import cluster
from tests.features.repair.batch_jobs import APP, LEDGER, TASK, Batch, Job, summarize
from tests.features.repair.retrying import IDS, execute_script, without_a_process

DOUBTS = []
"""The task of each doubtful call, and the earlier call that was offered for it."""


def watch_doubts(patch):
    def watched(original, new, doubt, *more):
        DOUBTS.append((TASK.get(), doubt.rival))
        return original(new, doubt, *more)

    for module in (earlier_calls, retries):
        patch.setattr(module, "explanation", partial(watched, module.explanation))


# -- runs -----------------------------------------------------------------------------------------


async def settled_with_children(client, run, tally):
    """Return the status once the run has ended or is parked. Answer its children meanwhile."""
    while (status := (await run.describe()).status) is RunStatus.RUNNING:
        with suppress(fa.DeadlineExceeded, fa.DeterminismViolation):
            await run.wait(0.05)
            continue
        async for child in client.select(type="child", status="parked"):
            tally["children asked"] += 1
            assert await client.get_handle(child.workflow_id).decide("reuse")
    return status


async def retry_run(client, job, tally):
    """Returns False if the job was given up."""
    run = await client.start("batch")
    settled = partial(settled_with_children, client, tally=tally)
    while await settled(run) is RunStatus.FAILED:
        assert LEDGER.broken, job
        LEDGER.repair()
        await trio.sleep(0.01)
        tally["retries"] += 1
        try:
            run = await run.fork()
        except (fa.InvalidInput, fa.DeterminismViolation):
            tally["refused"] += 1
            return False
        tally["asked"] += await settled(run) is RunStatus.PARKED
        while await settled(run) is RunStatus.PARKED:
            reason = (await run.describe()).reason
            if reason.startswith(KEY_CONFLICT):  # no call that fails here has had an effect
                await run.terminate()
                run = await run.fork(keys="new")
                continue
            if is_about_start(reason) or subject_of(reason) is not Subject.RESULT:
                assert await run.decide("reuse" if offers_reuse(reason) else "rerun")
                continue
            assert not job.needs_no_decision, (job, reason)
            if is_about_end(reason):
                tally["left out"] += 1
                assert await run.decide("reuse")
                continue
            task, rival = DOUBTS[-1]
            offered = rival and rival.outcome and rival.outcome.result
            if rival and rival.has_checkpoints:
                offered = f"<{cbor2.loads(rival.context)['tenant']}.{task[2:]}>".encode()
            if (choice := LEDGER.choice(task, offered)) is None:
                await run.terminate()
                tally["given up"] += 1
                return False
            assert await run.decide(choice), (await run.describe()).reason
    return True


def check_runs(seeds, **options):
    tally = Counter()

    async def main():
        with tempfile.TemporaryDirectory() as folder:
            async with cluster(Path(folder), APP, 1, seconds=3000, **options) as c:
                for seed in seeds:
                    LEDGER.begin(job := Job.draw(seed))
                    is_complete = await retry_run(c.client(1), job, tally)
                    await trio.sleep(0.2)  # signals come to rest
                    assert is_complete or not job.needs_no_decision, job
                    LEDGER.check(is_complete=is_complete)

    with pytest.MonkeyPatch.context() as patch:
        watch_doubts(patch)
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return tally


# -- scripts --------------------------------------------------------------------------------------


class Script(Batch):
    """Makes its calls as ``fa.run`` does, with a real journal but without a node."""

    def __init__(self, call):
        super().__init__()
        self.call = call

    def key(self):
        return f"key {next(IDS)}"

    def time(self):
        return next(IDS)

    async def compute(self, task, _):
        return await self.do(task, summarize, int(task.split()[1]))


def execute(path, choice=""):
    """Returns the error with which the script has ended."""
    DOUBTS.clear()
    return execute_script(path, lambda call: Script(call).run(), choice)


def retry_script(path, job, tally):
    error = execute(path)
    while error:
        assert LEDGER.broken, job
        if not path.exists():  # it has failed at its first call
            assert not LEDGER.done, job
        LEDGER.repair()
        error = execute(path)
        tally.update(retries=1, asked=isinstance(error, fa.DeterminismViolation))
        for _ in range(60):
            if not isinstance(error, fa.DeterminismViolation):
                break
            assert not job.needs_no_decision, (job, error)
            if "about the end of the script" in str(error):
                tally["left out"] += 1
                error = execute(path, "reuse")
                continue
            if not DOUBTS:  # an equal call was made for another tenant
                assert "context" in str(error), error
                error = execute(path, "rerun")
                continue
            task, rival = DOUBTS[-1]
            if (choice := LEDGER.choice(task, rival and rival.outcome.result)) is None:
                tally["given up"] += 1
                return False
            error = execute(path, choice)
        assert not isinstance(error, fa.DeterminismViolation), job
    return True


def check_scripts(seeds):
    tally = Counter()
    with pytest.MonkeyPatch.context() as patch, without_a_process() as folder:
        watch_doubts(patch)
        for seed in seeds:
            LEDGER.begin(job := Job.draw(seed, is_script=True))
            LEDGER.check(is_complete=retry_script(Path(folder, f"{seed}"), job, tally))
    return tally


# -- the tests ------------------------------------------------------------------------------------


@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 80), marks=pytest.mark.long)])
def test_a_retry_has_the_effects_of_a_run_that_never_failed(seeds):
    """Or it asks first. Jobs whose calls only name their item never ask about a result."""
    assert check_runs(seeds)["retries"] >= len(seeds)


@pytest.mark.parametrize("seeds", [range(10), pytest.param(range(10, 150), marks=pytest.mark.long)])
def test_a_script_has_the_effects_of_one_that_never_failed(seeds):
    """The same jobs, without the operations that only workflows have."""
    assert check_scripts(seeds)["retries"] >= len(seeds)


@pytest.mark.long
@pytest.mark.parametrize(
    ("check", "seed"),
    [
        pytest.param(check_scripts, 2479, id="a call fails again with the same running total"),
        pytest.param(check_scripts, 3371, id="a repair adds an item to a loop with a failure"),
        pytest.param(check_runs, 1792, id="another worker's item has the total of a failed call"),
        pytest.param(check_runs, 3804, id="a step that has got another key is retried again"),
        pytest.param(check_runs, 4407, id="a rerun call fails, and draws another's random value"),
        pytest.param(check_runs, 4844, id="the next item has failed too, and the amount changes"),
        pytest.param(check_runs, 4991, id="a saga begins in the activation of a failure"),
    ],
)
def test_jobs_that_once_had_wrong_effects(check, seed):
    """Few seeds have these combinations."""
    assert check([seed])["retries"]


@pytest.mark.long
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(4670, id="it draws the key of a failed call for another item"),
        pytest.param(9153, id="it draws the key of a call that a retry has moved"),
    ],
)
def test_workers_that_once_had_wrong_keys(seed):
    """That depends on which worker is faster, so the job runs several times."""
    assert check_runs([seed] * 8)["retries"]


BREAKS = {
    "equal calls match in order": (
        "_equal_call",
        lambda _, __, known: next(iter(known.equal), None),
    ),
    "every new call belongs to the repair": ("_belongs", lambda *_: True),
    "no call stands for a finished one": ("_rivals", lambda *_: iter(())),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BREAKS)
def test_the_property_notices_a_broken_rule(name, monkeypatch):
    """Each part of the rule is needed."""
    monkeypatch.setattr(Matching, *BREAKS[name])
    with pytest.raises((AssertionError, ExceptionGroup)):
        check_runs(range(80))
    assert LEDGER.wrong


def campaign(check, seeds, size):
    """Yields the seeds that fail, and then the tally of the others."""
    tally = Counter()
    while seeds:
        try:
            tally += check(seeds[:size])
            seeds = seeds[size:]
        except (AssertionError, ExceptionGroup):
            yield f"FAILED: {LEDGER.job} {LEDGER.wrong}"
            seeds = range(LEDGER.job.seed + 1, seeds.stop)
    yield str(dict(tally))


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    first, size = map(int, sys.argv[1:3])
    for each in (check_scripts, check_runs):
        for line in campaign(each, range(first, first + size), 100):
            print(each.__name__, line, flush=True)  # noqa: T201
