"""A retry does not repeat the work that its run, the run's children or its forks have finished."""

import logging
from dataclasses import make_dataclass

import pytest
import trio

import flowactor as fa
from flowactor.machine.requests import ClaimRetry
from tests.cluster.harness import cluster
from tests.features.repair.payroll_jobs import (
    APP,
    KEYS,
    _debit,
    by_cheque,
    failed,
    nested,
    node,
    payroll,
    rendering,
    with_fallback,
)
from tests.features.repair.workflows import BROKEN, Line, Parent, counts

__all__ = ["node"]

LONG = pytest.mark.long


@pytest.mark.parametrize("broken", ["bd", pytest.param("ac", marks=LONG)])
async def test_errors_that_are_raised_last(node, autojump_clock, caplog, broken):
    """Every failed step keeps its checkpoints and its original key. The run logs what it reuses."""
    async with node() as client:
        run = await failed(client, broken, payroll, list("abcde"))
        with caplog.at_level(logging.WARNING):
            assert await (await run.fork()).result() == list("ABCDE")
        assert counts("abcde") == counts(f"debit {name}" for name in "abcde") == [1] * 5
        assert [len(keys) for keys in KEYS.values()] == [1] * 5
        assert "the retry does not run pay#" in caplog.text


@LONG
async def test_before_repeats_the_later_calls(node, autojump_clock):
    """That is what the caller has asked for."""
    async with node() as client:
        run = await failed(client, "b", payroll, list("abc"))
        await (await run.fork("pay#1")).result()
        assert counts("abc") == [1, 1, 2]


@LONG
async def test_other_arguments_make_another_call_and_a_warning(node, autojump_clock, caplog):
    """With ``matching="arguments"``, as before level 9."""
    async with node() as client:
        run = await failed(client, "a", payroll, list("ab"), True)
        await trio.sleep(1)
        await (await run.fork(matching="arguments", keys="new")).result()
        assert counts("ab") == [1, 2]
        assert "runs pay#1 as a new call" in caplog.text
        assert "differ from those of pay#1, which had finished" in caplog.text


@LONG
async def test_calls_that_on_failure_may_have_undone_are_named(node, autojump_clock, caplog):
    """It does not say which calls it compensates, and this kind of retry never asks."""
    async with node() as client:
        run = await failed(client, "b", with_fallback)
        await (await run.fork(matching="arguments", keys="new")).result()
        assert counts(["charge", "refund"]) == [2, 1]
        assert "repeats work, which had finished, but may have been undone" in caplog.text


def shop(*fields):
    order = make_dataclass("Order", [("name", str), *fields])
    order.__module__, globals()["Order"] = __name__, order

    @fa.step(name="checkout", retry=fa.FAIL_ON_ERROR)
    async def checkout(given: order) -> None:
        await fa.compute("debit", _debit, given.name)
        if given.name in BROKEN:
            raise KeyError(given.name)

    @fa.workflow(name="buy")
    async def buy() -> None:
        failure = None
        try:
            await checkout(order("a"))
        except KeyError as error:
            failure = error
        await checkout(order("b"))
        if failure:
            raise failure

    return fa.App([buy])


@LONG
@pytest.mark.parametrize("before", [None, "checkout#0"])
async def test_a_new_field_does_not_change_a_call(node, autojump_clock, before):
    """The failed call keeps its checkpoints, and the finished one its result."""
    async with node(shop()) as client:
        await failed(client, "a", "buy", id="order")
    async with node(shop(("note", str, ""))) as client:
        run = await client.get_handle("order").fork(before)
        if not before:  # two calls in a row do not show a loop, so the second is a closing call
            with pytest.raises(fa.DeterminismViolation, match="first ran without the work"):
                await run.result()
            await run.decide("reuse")
        await run.result()
    assert counts(["debit a", "debit b"]) == [1, 2 if before else 1]


async def test_a_repaired_run_is_not_retried(node, autojump_clock):
    """A bulk operation leaves it unchanged."""
    async with node() as client:
        run = await failed(client, "a", Line.run, ["a"], id="x")
        await (await run.fork(id="trial")).result()
        with pytest.raises(fa.InvalidInput, match=r"already retried.*'trial' \(run .*completed"):
            await run.fork()
        assert await client.select().fork() == 0
        assert counts("a") == [2]


@LONG
@pytest.mark.parametrize("fails_at", [[""], ["b"], ["b", ""], ["b", "c"]], ids="-".join)
async def test_a_run_remembers_its_deleted_fork(node, autojump_clock, fails_at):
    """Completed runs often expire before failed ones, and that must not invite a second retry."""
    async with node() as client:
        keep = fa.Retention(completed=5)
        runs = [await failed(client, "a", Line.run, list("abc"), id="x", retention=keep)]
        for name in fails_at:
            BROKEN.add(name)
            runs.append(await runs[-1].fork())
            await runs[-1].wait()
            BROKEN.clear()
        done, last, is_repaired = counts("abc"), runs.pop(), not fails_at[-1]
        if is_repaired:
            await trio.sleep(7)
        else:
            await last.delete()
        assert await client.select(status="failed", repaired=is_repaired).count() == len(runs)
        for run in runs:
            assert (await run.describe()).fork_status == ("completed" if is_repaired else "failed")
            for name in (None, "other"):
                with pytest.raises(fa.InvalidInput, match=r"already retried.*has been deleted"):
                    await run.fork(id=name)
        assert (await client.select().fork(), counts("abc")) == (0, done)
        await (await runs[0].fork("@failure")).result()


@LONG
async def test_a_run_that_expires_with_its_fork_leaves_no_note(tmp_path, autojump_clock):
    """The same entry may delete the fork first, and then its origin."""
    async with cluster(tmp_path, APP, 1) as c:
        keep = fa.Retention(completed=2, failed=3)
        run = await failed(c.client(1), "a", Line.run, ["a"], retention=keep)
        await (await run.fork()).result()
        await c.stop(1)
        await trio.sleep(5)
        await c.start(1)
        await trio.sleep(5)
        assert await c.client(1).select().count() == 0
        assert c.node(1).group.machine.lineage.noted_fork(run.run_id) is None


@LONG
@pytest.mark.parametrize("trial_fails_at", "ab")
async def test_a_bulk_retry_continues_a_run_and_its_fork_once(node, autojump_clock, trial_fails_at):
    """Both have failed, so both are selected."""
    async with node() as client:
        run = await failed(client, "a", Line.run, list("abc"), id="x")
        BROKEN.add(trial_fails_at)
        await (await run.fork(id="trial")).wait()
        BROKEN.clear()
        assert await client.select().fork() == 1
        await client.get_handle("trial").result()
        assert await client.select().fork() == 0
        assert counts("c") == [1]


@LONG
async def test_only_the_newest_fork_is_retried(node, autojump_clock):
    """A fork that has finished nothing does not stand in the way of its origin."""
    async with node() as client:
        run = await failed(client, "a", Line.run, list("ab"), id="x")
        BROKEN.update("ab")
        await (first := await run.fork(id="first")).wait()
        BROKEN.remove("a")
        await (second := await run.fork(id="second")).wait()
        BROKEN.clear()
        with pytest.raises(fa.InvalidInput, match=r"finished work in 'second'.*retry that run"):
            await run.fork()
        with pytest.raises(fa.InvalidInput, match=r"its origin was retried again.*'second'"):
            await first.fork()
        assert await (await second.fork()).result() == list("ab")
        assert counts("ab") == [3, 2]


@LONG
async def test_a_child_that_fails_again_is_not_restarted(node, autojump_clock):
    """Its fork is open when the parent's retry is planned, and has failed when that begins."""
    app = fa.App([Line, Parent], queues=[fa.Queue("q", concurrency=1)])
    async with node(app) as client:
        run = await failed(client, "b", Parent.run, ["b"], queue="q")
        await client.start(Line.run, ["ahead"], 10, queue="q")
        BROKEN.add("b")
        await client.get_handle("b").fork()
        assert (await (await run.fork()).wait()).status is fa.RunStatus.FAILED
        assert counts(["b0", "b"]) == [1, 2]


async def test_a_retry_continues_the_children_that_have_failed(node, autojump_clock):
    """Grandchildren and cancelled siblings keep their finished steps too, in every retry."""
    async with node() as client:
        run = await failed(client, "b", nested, list("abc"))
        await trio.sleep(10)
        BROKEN.add("b")
        run = await run.fork()
        assert (await run.wait()).status is fa.RunStatus.FAILED
        BROKEN.clear()
        await trio.sleep(10)
        await (await run.fork()).result()
        assert counts(["a0", "a", "b0", "b", "c0"]) == [1, 1, 1, 3, 1]


@LONG
async def test_a_child_is_not_continued_if_its_parent_may_have_undone_it(node, autojump_clock):
    """The refusal changes nothing, and its advice works."""
    async with node() as client:
        run = await failed(client, "b", nested, ["b"], True)
        with pytest.raises(fa.InvalidInput, match=r"repeat work in 'b'.*Retry the child first"):
            await run.fork()
        assert len((await client.list()).runs) == 3
        await client.get_handle("middle").fork(keys="new")
        await run.fork(keys="new")
        for _ in range(3):  # each of these runs asks about the cleanup
            await trio.sleep(2)
            await client.select().decide("reuse")
        await client.get_handle(run.id).result()
        assert counts(["b0", "b"]) == [1, 2]


@LONG
async def test_another_run_with_the_id_of_a_child_is_not_retried(node, autojump_clock):
    """It may have another input."""
    async with node() as client:
        run = await failed(client, "b", Parent.run, ["b"])
        await failed(client, "y", Line.run, list("xy"), id="b", if_closed="replace")
        with pytest.raises(fa.InvalidInput, match="child 'b' from the beginning"):
            await run.fork()
        assert counts("y") == [1]


@LONG
async def test_a_deleted_child_may_have_finished_work(node, autojump_clock):
    """The retry does not guess."""
    async with node() as client:
        run = await failed(client, "b", Parent.run, ["b"])
        await client.get_handle("b").delete()
        with pytest.raises(fa.InvalidInput, match="'b' had finished before it was deleted"):
            await run.fork()


@pytest.mark.parametrize(
    ("how", "deleted"),
    [
        ("alone", [2, 0, 0]),
        pytest.param("branches", [2, 2, 0], marks=LONG),
        pytest.param("collected", [2, 0, 1], marks=LONG),
    ],
)
async def test_a_retry_cleans_up_again(node, autojump_clock, how, deleted):
    """That includes a cancelled branch, but not an item that was finished after the error."""
    async with node() as client:
        run = await (await failed(client, "a", rendering, how)).fork(keys="new")
        with pytest.raises(fa.DeterminismViolation, match="while it was handling an error"):
            await run.result()
        await run.decide("reuse")
        await run.result()
        assert counts(["delete a", "delete slow", "delete c"]) == deleted


@LONG
@pytest.mark.parametrize(("names", "broken"), [("ab", "ab"), ("b", ["b", "letter b"])])
async def test_a_fallback_is_not_cleanup(node, autojump_clock, names, broken):
    """The run has failed with another error, or the fallback itself has failed halfway."""
    async with node() as client:
        run = await failed(client, broken, by_cheque, list(names))
        BROKEN.add("b")
        run = await run.fork(keys="new")
        with pytest.raises(fa.DeterminismViolation, match="while it was handling an error"):
            await run.result()
        await run.decide("reuse")
        await run.result()
        assert counts(["cheque b", "letter b"]) == [1, 1]


@pytest.mark.parametrize("other", ["right", pytest.param("x", marks=LONG)])
async def test_only_one_of_two_simultaneous_retries_starts(node, autojump_clock, other):
    """Both pass the client's check before either has started."""
    outcomes = []

    async def retry(run, name):
        try:
            outcomes.append(await (await run.fork(id=name)).result())
        except fa.InvalidInput as error:
            outcomes.append(str(error))

    async with node() as client:
        run = await failed(client, "a", Line.run, list("ab"), id="x")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(retry, run, "left")
            nursery.start_soon(retry, run, other)
        assert counts("b") == [1]
        assert sum("is already being retried as" in each for each in outcomes) == 1


@LONG
@pytest.mark.parametrize("is_taken", [False, True])
async def test_a_retry_that_ended_after_its_claim_can_be_repeated(node, autojump_clock, is_taken):
    """If another run has taken its id since, the repetition frees the run for other ids."""
    async with node() as client:
        run = await failed(client, "a", Line.run, list("ab"), id="x")
        await client._sender.change(ClaimRetry("x", run.run_id, "Line", "trial"))
        with pytest.raises(fa.InvalidInput, match="repeat it with id='trial'"):
            await run.fork()
        if is_taken:
            await client.start(Line.run, ["z"], id="trial")
            with pytest.raises(fa.AlreadyExists):
                await run.fork(id="trial")
        assert await (await run.fork(id=None if is_taken else "trial")).result() == list("ab")
