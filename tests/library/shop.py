"""A shop whose orders are processed by graphs and flows. Steps count how often they run."""

import enum
from collections import Counter

from attrs import frozen

import flowactor as fa

ran: Counter[str] = Counter()
once = fa.FAIL_ON_ERROR


class Size(enum.Enum):
    SMALL = "small"
    LARGE = "large"


@frozen
class Order:
    id: str
    items: list[str]


@fa.step
async def reserve(order: Order) -> int:
    ran["reserve"] += 1
    return len(order.items)


@fa.step
async def rate_risk(order: Order) -> int:
    ran["rate_risk"] += 1
    return 10 * len(order.items)


@fa.step
async def print_label(item: str) -> str:
    ran["print_label"] += 1
    return item.upper()


@fa.step(retry=once)
async def charge(order: Order, stock: int) -> str:
    ran["charge"] += 1
    if order.id == "stolen":
        raise PermissionError("the card is stolen")
    return f"{order.id} paid for {stock}"


@fa.step
async def bill_by_mail(order: Order, stock: int, error: Exception) -> str:
    ran["bill_by_mail"] += 1
    return f"{order.id} gets a bill for {stock}: {type(error).__name__}: {error}"


def is_high(risk: int) -> bool:
    return risk > 20


async def review(risk: int) -> str:
    """Workflow code: it may wait for days."""
    await fa.sleep(86_400)
    return f"reviewed {risk}"


async def accept(risk: int) -> str:
    return f"accepted {risk}"


async def items_of(order: Order, decision: str) -> list[str]:
    return order.items


def size(order: Order) -> Size:
    return Size.LARGE if len(order.items) > 2 else Size.SMALL


@fa.step
async def send_van(order: Order) -> str:
    return "van"


@fa.step
def send_bicycle(order: Order) -> str:
    return "bicycle"


g = fa.Graph("reserve_only", Order)
ReserveOnly = g.returns(g.step(reserve, g.input))

g = fa.Graph("checkout", Order)
stock = g.step(ReserveOnly.call, g.input)
risk = g.step(rate_risk, g.input)
decision = g.choose(is_high, risk, then=review, otherwise=accept)
labels = g.map(print_label, g.step(items_of, g.input, decision), limit=2)
bill = g.step(charge, g.input, stock, fallback=bill_by_mail)
transport = g.match(size, g.input, cases={Size.SMALL: send_bicycle, Size.LARGE: send_van})
Checkout = g.returns(labels, bill, transport, decision)

g = fa.Graph("approval", Order)
approved = g.signal("approve", bool)


async def note(order: Order, approved: bool) -> str:
    return f"{order.id}: {approved}"


Approval = g.returns(g.step(note, g.input, approved))
