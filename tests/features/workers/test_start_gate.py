"""A worker asks before it begins a step that must not be repeated."""

from contextlib import suppress

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.cluster.attempts.start_records import StartRecords
from flowactor.node.assembly import Assembly
from flowactor.protocol.workers import PAYLOADS, AtGate, Begin, Join, OpenGate
from tests.cluster.harness import OUTSIDE
from tests.features.workers.remote import charge, wire

pytestmark = pytest.mark.long

JOIN = Join("raw", (("gpu", "transfer"),), 1, 60_000, PAYLOADS)


@fa.step(on="gpu", process=True, retry=fa.RetryPolicy(maximum_attempts=1))
def transfer() -> None:
    raise NotImplementedError


@pytest.fixture
def slow_records(monkeypatch):
    """A node learns only after a second that a start is recorded, as with a slow disk."""
    follow = StartRecords.follow

    async def follow_later(*arguments):
        await trio.sleep(1)
        follow(*arguments)

    monkeypatch.setattr(
        StartRecords, "follow", lambda *given: trio.lowlevel.spawn_system_task(follow_later, *given)
    )


@pytest.mark.parametrize(("phase", "begins"), [("finish_drain", True), ("hand_over", False)])
async def test_a_stopping_node_records_no_start_that_it_cannot_announce(
    sites, autojump_clock, monkeypatch, slow_records, phase, begins
):
    """Either the worker is told to begin, or the step still has its attempt after the restart."""
    async with sites(app=fa.App([transfer])) as site:
        await site.nodes.stop(1)
        site.nodes.members[1].drain = 5
        await site.nodes.start(1)
        raw = await site.raw(JOIN)
        await site.client.start(transfer.run)
        begin = await raw.take()
        proceed = getattr(Assembly, phase)
        answers = []

        async def ask_and_proceed(*arguments):
            await raw.send(AtGate(begin.number))
            await trio.sleep(0.1)
            return await proceed(*arguments)

        async def listen():
            with suppress(fa.Unavailable):
                while True:
                    answers.append(await raw.receive())

        with monkeypatch.context() as patch:
            patch.setattr(Assembly, phase, ask_and_proceed)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listen)
                await site.nodes.stop(1)
        assert (OpenGate(begin.number) in answers) == begins
        await site.nodes.start(1)
        raw = await site.raw(JOIN)
        assert isinstance(await raw.take(), Begin) != begins


@pytest.mark.parametrize("step", [charge, wire], ids=["at most once", "single attempt"])
async def test_a_step_survives_the_loss_of_a_worker_that_had_no_thread_for_it(
    sites, autojump_clock, step
):
    """The worker has the attempt, but is lost before it is ready to call the body."""
    async with sites(app=fa.App([step])) as site:
        raw = await site.raw(evolve(JOIN, steps=(("gpu", step.name),)))
        run = await site.client.start(step.run, "a")
        await raw.take()
        await raw.connection.aclose()
        await site.start("other")
        OUTSIDE.open("a")
        await run.result()
        assert [each.reason for each in await run.history() if each.reason] == ["not_begun"]


async def test_the_time_limits_start_when_the_body_may_begin(sites, autojump_clock):
    """Neither the wait for a thread nor the record of the start uses them up."""

    @fa.step(on="gpu", name="transfer", at_most_once=True, start_to_close=2, heartbeat=2)
    def limited() -> None:
        raise NotImplementedError

    async with sites(app=fa.App([limited])) as site:
        raw = await site.raw(JOIN)
        run = await site.client.start(limited.run)
        begin = await raw.take()
        await trio.sleep(10)
        await raw.send(AtGate(begin.number))
        assert await raw.receive() == OpenGate(begin.number)
        with pytest.raises(fa.WorkflowFailed, match="unknown"):
            await run.result()
