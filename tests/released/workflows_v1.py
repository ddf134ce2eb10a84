"""The workflows whose runs are in the fixtures of data format 1. Frozen: their histories hold the
order of what they ask for, and the names and fields of their values. New code goes into new files.
"""

import datetime as dt
import enum
from decimal import Decimal
from typing import Any

import trio
from attrs import field, frozen

import flowactor as fa

PATIENCE_SECONDS = 600
"""How long sleeping runs sleep, and failed steps wait: longer than fixtures take to be made."""


class Outside:
    """What step bodies meet: as long as the fixtures are made nothing is ``ready``, so that what
    waits for it is still open when the nodes end.
    """

    ready = True


class Declined(Exception):
    """The bank says no."""


class Size(enum.Enum):
    SMALL = "small"
    LARGE = "large"


@frozen
class Card:
    number: str


@frozen
class Voucher:
    code: bytes
    left: int = 0


@frozen
class Basket:
    """A value with a field of each kind."""

    items: dict[str, int]
    payment: Card | Voucher
    price: Decimal
    placed: dt.datetime
    size: Size = Size.SMALL
    tags: frozenset[str] = frozenset()
    weight: float = 0.5
    note: str | None = None
    extra: dict[str, Any] = field(factory=dict)


@frozen
class Receipt:
    basket: Basket
    parcels: list[str]
    drawn: int
    token: str
    printed: dt.datetime


def basket(name: str) -> Basket:
    """What is ordered under this name: always the same."""
    number = int(name.rpartition("-")[2])
    return Basket(
        items={"tea": 2 + number, "Käse": 1},
        payment=Voucher(b"\x00\xff", 5) if number % 2 else Card("4711"),
        price=Decimal("12.30") + number,
        placed=dt.datetime(2024, 2, 29, 12, 30, 0, 250_000, tzinfo=dt.UTC),
        size=Size.LARGE if number % 2 else Size.SMALL,
        tags=frozenset({"gift", "heavy"}),
        extra={"floor": number, "codes": [1, 2.5, None, True]},
    )


# -- steps ----------------------------------------------------------------------------------------

QUICK = fa.RetryPolicy(initial_interval=0.05, maximum_attempts=3)
SLOW = fa.RetryPolicy(initial_interval=PATIENCE_SECONDS, maximum_interval=PATIENCE_SECONDS)


@fa.step(retry=QUICK)
async def pack(item: str, amount: int) -> str:
    """Fails the first time, for the tea."""
    await trio.lowlevel.checkpoint()
    if item == "tea" and fa.step_info().attempt == 1:
        raise ConnectionResetError("the packer hung up")
    return f"{amount} {item}"


@fa.step(retry=QUICK)
async def charge(price: Decimal, payment: Card | Voucher) -> int:
    await trio.lowlevel.checkpoint()
    if price < 0:
        raise Declined(f"no {price}") from ValueError("below zero")
    return 5 if isinstance(payment, Voucher) else 4


@fa.step(retry=SLOW)
async def deliver(parcel: str) -> str:
    """Fails until the outside is ready, and is tried again after a long time."""
    await trio.lowlevel.checkpoint()
    if not Outside.ready:
        raise ConnectionRefusedError("the carrier is closed")
    return f"{parcel} delivered"


@fa.step
async def assemble(parts: int) -> int:
    """Takes until the outside is ready."""
    if not Outside.ready:
        await trio.sleep_forever()
    await trio.lowlevel.checkpoint()
    return parts * 100


@fa.step(retry=fa.RetryPolicy(maximum_attempts=1), start_to_close=0.05)
async def hang() -> None:
    """Takes longer than it may."""
    await trio.sleep_forever()


# -- workflows ------------------------------------------------------------------------------------


@fa.workflow(name="Order", version=1)
class Order:
    """Asks for each kind of command, and ends."""

    async def run(self, basket: Basket) -> Receipt:
        status = await fa.variable("status", "new")
        parcels = await fa.gather(*(pack(item, n) for item, n in sorted(basket.items.items())))
        rng = fa.random().randrange(100)
        drawn = await fa.compute("draw", lambda: rng + 1000)
        paid = await charge(basket.price, basket.payment)
        with fa.move_on_after(0.05):
            await assemble(1)
        with fa.move_on_after(60):
            await fa.sleep(0.01)
        async with fa.open_nursery() as nursery:
            nursery.start_soon(self.print, status, "label", paid)
            nursery.start_soon(self.print, status, "bill", paid)
        await status.set("closed")
        return Receipt(basket, list(parcels), drawn, str(fa.uuid4()), fa.now())

    async def print(self, status: fa.Variable[str], what: str, paid: int) -> None:
        await fa.sleep(0.01 * paid)
        await status.set(what)


@fa.workflow(name="Approval", version=1)
class Approval:
    """Waits for words; what was said before counts. Cancelled, it tidies up."""

    def __init__(self) -> None:
        self.words: list[str] = []
        self.basket: Basket | None = None

    async def run(self, goal: str) -> list[str]:
        status = await fa.variable("status", {"goal": goal})
        try:
            await fa.wait_condition(lambda: goal in self.words)
        except fa.Cancelled:
            with fa.CancelScope(shield=True):
                await pack("papers", len(self.words))
            raise
        await status.set({"goal": "reached"})
        return self.words

    @fa.signal
    async def say(self, word: str) -> None:
        await fa.sleep(0.01)
        self.words.append(word)

    @fa.signal
    def show(self, basket: Basket) -> None:
        self.basket = basket

    @fa.query
    def said(self) -> list[str]:
        return self.words

    @fa.query
    def shown(self) -> Basket | None:
        return self.basket


@fa.workflow(name="Reminder", version=1)
class Reminder:
    """Sleeps, then says how long it did."""

    async def run(self, seconds: int) -> int:
        begun = fa.time_ns()
        await fa.sleep(seconds)
        return (fa.time_ns() - begun) // 1_000_000_000


@fa.workflow(name="Delivery", version=1)
class Delivery:
    """Its step fails, and waits for its next attempt."""

    async def run(self, parcel: str) -> str:
        return await deliver(parcel)


@fa.workflow(name="Assembly", version=1)
class Assembly:
    """Its step is at work when the node ends."""

    async def run(self, parts: int) -> int:
        return await assemble(parts)


@fa.workflow(name="Failing", version=1)
class Failing:
    """Fails in the way it is told."""

    async def run(self, how: str) -> None:
        if how == "declined":
            await charge(Decimal("-1.5"), Card("0"))
        elif how == "late":
            await hang()
        else:
            raise ValueError(how)


@fa.workflow(name="Rewritten", version=1)
class Rewritten:
    """Is parked by other code, and goes on with this one."""

    def __init__(self) -> None:
        self.is_told = False

    async def run(self, amount: int) -> str:
        packed = await pack("books", amount)
        await fa.wait_condition(lambda: self.is_told)
        return packed

    @fa.signal
    def tell(self) -> None:
        self.is_told = True


@fa.workflow(name="Rewritten", version=1)
class Careless(Rewritten):
    """Other code for the same type and version: it asks for something else first."""

    async def run(self, amount: int) -> str:
        await fa.sleep(amount)
        return await pack("books", amount)


@fa.workflow(name="Orphan", version=1)
class Orphan(Rewritten):
    """Is parked by nodes that do not have it, and goes on with those that do."""


KEPT = (Order, Approval, Reminder, Delivery, Assembly, Failing)
APP = fa.App([*KEPT, Rewritten, Orphan])
CARELESS_APP = fa.App([*KEPT, Careless])
"""With this code the last nodes run before the fixtures are taken."""
