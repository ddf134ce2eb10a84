"""A retry that cannot tell whether a call repeats finished work asks the operator."""

import pytest
import trio

import flowactor as fa
from flowactor.levels import CHECKED_RETRIES
from flowactor.testing import assert_replays
from tests.features.repair.invoice_jobs import (
    APP,
    COUNTED,
    counted,
    invoices,
    keyed,
    prepared,
    summarized,
    tenants,
)
from tests.features.repair.payroll_jobs import KEYS, failed, node, payroll
from tests.features.repair.retrying import settled
from tests.features.repair.workflows import BROKEN, counts
from tests.released.recordings import recording

__all__ = ["node"]
LONG = pytest.mark.long


async def question(run):
    assert await settled(run) is fa.RunStatus.PARKED
    return (await run.describe()).reason


async def test_each_decision_applies_to_the_call_that_was_named(node, autojump_clock):
    """A plain resume, or a decision about another call, changes nothing."""
    async with node(APP) as client:
        run = await (await failed(client, "a", invoices, list("abcd"))).fork()
        reason = await question(run)
        assert reason.startswith("the retry needs a decision about next_number\n")
        assert "reuse to give it the result of the failed run's next_number, or rerun" in reason
        problems = (await client.cluster.view(everywhere=True)).problems
        (problem,) = (each for each in problems if each.kind == "parked_runs")
        assert problem.summary.endswith("a decision about next_number")
        assert "`flowactor reuse`" in problem.advice
        assert_replays(APP, await run.export())
        assert await run.resume()
        assert await question(run) == reason
        assert not await run.decide("reuse", call="next_number#1")
        with pytest.raises(fa.InvalidInput, match="'reuse' or 'rerun'"):
            await run.decide("skip")
        assert await run.decide("rerun", call="next_number#0")
        assert "about next_number#1\n" in await question(run)
        assert await run.decide("reuse", call="next_number", remaining=True)
        numbers = await run.result()
        assert sorted(numbers, key=numbers.get) == list("bcda")
        assert counts("abcd") == [1] * 4
        events = await run.history()
        assert sum(event.kind == "call_decided" for event in events) == 2


@LONG
async def test_a_decision_for_the_remaining_calls_stops_at_the_next_repair(node, autojump_clock):
    """It also survives the replay that follows each question."""
    async with node(APP) as client:
        run = await (await failed(client, "ad", invoices, list("abcdef"))).fork()
        for choice, remaining in (("rerun", False), ("reuse", True), ("rerun", False)):
            await question(run)
            await run.decide(choice, remaining=remaining)
        numbers = await run.result()
        assert sorted(numbers, key=numbers.get) == list("bcefad")


@LONG
async def test_parking_waits_for_the_steps_of_other_branches(node, autojump_clock):
    """Otherwise the decision would start them again."""
    async with node(APP) as client:
        run = await (await failed(client, "a", invoices, list("abc"), True)).fork()
        for choice in ("rerun", "rerun", "reuse", "reuse"):
            await trio.sleep(40)
            await question(run)
            await run.decide(choice)
        assert len(set((await run.result()).values())) == 3
        assert counts(["slow begins"]) == [1]


@LONG
async def test_a_call_that_is_rerun_gets_an_unused_random_value(node, autojump_clock):
    """It keeps that value if it fails and is retried, and later calls keep theirs."""
    async with node(APP) as client:
        run = await failed(client, "a", keyed, list("abc"))
        BROKEN.add("paid a")
        run = await run.fork(keys="new")
        assert "random value" in await question(run)
        await run.decide("rerun")
        assert "first ran without the work" in await question(run)  # the next item's payment
        await run.decide("reuse")
        assert await settled(run) is fa.RunStatus.FAILED
        BROKEN.clear()
        assert len(set((await (await run.fork(keys="new")).result()).values())) == 3
        assert counts(["debit paid a", "paid a", "paid b", "paid c"]) == [1] * 4


@LONG
async def test_a_closure_whose_data_has_changed_is_not_reused(node, autojump_clock):
    """Its arguments are the same."""
    async with node(APP) as client:
        run = await (await failed(client, "a", summarized, list("ab"))).fork()
        assert "about summary\n" in await question(run)
        await run.decide("rerun")
        assert await run.result() == 2


@LONG
async def test_many_retries_are_decided_at_once(node, autojump_clock):
    """The question shows the values of both calls. Runs without a question are unchanged."""
    async with node(APP) as client:
        for names in ("ab", "cd"):
            await failed(client, names[0], payroll, list(names), True, id=names)
        await trio.sleep(1)
        assert await client.select().fork(keys="new") == 2
        assert "The earlier call had: 'b'" in await question(client.get_handle("ab"))
        await question(client.get_handle("cd"))
        assert await client.select().decide("reuse", call="other") == 0
        assert await client.select().decide("reuse", call="pay", remaining=True) == 2
        assert await client.get_handle("cd").result() == ["C", "D"]
        assert counts("abcd") == [1] * 4


@LONG
async def test_matching_by_arguments_never_asks(node, autojump_clock):
    """Each later call takes the first equal result, also in a bulk operation."""
    async with node(APP) as client:
        run = await failed(client, "a", invoices, list("abc"), id="x")
        with pytest.raises(fa.InvalidInput, match="must be 'strict' or 'arguments'"):
            await run.fork(matching="order")
        assert await client.select().fork(matching="arguments") == 1
        numbers = await client.get_handle("x").result()
        assert sorted(numbers, key=numbers.get) == list("abc")


@recording(APP, level=CHECKED_RETRIES - 1)
async def failures_without_notes(c):
    await failed(c.client(1), "b", tenants, list("abc"), id="old")
    await failed(c.client(1), "x", payroll, list("xyz"), id="named")
    return counts("abc")


@LONG
async def test_the_retry_of_an_older_run_is_safe(tmp_path, autojump_clock):
    """Its history has no contexts, so the retry asks."""
    async with failures_without_notes.upgraded(tmp_path) as c:
        client = c.client(1)
        assert await (await client.get_handle("named").fork()).result() == list("XYZ")
        run = await client.get_handle("old").fork()
        for choice in ("rerun", "reuse"):
            await question(run)
            await run.decide(choice)
        assert await run.result() == {"a": "A", "b": "B", "c": "C"}
        before = failures_without_notes.facts()["result"]
        assert [sum(both) for both in zip(before, counts("abc"), strict=True)] == [1] * 3


@pytest.mark.parametrize("broken", ["b", pytest.param("a", marks=LONG)])
async def test_inherited_events_and_reused_results_count_as_replayed(node, autojump_clock, broken):
    """A metric under ``if not fa.is_replaying()`` counts each payment once."""
    COUNTED.clear()
    async with node(APP) as client:
        await (await (await failed(client, broken, counted, list("abc"))).fork()).result()
        assert sorted(COUNTED) == ["a", "b", "c", "start"]


@LONG
@pytest.mark.parametrize("options", [{}, {"matching": "arguments"}, {"before": "pay#0"}])
async def test_a_step_that_a_retry_has_moved_is_resumed_again(node, autojump_clock, options):
    """The first retry calls ``pay#1`` before ``pay#0``, which has the checkpoint."""
    async with node(APP) as client:
        run = await failed(client, ["prepare a", "b"], prepared, list("ab"))
        BROKEN.add("b")
        await question(run := await run.fork(keys="new"))
        await run.decide("rerun")
        assert await settled(run) is fa.RunStatus.FAILED
        BROKEN.clear()
        assert await (await run.fork(keys="new", **options)).result() == {"a": "A", "b": "B"}
        assert counts(["debit a", "debit b", "a", "b"]) == [1] * 4
        assert len(KEYS["b"]) == 1
