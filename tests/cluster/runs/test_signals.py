"""Signals to runs and queries of runs."""

import logging

import pytest
import trio

import flowactor as fa
from flowactor.machine.replies import RunStatus
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.runs.collecting import Collect
from tests.cluster.workflows import gated


@fa.workflow(version=1)
class Late:
    """Waits for its signal only after a step."""

    def __init__(self) -> None:
        self.word = ""

    async def run(self) -> str:
        await gated("before")
        await fa.wait_condition(lambda: self.word)
        return self.word

    @fa.signal
    def say(self, word: str) -> None:
        self.word = word


@fa.workflow(version=1, standby="cold")
class Cold(Collect):
    async def run(self, count: int) -> list[int]:
        await fa.wait_condition(lambda: len(self.got) >= count)
        return self.got


@fa.workflow(version=1)
class Talks:
    async def run(self, words: list[str]) -> str:
        fa.logger.info("begins")
        for word in words:
            fa.logger.info("says %s", await gated(word))
        fa.logger.info("ends")
        return words[-1]


APP = fa.App([Cold, Collect, Late, Talks])


@pytest.mark.long
@pytest.mark.parametrize("count", [100, pytest.param(1000, marks=pytest.mark.long)])
async def test_signals_in_order(tmp_path, autojump_clock, count):
    """One client sends 1,000 signals (100 by default) while the leader is killed twice. Each is
    handled once, in order.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Collect.run, count, id="ordered")
        async with fa.connect(
            "memory:1,memory:2,memory:3", transport=c.wires.transport("memory:9")
        ) as client:
            mine = client.get_handle("ordered", result_type=list[int])
            for number in range(count):
                if number in {3 * count // 10, 7 * count // 10}:
                    leader = await c.settle()
                    c.kill(leader)
                    await c.dead(leader)
                    await c.start(leader)
                await mine.signal(Collect.give, number)
            assert await mine.result() == list(range(count))
        assert run.run_id


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_signal_before_wait(tmp_path, autojump_clock, size):
    """A signal that arrives before the code waits for it, or before the run has started, is kept
    and delivered.
    """
    async with cluster(tmp_path, APP, size) as c:
        run = await c.client(1).start(Late.run)
        await run.signal(Late.say, "early")
        await c.until(lambda: OUTSIDE.count("before"), "the step runs")
        OUTSIDE.open("before")
        assert await run.result() == "early"


@pytest.mark.long
async def test_signal_to_a_parked_run(tmp_path, autojump_clock):
    """No running node has the code of a parked run, so its signals cannot be checked and are
    refused. Once the code is back, they are delivered.
    """
    async with cluster(tmp_path, {1: APP, 2: fa.App([Collect]), 3: fa.App([Collect])}) as c:
        run = await c.client(1).start(Late.run)
        await c.until(lambda: OUTSIDE.count("before"), "the step runs")
        c.kill(1)
        await c.dead(1)
        await c.until(lambda: c.owner(run) == 0, "no node can own the run")
        seen = c.client(2).get_handle(run.id, result_type=str)
        assert (await seen.describe()).status is RunStatus.PARKED
        with pytest.raises(fa.FlowactorError):
            await (
                fa.Client(c.client(2)._sender._channel, request_timeout=3)
                .get_handle(run.id)
                .signal("say", "unchecked")
            )
        OUTSIDE.open("before")
        await c.start(1)
        await c.settle()
        await seen.signal("say", "checked")
        assert await seen.result() == "checked"


@pytest.mark.long
async def test_signal_to_a_closed_run(tmp_path, autojump_clock):
    """A signal to a closed or unknown run is an error, and changes nothing."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Collect.run, 0)
        assert await run.result() == []
        before = await run.history()
        for number in c.running:
            with pytest.raises(fa.AlreadyClosed, match="completed"):
                await c.client(number).get_handle(run.id).signal(Collect.give, 1)
            with pytest.raises(fa.NotFound, match="nowhere"):
                await c.client(number).get_handle("nowhere").signal(Collect.give, 1)
        assert await run.history() == before


@pytest.mark.long
async def test_query_is_readonly(tmp_path, autojump_clock):
    """Queries return the current state on every node, while the run waits and after its end. A
    query that changes the run fails, and the history stays the same.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Collect.run, 3)
        for number in (10, 20):
            await run.signal(Collect.give, number)
        for ended in (False, True):
            if ended:
                await run.signal(Collect.give, 30)
                assert await run.result() == [10, 20, 30]
            before = await run.history()
            for number in c.running:
                seen = c.client(number).get_handle(run.id)
                assert await seen.query(Collect.total) == (60 if ended else 30)
                assert await seen.query(Collect.above, 15) == ([20, 30] if ended else [20])
                for spoiling in (Collect.spoil, Collect.rename, Collect.act):
                    with pytest.raises(fa.ReadOnlyViolation):
                        await seen.query(spoiling)
                assert await seen.query(Collect.total) == (60 if ended else 30)
            assert await run.history() == before


@pytest.mark.long
async def test_query_sees_own_signals(tmp_path, autojump_clock):
    """After a signal, a query at any other node includes it."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Collect.run, 1000)
        for number in range(30):
            sender, asker = c.client(1 + number % 3), c.client(1 + (number + 1) % 3)
            await sender.get_handle(run.id).signal(Collect.give, 1)
            assert await asker.get_handle(run.id).query(Collect.total) == number + 1


async def test_unknown_queries_and_arguments(tmp_path, autojump_clock):
    """The error for an unknown query or signal lists the known ones, and the error for a wrong
    argument names it. The run is not affected.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Collect.run, 1)
        for number in c.running:
            seen = c.client(number).get_handle(run.id)
            with pytest.raises(
                fa.NotFound, match=r"'nothing'.*above, act, rename, spoil, stumble, total"
            ):
                await seen.query("nothing")
            with pytest.raises(fa.NotFound, match=r"'nothing'.*give"):
                await seen.signal("nothing", 1)
            with pytest.raises(fa.InvalidInput, match="limit"):
                await seen.query_json("above", '["high"]')
            with pytest.raises(fa.InvalidInput, match="number"):
                await seen.signal_json("give", '["one"]')
            with pytest.raises(fa.InvalidInput):
                await seen.query("total", 1, 2)
        assert (await run.describe()).status is RunStatus.RUNNING
        await run.signal(Collect.give, 1)
        assert await run.result() == [1]


@pytest.mark.long
async def test_query_that_raises(tmp_path, autojump_clock):
    """The caller gets the error of a query's code as ``QueryFailed``, in process and over a
    connection, which stays open.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Collect.run, 1)
        async with fa.connect("memory:2", transport=c.wires.transport("memory:9")) as client:
            begun = trio.current_time()
            for asker in (c.client(1), client):
                seen = asker.get_handle(run.id)
                with pytest.raises(fa.QueryFailed, match="query stumble: ValueError: over nothing"):
                    await seen.query(Collect.stumble)
                assert await seen.query(Collect.total) == 0
            assert trio.current_time() - begun < 1


@pytest.mark.long
async def test_query_of_a_cold_run_at_any_node(tmp_path, autojump_clock):
    """Only the owner executes a cold run, but every node answers queries. The run survives its
    owner.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(2).start(Cold.run, 2)
        await run.signal(Cold.give, 5)
        for number in c.running:
            assert await c.client(number).get_handle(run.id).query(Cold.total) == 5
        owner = c.owner(run)
        c.kill(owner)
        await c.dead(owner)
        other = c.running[0]
        seen = c.client(other).get_handle(run.id, result_type=list[int])
        assert await seen.query(Cold.total) == 5
        await seen.signal(Cold.give, 6)
        assert await seen.result() == [5, 6]


@pytest.mark.long
async def test_query_while_the_run_has_no_owner(tmp_path, autojump_clock):
    """Until the lease of a dead owner ends, the other nodes answer queries from the committed
    state.
    """
    async with cluster(tmp_path, APP) as c:
        owner = next(number for number in c.running if number != c.leader())
        run = await c.client(owner).start(Collect.run, 100)
        await run.signal(Collect.give, 5)
        await c.converge()
        c.kill(owner)
        begun = trio.current_time()
        for number in c.running:
            if number != owner:
                assert await c.client(number).get_handle(run.id).query(Collect.total) == 5
        assert trio.current_time() - begun < 1
        await c.dead(owner)


@pytest.mark.long
async def test_workflow_logs_appear_once(tmp_path, autojump_clock, caplog):
    """Lines that workflow code logs appear once, although standbys, restarted nodes and new owners
    execute the code again.
    """
    caplog.set_level(logging.INFO, "flowactor.run")
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Talks.run, ["a", "b"])
        await c.until(lambda: OUTSIDE.count("a"), "the first word is said")
        for number in (2, 3):
            c.kill(number)
            await c.dead(number)
            await c.start(number)
            await c.settle()
        OUTSIDE.open("a")
        await c.until(lambda: OUTSIDE.count("b"), "the second word is said")
        owner = c.owner(run)
        c.kill(owner)
        await c.dead(owner)
        OUTSIDE.open("b")
        await c.start(owner)
        await c.settle()
        assert await c.client(2).get_handle(run.id).result() == "b"
        lines = [record.getMessage() for record in caplog.records if record.name == "flowactor.run"]
        assert lines == ["begins", "says a", "says b", "ends"]
        assert {
            record.workflow_id for record in caplog.records if record.name == "flowactor.run"
        } == {run.id}
