"""``is_replaying`` lets workflow code count an event once."""

from collections import Counter

import pytest
import trio

import flowactor as fa

GUARDED, PLAIN = Counter[str](), Counter[str]()


def count(name: str) -> None:
    PLAIN[name] += 1
    GUARDED[name] += not fa.is_replaying()


@fa.step
async def note() -> None:
    count("step")


@fa.workflow(standby="hot")
class Deal:
    def __init__(self) -> None:
        self.is_won = False

    async def run(self) -> None:
        count("opened")
        await fa.wait_condition(lambda: self.is_won)
        await note()
        count("won")

    @fa.signal
    def win(self) -> None:
        self.is_won = True

    @fa.query
    def won(self) -> bool:
        count("query")
        return self.is_won


@fa.workflow
class Poll:
    def __init__(self) -> None:
        self.votes = 0

    async def run(self) -> None:
        await fa.wait_condition(lambda: self.votes > 0)
        count("closed")
        await fa.checkpoint()

    @fa.signal
    def vote(self) -> None:
        count("vote")
        self.votes += 1

    @fa.signal
    async def comment(self) -> None:
        count("comment")


@fa.actor
class Tally:
    @fa.update
    async def add(self) -> None:
        count("message")
        await fa.sleep(20)


@pytest.mark.long
async def test_replays_standbys_and_queries_count_nothing(nodes, autojump_clock):
    """Each event is counted once, although three nodes run the code and all of them restart."""
    GUARDED.clear()
    async with nodes(3, app=fa.App([Deal, Tally])) as c:
        await c.client(1).start(Deal.run, id="deal")
        with trio.move_on_after(1):
            await c.client(1).get_actor(Tally, "all").update(Tally.add)
        await c.stop()
        await c.start()
        await c.settle()
        deal = c.client(2).get_handle("deal")
        await deal.signal(Deal.win)
        await deal.result()
        assert await deal.query(Deal.won)
        await trio.sleep(20)
    assert dict(GUARDED) == {"opened": 1, "won": 1, "step": 1, "message": 1, "query": 0}
    assert min(PLAIN["opened"], PLAIN["won"], PLAIN["message"]) > 1


@pytest.mark.long
async def test_signals_that_arrive_as_the_run_ends_are_counted(nodes, autojump_clock):
    """The last activation is repeated for them, in which only their handlers are new."""
    GUARDED.clear()
    async with nodes(1, app=fa.App([Poll])) as c:
        poll = await c.client(1).start(Poll.run)
        await trio.sleep(1)
        await poll.pause()
        for signal in (Poll.comment, Poll.vote, Poll.vote, Poll.comment):
            await poll.signal(signal)
        await poll.resume()
        await poll.result()
    assert dict(GUARDED) == {"comment": 2, "vote": 2, "closed": 1}
    assert PLAIN["closed"] > 1
