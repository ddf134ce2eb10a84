"""A worker asks before it begins a single attempt, while its node is stopping."""

from contextlib import suppress

import pytest
import trio

import flowactor as fa
from flowactor.cluster.attempts.start_records import StartRecords
from flowactor.node.assembly import Assembly
from flowactor.protocol.workers import PAYLOADS, AtGate, Begin, Join, OpenGate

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
