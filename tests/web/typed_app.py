"""A shop whose workflows take the kinds of values that the dashboard's forms have to offer."""

import datetime as dt
import enum
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, Literal, Self, TypedDict
from uuid import UUID, uuid4

import attrs
from pydantic import AwareDatetime, BaseModel, Field, field_validator, model_validator

import flowactor as fa


class Speed(enum.IntEnum):
    STANDARD = 1
    EXPRESS = 2


class Address(BaseModel):
    street: str
    postal_code: str = Field(alias="postalCode", pattern=r"^\d{5}$")


class Line(BaseModel):
    sku: str = Field(title="SKU", min_length=3)
    quantity: int = Field(1, gt=0)
    price: Decimal = Field(ge=0, description="In euros, without tax.")


class Card(BaseModel):
    kind: Literal["card"] = "card"
    number: str = Field(min_length=4)


class Invoice(BaseModel):
    kind: Literal["invoice"] = "invoice"
    days: int = Field(30, le=90)


class Sale(BaseModel):
    """What a customer has ordered."""

    reference: UUID = Field(default_factory=uuid4)
    email: str = Field(description="The receipt goes to this address.")
    lines: list[Line] = Field(min_length=1)
    payment: Annotated[Card | Invoice, Field(discriminator="kind")]
    address: Address | None = None
    speed: Speed = Speed.STANDARD
    deliver_by: AwareDatetime | None = None
    is_gift: bool = False
    note: str | None = "none given"
    labels: dict[str, int] = {}

    @field_validator("email")
    @classmethod
    def _has_at(cls, email: str) -> str:
        if "@" not in email:
            raise ValueError("an email address needs an @")
        return email

    @model_validator(mode="after")
    def _can_be_sent(self) -> Self:
        if self.is_gift and self.address is None:
            raise ValueError("a gift needs an address")
        return self


class Verdict(BaseModel):
    approved: bool
    limit: Decimal = Field(Decimal(100), le=1000)


@fa.workflow
class Fulfilment:
    def __init__(self) -> None:
        self.sale: Sale | None = None
        self.notes: list[str] = []

    async def run(self, sale: Sale) -> list[Verdict]:
        """Charge the customer and ship the order, once somebody has approved it."""
        self.sale = sale
        return await fa.promise(list[Verdict])

    @fa.update
    def add_line(self, line: Line) -> int:
        """Add a line to the order, and return the number of lines."""
        assert self.sale is not None
        self.sale.lines.append(line)
        return len(self.sale.lines)

    @add_line.validator
    def _is_in_stock(self, line: Line) -> None:
        if line.quantity > 10:
            raise ValueError(f"only 10 of {line.sku} are in stock")

    @fa.signal
    def annotate(self, text: str) -> None:
        self.notes.append(text)

    @fa.query
    def current(self) -> Sale | None:
        return self.sale

    @fa.query
    def annotations(self) -> list[str]:
        return self.notes


class Cat(BaseModel):
    name: str


class Dog(BaseModel):
    name: str


class Home(BaseModel):
    pet: Cat | Dog
    since: dt.date | str = ""


@attrs.frozen
class Window:
    opens: dt.time
    length: dt.timedelta


@dataclass
class Tree:
    size: int | None = 5
    children: "list[Tree]" = field(default_factory=list)


class Tag(TypedDict):
    number: int


class Kennel(BaseModel):
    pets: list[Cat] | list[Dog] | None = None
    stay: dt.timedelta | str = ""


@fa.workflow(name="Assorted")
async def assorted(
    text: str,
    window: Window | None = None,
    tree: Tree | None = None,
    home: Home | None = None,
    when: dt.datetime | None = None,
    either: int | str | dt.date = 0,
    pair: tuple[int, float] | None = None,
    extra: Any = None,
    mode: Literal["a", "b"] | None = "a",
    kennel: Kennel | None = None,
    tag: Tag | int = 0,
    stock: dict[int, int] | None = None,
) -> str:
    given = (text, window, tree, home, when, either, pair, extra, mode, kennel, tag, stock)
    return " ".join(repr(each) for each in given if each not in (None, 0, "a"))


@fa.actor
class Purse:
    balance: Decimal = Decimal(0)

    @fa.update
    def deposit(self, amount: Decimal) -> Decimal:
        self.balance += amount
        return self.balance

    @fa.query
    def total(self) -> Decimal:
        return self.balance


app = fa.App([Fulfilment, assorted, Purse])
