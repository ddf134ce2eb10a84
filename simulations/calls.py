"""Workloads with updates and promises. The checkers I60 and I61 watch them; the workflows check the
rest themselves, and fail if something is wrong.
"""

from collections.abc import Iterator
from random import Random
from typing import Final

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, Cancel, Resolve, Signal, Start, Terminate, Update
from flowactor.simulation.world import World

__all__ = ["WORKFLOWS", "check_calls", "draw_calls"]

PREFIX: Final = "calls/"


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
                bids.append(await bid.wait())
        assert len(set(bids)) == len(bids), "one answer has settled two promises"


WORKFLOWS: Final = (Auction, Till)


def draw_calls(chance: Random, seconds: float) -> Iterator[Act]:
    """The requests of a few runs, all within ``seconds``."""
    for number in range(chance.choice((1, 2, 4))):
        moments = sorted(round(chance.uniform(0, seconds), 3) for _ in range(6))
        yield from chance.choice((_till, _till, _auction))(chance, f"{PREFIX}{number}", moments)


def _till(chance: Random, till: str, moments: list[float]) -> Iterator[Act]:
    """Updates come in bursts. Some are sent by two clients, and some race with the end."""
    yield Start(moments[0], "Till", till)
    for receipt in range(chance.choice((4, 12))):
        name = chance.choice(("pay_in", "bank", "pay_out", "pay_out"))
        arguments = (receipt, chance.randint(0, 5))
        for client in chance.sample(range(1, 5), chance.choice((1, 1, 2))):
            yield Update(chance.choice(moments), till, name, arguments, f"r{receipt}", client)
    end = chance.choice(moments[-2:])
    close = Signal(end, till, "close")
    ends: tuple[Act, ...] = (close, close, Cancel(end, till), Terminate(end, till))
    yield chance.choice(ends)


def _auction(chance: Random, auction: str, moments: list[float]) -> Iterator[Act]:
    yield Start(moments[0], "Auction", auction, (2,))
    for bid in range(6):
        yield Resolve(chance.choice(moments[:3]), auction, bid, bid % 4 + 1)


def check_calls(world: World) -> None:
    """None of these runs fails, unless it started before the upgrade that it needs."""
    for workflow_id, outcome in world.results.items():
        is_early = isinstance(outcome, fa.WorkflowMisuse) and "upgraded" in str(outcome)
        if workflow_id.startswith(PREFIX) and isinstance(outcome, Exception) and not is_early:
            raise CheckFailed("results", f"{workflow_id} failed: {outcome!r}")
