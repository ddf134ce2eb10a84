"""Work for a cluster of 0.2.0 or later that is upgraded: queues, actors, children and forks.

Both versions of flowactor run this file, so it uses only what that release has.
"""

import itertools
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal

from pydantic import BaseModel

import flowactor as fa
from tests.processes.errands import insist
from tests.processes.outside import Outside

RETRIED = "-retried"
"""Ends the id of a fork. Fragile orders can be shipped only by a fork."""
QUEUE = fa.Queue("orders", concurrency=2)


class Order(BaseModel):
    id: str
    prices: list[Decimal]
    is_fragile: bool


def order_of(order_id: str) -> Order:
    """Two of three orders are fragile."""
    number = int(order_id.rpartition("-")[2])
    return Order(id=order_id, prices=[Decimal(number), Decimal("0.5")], is_fragile=number % 3 > 0)


@fa.step
def pack(order: Order) -> Order:
    Outside.of_this_process().bump()
    return order


@fa.step(retry=fa.RetryPolicy(initial_interval=0.02, non_retryable_error_types=[ValueError]))
def ship(order: Order) -> Order:
    Outside.of_this_process().bump()
    if order.is_fragile and not fa.step_info().workflow_id.endswith(RETRIED):
        raise ValueError(f"{order.id} is fragile")
    return order


@fa.actor(idle=0.2)
@dataclass
class Ledger:
    """Lists each booking, so a lost or repeated one shows."""

    name: str
    total: Decimal = Decimal(0)
    booked: fa.Log[str] = field(default_factory=fa.Log)

    @fa.update
    def book(self, order_id: str, amount: Decimal) -> None:
        self.total += amount
        self.booked.append(order_id)

    @fa.query
    def content(self) -> tuple[Decimal, list[str]]:
        return self.total, list(self.booked)


@fa.workflow
class Invoice:
    async def run(self, order: Order) -> Decimal:
        amount = sum(order.prices, Decimal(0))
        await fa.get_actor(Ledger, "sales").update(Ledger.book, order.id, amount)
        return amount


@fa.workflow
class Fulfil:
    def __init__(self) -> None:
        self.is_released = False

    async def run(self, order: Order, is_held: bool) -> tuple[Order, Decimal]:
        packed = await pack(order)
        await fa.wait_condition(lambda: self.is_released or not is_held)
        amount = await fa.execute_child(Invoice.run, packed)
        return await ship(packed), amount

    @fa.signal
    def release(self) -> None:
        self.is_released = True


APP = fa.App([Fulfil, Invoice, Ledger], queues=[QUEUE])


async def retry(client: fa.Client, order_id: str) -> None:
    """Fork a failed order from its failed step."""
    with suppress(fa.AlreadyExists):  # the answer to an earlier request was lost
        await insist(lambda: client.get_handle(order_id).fork(id=order_id + RETRIED))


class Load:
    """One client's orders, one after another. What the cluster acknowledged is noted:

    ``queued ID``, ``retried ID``, and ``held ID`` for an order that waits for the end of the test.
    Every second order that fails is left for the end of the test, too.
    """

    def __init__(self, client: fa.Client, name: str, note: Callable[[str], None]) -> None:
        self._client = client
        self._name = name
        self._note = note
        self.is_over = False
        """Set it, and ``repeat`` returns when the current order has ended."""

    async def repeat(self) -> None:
        for number in itertools.count():
            if self.is_over:
                return
            if number % 6 == 0:
                await self._hold(order_of(f"{self._name}-held-{number}"))
            await self._queue(order_of(f"{self._name}-{number}"), retries=number % 3 == 1)

    async def _hold(self, order: Order) -> None:
        await insist(lambda: self._client.start(Fulfil.run, order, True, id=order.id))
        self._note(f"held {order.id}")

    async def _queue(self, order: Order, *, retries: bool) -> None:
        client = self._client
        run = await insist(lambda: client.start(Fulfil.run, order, False, id=order.id, queue=QUEUE))
        self._note(f"queued {order.id}")
        await insist(run.wait)
        if retries:
            await retry(client, order.id)
            self._note(f"retried {order.id}")
