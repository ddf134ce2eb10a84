"""A paused run stands still, and loses nothing."""

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import OUTSIDE
from tests.features.messages.conftest import add_group
from tests.features.repair.workflows import BROKEN, Line, Queue, Tally, counts


@pytest.mark.long
async def test_the_step_under_way_is_recorded_and_outlives_its_owner(nodes, autojump_clock):
    """Owner and epoch stay until the owner dies. Queries are answered meanwhile."""
    async with nodes(3) as c:
        await c.client(1).start(Line.run, ["a", "b"], 2, id="x")
        run = c.client(2).get_handle("x")
        await trio.sleep(1)
        assert [await run.pause("why"), await run.pause()] == [True, False]
        await run.signal(Line.note, "n")
        await trio.sleep(3)
        view = await run.describe()
        assert (view.paused, view.repair.note, view.owner, view.epoch) == (True, "why", c.ids[0], 1)
        assert (view.status, view.steps, await run.query(Line.seen)) == (
            fa.RunStatus.RUNNING,
            (),
            [],
        )
        c.kill(1)
        await trio.sleep(15)
        assert counts("ab") == [1, 0]
        assert [await run.resume(), await run.resume()] == [True, False]
        assert await run.result() == ["n", "a", "b"]
        assert counts("ab") == [1, 1]


@pytest.mark.long
async def test_timers_retries_and_updates_wait_through_a_move(nodes, autojump_clock):
    """What fell due meanwhile happens at once after the pause."""
    BROKEN.add("flaky")
    async with nodes() as c:
        client = c.client(1)
        runs = [await client.start(Line.run, ["a"], 0, 4, id=f"s{n}") for n in range(4)]
        runs += [await client.start(Line.run, ["flaky"], n / 2, id=f"f{n}") for n in range(4)]
        await trio.sleep(0.7)
        for run in runs:
            await run.pause()
        with pytest.raises(fa.DeadlineExceeded):
            await runs[4].update(Line.add, "u", id="u", timeout=10)
        with pytest.raises(fa.DeadlineExceeded, match="it is paused"):
            await runs[0].result(1)
        await add_group(c)
        BROKEN.clear()
        assert not await runs[4].retry_now()
        assert [run.paused async for run in client.select()] == [True] * 8
        assert counts(["a", "flaky"]) == [4, 4]
        for run in runs:
            await run.resume()
            await run.result(2)
        assert await runs[4].update_result("u", int) == 1


async def test_steps_that_wait_for_a_slot_do_not_begin(nodes, autojump_clock):
    """One runs and three wait. Each runs once, and a cancellation is final."""
    async with nodes() as c:
        run = await c.client(1).start(Queue.run, list("abcd"))
        await trio.sleep(0.5)
        await run.pause()
        await trio.sleep(12)
        assert len(OUTSIDE.done) == 1
        await run.resume()
        await c.until(lambda: len(OUTSIDE.done) == 4)
        await run.cancel()
        await trio.sleep(6)
        assert (await run.describe()).status is fa.RunStatus.CANCELLED
        assert [OUTSIDE.attempts(name) for name in "abcd"] == [[1]] * 4


@pytest.mark.long
async def test_restarts_in_a_pause_cost_one_attempt(nodes, autojump_clock):
    """The step that was cut off begins again only after the pause."""
    async with nodes() as c:
        run = await c.client(1).start(Line.run, ["a"], 5, id="x")
        await trio.sleep(1)
        await run.pause()
        for _ in range(2):
            c.kill(1)
            await c.dead(1)
            await c.start(1)
            await trio.sleep(3)
        assert OUTSIDE.attempts("a") == [1]
        await c.client(1).get_handle("x").resume()
        await c.client(1).get_handle("x").result()
        assert OUTSIDE.attempts("a") == [1, 2]


@pytest.mark.long
async def test_a_paused_actor_keeps_its_messages(nodes, autojump_clock):
    """It does not become idle in its pause, but after it."""
    async with nodes(seconds=300) as c:
        actor, run = c.client(1).get_actor(Tally, "t"), c.client(1).get_handle("Tally/t")
        await actor.update(Tally.add, 1)
        await run.pause()
        await trio.sleep(65)
        with pytest.raises(fa.DeadlineExceeded):
            await run.update(Tally.add, 2, timeout=2)
        assert await actor.query(Tally.read) == 1
        await run.resume()
        assert await actor.update(Tally.add, 4) == 7
        await run.pause()
        await trio.sleep(65)
        await run.resume()
        await trio.sleep(65)
        assert (await run.describe()).reason == "idle"
        with pytest.raises(fa.InvalidInput, match="keyed actor"):
            await run.fork()
