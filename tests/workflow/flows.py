"""Workflows and steps shared by several tests, at module level as in user code."""

from attrs import define, field, frozen

import flowactor as fa
from tests.released.policies import FAIL_ON_ERROR


@frozen
class Order:
    order_id: str
    item: str = "tea"
    amount: int = 1


class PaymentDeclined(Exception):
    """A custom error with its own fields."""

    def __init__(self, order_id: str, *, code: int) -> None:
        super().__init__(f"order {order_id} was declined with code {code}")
        self.order_id = order_id
        self.code = code


@define
class OutOfStock(Exception):
    item: str
    wanted: int
    left: int = field(default=0, alias="left_over")


class Fatal(fa.NonRetryableError):
    """Ends a step at once."""


ONCE = FAIL_ON_ERROR


@fa.step(retry=ONCE)
async def echo(value: int) -> int:
    return value


@fa.step(retry=ONCE)
async def charge_card(order: Order, currency: str = "EUR", *, urgent: bool = False) -> str:
    return f"{order.order_id} {order.amount} {currency}{' urgent' if urgent else ''}"


@fa.step(retry=ONCE)
async def decline(order_id: str) -> str:
    error = PaymentDeclined(order_id, code=51)
    error.add_note("the bank was asked twice")
    raise error from ConnectionResetError(104, "reset by peer")


@fa.step(retry=ONCE)
async def refund(order_id: str) -> str:
    return f"refunded {order_id}"


@fa.step
async def add(left: int, right: int) -> int:
    return left + right


@fa.workflow(version=1)
class Fibonacci:
    """``number`` additions in sequence."""

    async def run(self, number: int) -> int:
        low, high = 0, 1
        for _ in range(number):
            low, high = high, await add(low, high)
        return low


class UnexpectedInputError(Exception):
    pass


@fa.workflow(version=1)
class PingPong:
    """Fails for any input but ``ping``."""

    async def run(self, said: str) -> str:
        if said != "ping":
            raise UnexpectedInputError(f"Expected 'ping', got {said!r}")
        return "pong"
