"""Workloads with keyed actors. The checkers I70 to I73 watch them."""

import logging
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from random import Random
from typing import Final

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, AskQuery, Redeliver, Signal, Start, Update
from flowactor.simulation.world import World


@fa.step
async def clear_cheque(amount: int) -> int:
    await trio.sleep(amount / 10)
    return amount


@fa.workflow
class Cheque:
    """A child that may take longer than its actor stays active."""

    async def run(self, amount: int) -> int:
        return await clear_cheque(amount)


@fa.actor(idle=0.3)
@dataclass
class Account:
    """Its balance is the sum of its bookings, and never negative."""

    name: str
    balance: int = 0
    bookings: fa.Map[int, int] = field(default_factory=fa.Map)
    promised: int = 0

    @fa.update
    def book(self, amount: int) -> int:
        self.bookings[len(self.bookings)] = amount
        fa.remind(self.tidy, after=1.5)
        if self.balance + amount < 0:
            raise ValueError("overdrawn")
        self.balance += amount
        return self.balance

    @book.validator
    def _(self, amount: int) -> None:
        if not amount:
            raise ValueError("nothing to book")

    @fa.update
    async def cash(self, amount: int) -> int:
        """Loses a booking if another message comes in between."""
        balance = self.balance
        with fa.move_on_after(0.35):
            await clear_cheque(abs(amount))
        self.balance = balance
        return self.book(amount)

    @fa.update
    async def promise(self, amount: int) -> None:
        self.promised += 2
        fa.remind(self.pay, abs(amount), after=abs(amount) * 3, key=str(fa.uuid4()))
        await fa.start_child(Cheque.run, abs(amount), on_end=self.cleared)

    @fa.signal
    def pay(self, amount: int) -> None:
        self.promised -= 1
        self.book(amount)

    @fa.signal
    async def cleared(self, cheque: fa.RunHandle[int]) -> None:
        self.pay(await cheque.result())

    @fa.signal
    def tidy(self) -> None:
        self.bookings = fa.Map({0: sum(self.bookings.values())})

    @fa.query
    def statement(self) -> list[int]:
        return [self.balance, *self.bookings.values()]


@fa.workflow
class StandingOrder:
    """Sends enough updates at once to have the history of an account cut."""

    async def run(self, name: str, times: int) -> None:
        account = fa.get_actor(Account, name)
        async with fa.open_nursery() as nursery:
            for _ in range(times):
                nursery.start_soon(lambda: account.update(Account.book, 1))
        balance, *bookings = await account.query(Account.statement)
        assert balance == sum(bookings)


_JAMMED: Final = "the sorter is jammed"


class Route(IntEnum):
    """How a letter reaches the handler that sorts it."""

    SIGNAL = 0
    SLOW_SIGNAL = 1
    REMINDER = 2
    CHILD = 3


@fa.actor(idle=0.3)
@dataclass
class Mailroom:
    """Every kind of message fails while it is jammed. It deletes itself when it is closed."""

    is_jammed: bool = True
    letters: fa.Map[Route, int] = field(default_factory=fa.Map)

    @fa.update
    def jam(self, is_jammed: bool) -> int:
        self.is_jammed = is_jammed
        return sum(self.letters.values())

    @fa.update
    def close(self) -> int:
        fa.delete_actor()
        return sum(self.letters.values())

    @fa.signal
    async def post(self, route: Route) -> None:
        if route is Route.REMINDER:
            fa.remind(self.sort, route, after=0.2, key=str(fa.uuid4()))
        elif route is Route.CHILD:
            await fa.start_child(Cheque.run, 1, on_end=self.returned)
        else:
            if route is Route.SLOW_SIGNAL:
                await clear_cheque(sum(isinstance(key, Route) for key in self.letters))
            self.sort(route)

    @fa.signal
    def returned(self, _: fa.RunHandle[int]) -> None:
        self.sort(Route.CHILD)

    @fa.signal
    def sort(self, route: Route) -> None:
        self.letters[route] = self.letters.get(route, 0) + 1
        if self.is_jammed:
            raise OSError(_JAMMED)


def _is_news(line: logging.LogRecord) -> bool:
    """Mailrooms fail on purpose, and their tracebacks would bury the report of a campaign."""
    return not (line.exc_info and str(line.exc_info[1]) == _JAMMED)


logging.getLogger("flowactor.run").addFilter(_is_news)

WORKFLOWS: Final = (Account, StandingOrder, Cheque, Mailroom)


def draw_keyed_actors(rng: Random, seconds: float) -> Iterator[Act]:
    """Bursts of calls to a few actors, with pauses in which they become idle."""
    for key in rng.sample(range(100), rng.choice((1, 3))):
        account = f"Account/{key}"
        moments = [rng.uniform(0, seconds - 0.1) for _ in range(5)]
        for number in range(rng.choice((4, 12))):
            name = rng.choice(("book", "book", "cash", "promise"))
            amount = (rng.randint(-4, 5),)
            for client in rng.sample(range(1, 5), rng.choice((1, 1, 2))):
                at = round(rng.choice(moments), 3)
                yield Update(at, account, name, amount, f"u{number}", client)
                soon = round(at + rng.uniform(0, 0.1), 3)
                yield AskQuery(soon, account, "statement", (), rng.randint(1, 4))
        yield Signal(round(moments[0], 3), account, "tidy")
        order = (str(key), rng.choice((1, 2, 3, 3, 3, 3, 3, 200)))
        yield Start(round(moments[1], 3), "StandingOrder", f"keyed/{key}", order)


def draw_redelivery(rng: Random, seconds: float) -> Iterator[Act]:
    """Bursts of messages that fail, and operators who redeliver and discard them meanwhile."""

    def moment() -> float:
        return round(rng.uniform(0, seconds - 0.1), 3)

    for key in rng.sample(range(100), rng.choice((1, 2))):
        room = f"Mailroom/{key}"
        for _ in range(3):
            at = round(moment() / 2, 3)
            for _ in range(rng.choice((1, 3, 8))):
                yield Signal(at, room, "post", (rng.randrange(4),), rng.randint(1, 4))
        for number in range(rng.choice((0, 2))):
            yield Update(moment(), room, "jam", (rng.random() < 0.4,), f"jam{number}")
        if rng.random() < 0.3:
            yield Update(moment(), room, "close", (), "close")
        for at in [moment() for _ in range(3)]:
            for client in rng.sample(range(1, 5), rng.choice((1, 2))):
                which = rng.choice((None, None, rng.randint(1, 8)))
                yield Redeliver(at, room, which, rng.random() < 0.25, client)


def check_keyed_actors(world: World) -> None:
    """Failed handlers have left nothing, and each reminder and each end of a child came once."""
    for name, account in world.actors.items():
        if isinstance(account, Account) and (
            account.promised or account.balance != sum(account.bookings.values())
        ):
            raise CheckFailed("results", f"{name} ends as {account}")
    for name, outcome in world.results.items():
        if name.startswith("keyed/") and isinstance(outcome, Exception):
            raise CheckFailed("results", f"{name} failed: {outcome!r}")
