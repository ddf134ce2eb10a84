"""The workflows and actors in the fixtures of data format 6. Frozen, like those of format 1."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal

import numpy as np
import pydantic
import trio

import flowactor as fa
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR, ONCE, Listener, Report, Trip, book

LARGE = "x" * 70_000
"""A start with this argument carries its digest."""


class Position(pydantic.BaseModel):
    title: str
    price: Decimal


class Invoice(pydantic.BaseModel):
    issued: datetime
    positions: list[Position]
    stamps: list[str] = []


def invoice(positions: int, *stamps: str) -> Invoice:
    return Invoice(
        issued=datetime(2026, 3, 1, tzinfo=UTC),
        positions=[Position(title=f"tea {n}", price=Decimal(n) / 4) for n in range(positions)],
        stamps=list(stamps),
    )


@fa.step
async def stamp(given: Invoice) -> Invoice:
    tenant = fa.current_context().get("tenant", "nobody")
    return given.model_copy(update={"stamps": [*given.stamps, tenant]})


@fa.workflow
async def stamping(given: Invoice, seconds: int) -> Invoice:
    """Each result is the argument of the next step."""
    stamped = await stamp(await stamp(given))
    await fa.sleep(seconds)
    return await stamp(stamped)


@fa.step
async def grid(rows: int) -> np.ndarray:
    return np.arange(rows * 2, dtype="<i4").reshape(rows, 2)


@fa.step(at_most_once=True)
async def pay(is_slow: bool) -> str:
    if is_slow and not Outside.ready:
        await trio.sleep_forever()
    return "paid"


@fa.workflow
async def paying(is_slow: bool) -> str:
    try:
        return await pay(is_slow)
    except fa.StepOutcomeUnknown:
        return "unknown"


@fa.step
async def throttled() -> int:
    if not Outside.ready:
        raise fa.RetryAfter(HOUR, "too many requests")
    return fa.step_info().attempt


async def when() -> str:
    return "now" if Outside.ready else "then"


@fa.step(retry=ONCE)
async def inquire(fails: bool) -> list[str]:
    """The first answer is a checkpoint, so it survives a restart and a fork."""
    first = await fa.compute("first", when)
    if not Outside.ready:
        if fails:
            raise ConnectionError("the line is dead")
        await trio.sleep_forever()
    return [first, await fa.compute("second", when)]


@fa.step(on="gpu", retry=ONCE)
async def develop(fails: bool) -> str:
    """Runs on a worker."""
    fa.heartbeat(1)
    fa.logger.warning("developing")
    if fails:
        raise ValueError("overexposed")
    return await fa.compute("film", when)


@fa.workflow(name="Plan", version=1)
class OldPlan:
    async def run(self, customer: str) -> str:
        fa.continue_as_new(Plan.run, customer, "basic")


@fa.workflow(name="Plan", version=2)
class Plan:
    def __init__(self) -> None:
        self.notes: list[str] = []

    async def run(self, customer: str, plan: str) -> str:
        await fa.wait_condition(lambda: "end" in self.notes)
        return " ".join([customer, plan, *self.notes])

    @fa.signal
    def note(self, word: str) -> None:
        self.notes.append(word)

    @fa.query
    def count(self) -> int:
        return len(self.notes)


@fa.workflow
async def overseeing(plan: str) -> list[object]:
    """Queries another run, and uses the id of a child twice."""
    count = await fa.get_handle(plan, workflow=Plan.run).query(Plan.count)
    booked = [
        await fa.execute_child(book.run, what, id=f"{plan}-child", if_closed="replace")
        for what in ("one", "two")
    ]
    await fa.sleep(HOUR)
    return [count, *booked]


class Coin(enum.IntEnum):
    CENT = 1
    EURO = 100


@fa.actor(idle=1)
@dataclass
class Till:
    coins: fa.Map[Coin, int] = field(default_factory=fa.Map)

    @fa.signal
    def insert(self, coin: Coin, is_bent: bool) -> None:
        if is_bent and not Outside.ready:
            raise ValueError("the coin is bent")
        self.coins[coin] = self.coins.get(coin, 0) + 1

    @fa.signal
    def close(self) -> None:
        fa.delete_actor()

    @fa.query
    def content(self) -> dict[Coin, int]:
        return dict(self.coins)


GATE = fa.Queue("gate", concurrency=1)
DAILY = fa.Schedule("daily", fa.call(Report.run), cron="30 0 * * *")
APP = fa.App(
    [
        *(stamping, grid, paying, throttled, inquire, develop, OldPlan, Plan, overseeing, Till),
        *(Listener, Report, Trip, book),
    ],
    queues=[GATE],
    schedules=[DAILY],
    release=6,
)
