"""A fork keeps what succeeded, and does the rest."""

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.client.forks.planning import fork_request
from tests.features.repair.failed_runs import failed
from tests.features.repair.workflows import (
    BROKEN,
    Careful,
    Dice,
    Fan,
    Line,
    Parent,
    Rounds,
    Talker,
    counts,
    work,
)


@pytest.mark.long
async def test_a_fork_goes_on_from_the_step_that_failed(nodes, autojump_clock):
    """It takes over the id, and both runs name each other."""
    async with nodes(3) as c:
        run = await failed(c.client(1), "d", Line.run, list("abcde"), id="x")
        fork = await run.fork()
        assert await fork.result() == await c.client(2).get_handle("x").result() == list("abcde")
        assert counts("abcde") == [1, 1, 1, 2, 1]
        assert (await fork.describe()).repair.forked_from.run_id == run.run_id
        assert (await run.describe()).repair.replaced_by == fork.run_id
        assert await fork.query(Line.seen) == list("abcde")
        with pytest.raises(fa.AlreadyExists, match="fork that one"):
            await run.fork()
        await c.converge()


@pytest.mark.long
async def test_mended_code_may_call_something_else(nodes, autojump_clock):
    """But only from the fork's point on. A fork that is refused changes nothing."""
    async with nodes() as c:
        run = await failed(c.client(1), "d", Line.run, list("ad"), 0, 0)
        assert await (await run.fork(version=2, keys="new")).result() == ["a", "D"]
        run = await failed(c.client(1), "e", Line.run, list("de"), 0, 0)
        with pytest.raises(fa.DeterminismViolation, match="before an earlier step"):
            await run.fork(version=2)
        assert await (await run.fork("work#0", version=2, keys="new")).result() == ["D", "e"]


@pytest.mark.long
async def test_forks_in_any_group_keep_seed_and_start(nodes, autojump_clock):
    """So do forks of forks. Their code sees its own ids from the fork's point on."""
    async with nodes(groups=2) as c:
        run = await c.client(1).start(Dice.run)
        result = await run.result()
        for number, before in enumerate(["work#1", work, ((), "work", 1), "work"] * 2):
            run = await run.fork(before, id=f"fork-{number}")
            assert await run.result() == [*result[:3], run.run_id]
        assert counts([result[0], "a", "b"]) == [1, 5, 9]


@pytest.mark.long
async def test_branches_keep_their_results(nodes, autojump_clock):
    """The one that failed runs again, and so does the one that was cancelled for it."""
    async with nodes() as c:
        run = await failed(c.client(1), "b", Fan.run, list("abc"))
        fork = await run.fork()
        assert await fork.result() == list("abc")
        assert counts("abc") == [1, 2, 2]
        assert await (await fork.fork(work)).result() == list("abc")
        assert counts("abc") == [1, 2, 3]


@pytest.mark.long
async def test_the_failure_is_the_one_that_ended_the_run(nodes, autojump_clock):
    """Not one that was handled, nor the clean-up. Deadlines begin again."""
    async with nodes() as c:
        BROKEN.add("optional")
        run = await failed(c.client(1), "b", Careful.run, timeout=20)
        await trio.sleep(30)
        run = await run.fork(keys="new")
        with pytest.raises(fa.DeterminismViolation, match="while it was handling an error"):
            await run.result()
        await run.decide("reuse")
        assert await run.result() == "b"
        assert counts(["optional", "a", "b", "clean"]) == [1, 1, 2, 2]


@pytest.mark.long
@pytest.mark.parametrize("end", ["cancel", "terminate"])
async def test_a_run_that_was_stopped_goes_on(nodes, autojump_clock, end):
    """While it is open, a fork needs another id."""
    async with nodes() as c:
        run = await c.client(1).start(Line.run, list("ab"), 0, 5)
        await trio.sleep(1)
        with pytest.raises(fa.AlreadyExists, match="terminate it first"):
            await run.fork()
        await getattr(run, end)()
        await run.wait()
        assert await (await run.fork()).result(9.5) == list("ab")
        assert counts("ab") == [1, 1]


@pytest.mark.long
async def test_acknowledged_signals_and_updates_reach_the_fork(nodes, autojump_clock):
    """Those before its point and those after it, each once."""
    async with nodes() as c:
        BROKEN.add("b")
        run = await c.client(1).start(Line.run, list("ab"), 2)
        for name in "12":
            await run.signal(Line.note, f"s{name}")
            await run.update(Line.add, f"u{name}", id=name)
            await trio.sleep(3)
        BROKEN.clear()
        fork = await run.fork()
        assert [await fork.update(Line.add, f"u{name}", id=name) for name in "12"] == [2, 5]
        assert await fork.result() == ["s1", "u1", "a", "s2", "u2", "b"]


@pytest.mark.long
@pytest.mark.parametrize("child_first", [False, True])
async def test_children_that_did_not_complete_start_again(nodes, autojump_clock, child_first):
    """Only on request if they have finished steps. A parent waits for the forks of children."""
    async with nodes(groups=2) as c:
        run = await failed(c.client(1), "b", Parent.run, list("abc"))
        for name in "bc" * child_first:
            await c.client(1).get_handle(name).wait()
            await c.client(1).get_handle(name).fork()
        fork = await (run.fork() if child_first else run.fork("@failure", keys="new"))
        assert await fork.result() == [[f"{name}0", name] for name in "abc"]
        assert counts(["a", "b0", "b", "c0"]) == [1, 2 - child_first, 2, 2 - child_first]


@pytest.mark.long
async def test_promises_and_handles_work_in_a_fork(nodes, autojump_clock):
    """Tokens stay valid, and an actor does not get its message twice."""
    async with nodes(groups=2) as c:
        client = c.client(1)
        BROKEN.add("b")
        run = await client.start(Talker.run)
        await trio.sleep(2)
        one, other = (await run.describe()).calls.promises
        await client.resolve(one.token, "p")
        await run.wait()
        BROKEN.clear()
        fork = await run.fork("@failure")
        assert [await client.resolve(each.token, "p") for each in (one, other)] == [False, True]
        assert await fork.result() == ["1", "p", "p", "c", "hello"]
        assert await client.get_actor("Tally", "t").query("read") == 1


async def test_wrong_forks_are_explained(nodes, autojump_clock):
    """A plan that no interpreter could follow never enters the log."""
    async with nodes() as c:
        run = await c.client(1).start(Line.run, list("ab"))
        await run.result()
        with pytest.raises(fa.InvalidInput, match="name the step"):
            await run.fork()
        with pytest.raises(fa.NotFound, match=r"it has called: .*work"):
            await run.fork("wrok")
        with pytest.raises(fa.InvalidInput, match="must be a step"):
            await run.fork(3)
        for name in ("", "x" * 9999, 7, "Tally/t"):
            with pytest.raises(fa.InvalidInput):
                await run.fork(work, id=name)
        fork = fork_request(await run.export(), "work", "y", "1" * 32, 0)
        for plan in (evolve(fork.plan, kept=()), evolve(fork.plan, kept=fork.plan.kept * 2)):
            with pytest.raises(fa.InvalidInput, match="from its start"):
                await c.client(1)._sender.change(evolve(fork, plan=plan))


@pytest.mark.long
@pytest.mark.parametrize("broken", ["b", "b0"])
async def test_a_run_that_has_continued_as_new_is_forked(nodes, autojump_clock, broken):
    """The fork continues as new in its turn."""
    async with nodes() as c:
        run = await failed(c.client(1), broken, Rounds.run, list("abc"))
        assert await (await run.fork()).result() == "done"
        assert sorted(counts(["a0", "a", "b0", "b", "c0", "c"])) == [1, 1, 1, 1, 1, 2]
