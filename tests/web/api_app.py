"""An app for the tests of the HTTP API."""

import datetime as dt
import enum
from dataclasses import dataclass, field

from pydantic import BaseModel, Field

import flowactor as fa

news = fa.Stream("news", str)


class Speed(enum.Enum):
    SLOW = "slow"
    FAST = "fast"


@dataclass
class Item:
    name: str
    cents: int
    tags: list[str] = field(default_factory=list)


class Customer(BaseModel):
    """Who pays."""

    name: str = Field(min_length=1)
    photo: bytes = b""
    patience: dt.timedelta = dt.timedelta(0)
    since: dt.date | None = None


class Receipt(BaseModel):
    cents: int
    approved_by: str


@fa.workflow
class Order:
    """Collects items until it is closed, and then waits for an approval."""

    def __init__(self) -> None:
        self.items: list[Item] = []
        self.closed = False

    async def run(self, items: list[Item], speed: Speed = Speed.SLOW, *, fee: int = 0) -> Receipt:
        self.items += items
        news.send(speed.value)
        await fa.wait_condition(lambda: self.closed)
        approval = fa.promise(str)
        news.send(approval.token)
        return Receipt(approved_by=await approval, cents=self.total() + fee)

    @fa.update
    def add(self, item: Item) -> int:
        """Add an item, and return their number."""
        self.items.append(item)
        return len(self.items)

    @add.validator
    def _(self, item: Item) -> None:
        if item.cents < 0:
            raise ValueError("a negative price")

    @fa.signal
    def gift(self, item: Item) -> None:
        self.items.append(item)

    @fa.signal
    def close(self) -> None:
        self.closed = True

    @fa.query
    def total(self) -> int:
        return sum(item.cents for item in self.items)

    @fa.query
    def share(self, people: int) -> float:
        return self.total() / people


@fa.workflow
async def register(customer: Customer) -> Customer:
    if customer.name == "nobody":
        raise LookupError("no such person")
    return customer


@fa.workflow
async def tenant() -> dict[str, str]:
    return fa.current_context()


@fa.workflow(name="Form", version=1)
class OldForm:
    async def run(self) -> None:
        await fa.sleep(3600)

    @fa.query
    def echo(self, text: str) -> str:
        return text


@fa.workflow(name="Form", version=2)
class Form:
    async def run(self) -> None:
        await fa.sleep(3600)

    @fa.query
    def echo(self, number: int) -> int:
        return number

    @fa.signal
    def close(self) -> None:
        pass


@fa.actor
class Counter:
    count: int = 0

    @fa.update
    def add(self, amount: int = 1) -> int:
        self.count += amount
        return self.count

    @fa.query
    def value(self) -> int:
        return self.count


app = fa.App([Order, register, tenant, OldForm, Form, Counter], name="shop")
