"""Attempts end with a reason, which decides what follows and appears in the history."""

from contextlib import suppress
from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from flowactor import flows
from flowactor.codec.record_layouts import level_of_fields
from flowactor.extending import Reason, give_reason, mark_transactional
from flowactor.limits import OLDEST_LEVEL
from flowactor.protocol.validation import readable_at
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.upgrading import upgrade

SINGLE = fa.RetryPolicy(maximum_attempts=1)


async def hang_once() -> str:
    if OUTSIDE.bump("body") == 1:
        await trio.sleep_forever()
    return "done"


async def in_transaction() -> str:
    return await hang_once()


async def say_why(reason: int, times: int) -> str:
    if OUTSIDE.bump("body") <= times:
        error = ConnectionError("the database is away")
        give_reason(error, Reason(reason))
        raise error
    return "done"


mark_transactional(in_transaction)
single = fa.step(name="single", retry=SINGLE)(hang_once)
excused = fa.step(name="excused", retry=fa.FAIL_ON_ERROR)(say_why)
excused_once = fa.step(name="excused_once", at_most_once=True)(say_why)


async def compensate() -> str:
    with suppress(ValueError):
        async with fa.saga() as saga:
            saga.on_failure(single)
            raise ValueError("sold out")
    return "done"


HANGING = {
    "compensation": compensate,
    "single": single,
    "fail on error": single.options(retry=fa.FAIL_ON_ERROR),
    "two attempts": single.options(retry=fa.RetryPolicy(maximum_attempts=2)),
    "once": fa.step(retry=SINGLE)(in_transaction),
    "flows.retry": flows.retry(single, flows.linear(1), attempts=2),
    "timeout": single.options(start_to_close=1),
}


@fa.workflow
async def hanging(kind: str) -> str:
    try:
        return await HANGING[kind]()
    except fa.StepError as error:
        return type(error).__name__


@fa.step(retry=SINGLE)
async def hang_at_first() -> None:
    if fa.step_info().attempt == 1:
        OUTSIDE.bump("hanging")
        await trio.sleep_forever()


@fa.workflow
async def twice() -> None:
    await hang_at_first()
    await fa.sleep(30)
    await hang_at_first()


APP = fa.App([twice, hanging, excused, excused_once])


async def reasons(run) -> list[str]:
    return [each.reason for each in await run.history() if each.kind == "attempt_failed"]


async def restarted(nodes):
    nodes.kill(1)
    await nodes.dead(1)
    await nodes.start(1)
    return nodes.client(1).get_handle("run")


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "result", "calls"),
    [
        ("single", "StepOutcomeUnknown", 1),
        ("fail on error", "done", 2),
        ("two attempts", "done", 2),
        ("once", "done", 2),
        ("flows.retry", "done", 2),
        ("compensation", "done", 2),
    ],
)
async def test_a_crash_repeats_all_but_a_single_attempt(
    tmp_path, autojump_clock, kind, result, calls
):
    """A repetition has the same key, and the history says what has become of the attempt."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await nodes.client(1).start(hanging, kind, id="run")
        await nodes.until(lambda: OUTSIDE.count("body"))
        run = await restarted(nodes)
        assert (await run.result(), OUTSIDE.count("body")) == (result, calls)
        assert len(OUTSIDE.keys("body")) == 1
        assert await reasons(run) == ["owner_lost"]


async def test_a_single_attempt_times_out_like_any_other(tmp_path, autojump_clock):
    """Unlike an at-most-once step, it does not have an unknown outcome."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await nodes.client(1).start(hanging, "timeout")
        assert await run.result() == "StepTimedOut"
        [failed] = [each for each in await run.history() if each.reason]
        assert failed.detail.startswith("single attempt 1: (timed_out) ")


@pytest.mark.long
async def test_an_at_most_once_step_outlasts_attempts_that_never_began(tmp_path, autojump_clock):
    """The record of their start is withdrawn, also for a new owner."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await nodes.client(1).start(excused_once.run, Reason.NOT_BEGUN.value, 3, id="run")
        await nodes.until(lambda: OUTSIDE.count("body") == 3)
        await trio.sleep(0.5)
        run = await restarted(nodes)
        assert (await run.result(), await reasons(run)) == ("done", ["not_begun"] * 3)


@pytest.mark.long
async def test_lost_commits_are_counted_with_the_step(tmp_path, autojump_clock):
    """A new process does not begin to count them again."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await nodes.client(1).start(excused.run, Reason.COMMIT_LOST.value, 100, id="run")
        await nodes.until(lambda: OUTSIDE.count("body") == 2)
        await trio.sleep(0.5)
        run = await restarted(nodes)
        with pytest.raises(fa.WorkflowFailed, match="the database is away"):
            await run.result()
        assert await reasons(run) == ["commit_lost"] * 3


@pytest.mark.long
async def test_only_calls_after_an_upgrade_have_a_single_attempt(tmp_path, autojump_clock):
    """The call that was recorded before is repeated, and the same run's next call is not."""
    async with cluster(tmp_path, APP, 1, level=OLDEST_LEVEL) as nodes:
        await nodes.client(1).start(twice, id="run")
        await nodes.until(lambda: OUTSIDE.count("hanging"))
        await upgrade(nodes, 1)
        await trio.sleep(60)
        assert OUTSIDE.count("hanging") == 2
        run = await restarted(nodes)
        with pytest.raises(fa.WorkflowFailed, match="step hang_at_first#1 is unknown"):
            await run.result()
        serve = readable_at(OLDEST_LEVEL, nodes.client(1)._sender.send_as_it_is)
        exported = await fa.Client(SimpleNamespace(request=serve)).get_handle("run").export()
    assert level_of_fields(exported.rows) <= OLDEST_LEVEL


@pytest.mark.long
async def test_an_older_group_does_not_count_such_attempts_either(tmp_path, autojump_clock):
    """Its log has no reasons."""
    async with cluster(tmp_path, APP, 1, level=OLDEST_LEVEL) as nodes:
        run = await nodes.client(1).start(excused.run, Reason.NOT_BEGUN.value, 3)
        assert await run.result() == "done"
        assert level_of_fields((await run.export()).rows) <= OLDEST_LEVEL
