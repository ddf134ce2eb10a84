"""Workloads with updates, promises, streams and heartbeats. The checkers I60 and I61 watch them.
The workflows check themselves, too, and fail if something is wrong.
"""

from collections.abc import Iterator
from random import Random
from typing import Final

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, Cancel, Resolve, Signal, Start, Terminate, Update
from flowactor.simulation.world import World

PREFIX: Final = "calls/"
LINES: Final = 20

lines: Final = fa.Stream("lines", int | str)


@fa.step
async def count_coins(coins: int) -> int:
    await trio.sleep(coins / 10)
    return coins


@fa.workflow
class Till:
    """Its validator keeps it from paying out more than it has."""

    def __init__(self) -> None:
        self.coins = self.lowest = 0
        self.receipts: list[int] = []
        self.is_closed = False

    async def run(self) -> None:
        await fa.wait_condition(lambda: self.is_closed, timeout=60)
        assert self.lowest == 0, "an update has passed its validator wrongly"
        assert len(set(self.receipts)) == len(self.receipts), "an update took effect twice"

    @fa.update
    async def pay_in(self, receipt: int, coins: int) -> int:
        self.receipts.append(receipt)
        if not await count_coins(coins):
            raise ValueError("no coins")
        self.coins += coins
        return self.coins

    @fa.update(unfinished="wait")
    async def bank(self, receipt: int, coins: int) -> int:
        return await self.pay_in(receipt, coins)

    @fa.update
    def pay_out(self, receipt: int, coins: int) -> int:
        self.receipts.append(receipt)
        self.coins -= coins
        self.lowest = min(self.lowest, self.coins)
        return self.coins

    @pay_out.validator
    def _(self, receipt: int, coins: int) -> None:
        if coins > self.coins:
            raise ValueError(f"too few coins for receipt {receipt}")

    @fa.signal
    def close(self) -> None:
        self.is_closed = True


@fa.workflow
class Auction:
    """The first bid gets each of its lots. No two bids are equal."""

    async def run(self, lots: int) -> None:
        bids = []
        with fa.move_on_after(20):
            for _ in range(lots):
                bid = fa.promise(int)
                await count_coins(1)
                bids.append(await bid)
        assert len(set(bids)) == len(bids), "one answer has settled two promises"


@fa.step(heartbeat=0.5, retry=fa.RetryPolicy(initial_interval=0.1, maximum_interval=0.5))
async def recite(pause: float) -> int:
    """Its first attempt falls silent, and its second one fails."""
    for line in range(fa.last_heartbeat(int) or 0, LINES):
        await trio.sleep(pause)
        lines.send(line)
        fa.heartbeat(line + 1)
        if (fa.step_info().attempt, line) == (1, 6):
            await trio.sleep_forever()
        if (fa.step_info().attempt, line) == (2, 12):
            raise ConnectionError("a cough")
    return LINES


@fa.step
async def thank() -> None:
    """Unlike ``recite``, this step runs without a task in the engine."""
    lines.send("thank")
    await trio.sleep(0.001)
    lines.send("you")


@fa.workflow
class Recital:
    async def run(self, pause: float) -> int:
        lines.send("title")
        count = await recite(pause)
        await thank()
        lines.send("end")
        return count


WORKFLOWS: Final = (Auction, Recital, Till)


def draw_interaction(rng: Random, seconds: float) -> Iterator[Act]:
    """The requests of a few runs, all within ``seconds``."""
    for number in range(rng.choice((1, 2, 4))):
        moments = sorted(round(rng.uniform(0, seconds), 3) for _ in range(6))
        yield from rng.choice((_till, _till, _auction, _recital))(rng, f"{PREFIX}{number}", moments)


def _till(rng: Random, till: str, moments: list[float]) -> Iterator[Act]:
    """Updates come in bursts. Some are sent by two clients, and some race with the end."""
    yield Start(moments[0], "Till", till)
    for receipt in range(rng.choice((4, 12))):
        name = rng.choice(("pay_in", "bank", "pay_out", "pay_out"))
        arguments = (receipt, rng.randint(0, 5))
        for client in rng.sample(range(1, 5), rng.choice((1, 1, 2))):
            yield Update(rng.choice(moments), till, name, arguments, f"r{receipt}", client)
    end = rng.choice(moments[-2:])
    close = Signal(end, till, "close")
    ends: tuple[Act, ...] = (close, close, Cancel(end, till), Terminate(end, till))
    yield rng.choice(ends)


def _auction(rng: Random, auction: str, moments: list[float]) -> Iterator[Act]:
    yield Start(moments[0], "Auction", auction, (2,))
    for bid in range(6):
        yield Resolve(rng.choice(moments[:3]), auction, bid, bid % 4 + 1)


def _recital(rng: Random, recital: str, moments: list[float]) -> Iterator[Act]:
    yield Start(moments[0], "Recital", recital, (rng.choice((0.001, 0.1)),))


def check_interaction(world: World) -> None:
    """None of these runs fails. Each recital has every line once and in order, between a title and
    an end: its step sends a line and its heartbeat together, so not even a new attempt repeats one.
    The thanks may be repeated, but they are complete before the end.
    """
    for workflow_id, outcome in world.results.items():
        if workflow_id.startswith(PREFIX) and isinstance(outcome, Exception):
            raise CheckFailed("results", f"{workflow_id} failed: {outcome!r}")
        if workflow_id.startswith(PREFIX) and outcome == LINES:
            sent = world.streams.get((workflow_id, lines.name), [])
            recited = [line for line in sent if line not in ("thank", "you")]
            if recited != ["title", *range(LINES), "end"] or sent[-3:-1] != ["thank", "you"]:
                raise CheckFailed("streams", f"{workflow_id} has sent {sent}")
