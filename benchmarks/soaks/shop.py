"""The app of ``bench_soak.py``, and the checks of the ledger that its steps write.

Release 1 of the app also runs on flowactor 0.4.0. Release 2 adds a queue for steps, with limits for
each key.
"""

import asyncio
import math
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

import sqlalchemy as sa
from comparison.workload import WORK_MILLISECONDS, Order, order_of, work_on_rows
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from soaks.ledger import FOLDER, Ledger, Spans, in_ledger, overlap, wrong_stages

RELEASE = int(os.environ.get("SOAK_RELEASE", "2"))
RETENTION_SECONDS = 180
ORDERS_PER_KEY = 2
PUSHES = 3
PUSHES_PER_KEY, PUSHES_OF_PREMIUM = 1, 2
PUSH_RATE, PUSH_RATE_SECONDS = 3, 2
PREMIUM = "tenant-0"
"""The tenant that has its own limit."""

METADATA = sa.MetaData()
CHARGES = sa.Table("charges", METADATA, sa.Column("order_id", sa.Text, index=True))
ENGINE = sa.create_engine(f"sqlite:///{FOLDER}/shop.db", connect_args={"timeout": 60})
DB = Database(ENGINE, METADATA)
ORDERS = fa.Queue("orders", per_key=ORDERS_PER_KEY)
QUEUES = [ORDERS]
if RELEASE > 1:
    rate = fa.Rate(PUSH_RATE, per=PUSH_RATE_SECONDS)
    QUEUES.append(CRM := fa.Queue("crm", per_key=PUSHES_PER_KEY, rate_per_key=rate))


def grown(order: Order) -> Order:
    """Add 1.5 KB to the order, so that later stages are large enough to be stored as deltas."""
    lines = order_of(len(order.lines) + 25).lines[len(order.lines) :]
    return order.model_copy(update={"stage": order.stage + 1, "lines": order.lines + lines})


def in_thread(order: Order) -> Order:
    with in_ledger(order.stage), ENGINE.connect() as connection:
        connection.execute(CHARGES.select().where(CHARGES.c.order_id == order.id)).all()
        work_on_rows(WORK_MILLISECONDS)
        time.sleep(0.2)
    return grown(order)


on_node = fa.step(name="on_node")(in_thread)
on_worker = fa.step(name="on_worker", on="soak")(in_thread)


@fa.step
async def in_loop(order: Order) -> Order:
    with in_ledger(order.stage):
        work_on_rows(WORK_MILLISECONDS)
        await asyncio.sleep(0.2)
    return grown(order)


STAGES = (on_node, on_worker, in_loop, on_worker, on_node)


@fa.step
def push(number: int) -> int:
    with in_ledger(len(STAGES) + number):
        time.sleep(0.15)
    return number


@fa.step
@DB.once
def charge(session: Session, order_id: str) -> None:
    session.execute(CHARGES.insert().values(order_id=order_id))


@fa.workflow
class Fulfil:
    def __init__(self) -> None:
        self.confirmations = 0

    async def run(self, order: Order, is_limited: bool) -> tuple[Order, list[int], int]:
        for step in STAGES:
            order = await step(order)
        step = push.options(queue=CRM, key=order.customer) if is_limited else push
        pushed = await fa.gather(*(step(number) for number in range(PUSHES)))
        await charge(order.id)
        await fa.wait_condition(lambda: self.confirmations > 0)
        return order, list(pushed), self.confirmations

    @fa.signal
    def confirm(self) -> None:
        self.confirmations += 1


@fa.actor
@dataclass
class Account:
    """Lists each message, so that a lost or repeated one shows."""

    tenant: str
    orders: list[str] = field(default_factory=list)

    @fa.signal
    def credit(self, order_id: str) -> None:
        self.orders.append(order_id)

    @fa.query
    def content(self) -> list[str]:
        return self.orders


# The soak begins with the previous release, which does not have the option ``databases``.
app = fa.App(
    [Fulfil, Account, on_worker, DB.relay],
    queues=QUEUES,
    schedules=[DB.schedule],
    release=RELEASE,
    loop="asyncio",
    retention=fa.Retention(completed=RETENTION_SECONDS),
)


# -- outside the cluster --------------------------------------------------------------------------


@dataclass
class Sale:
    """An order that the shop has accepted."""

    id: str
    tenant: str
    is_limited: bool
    placed: float = field(default_factory=time.monotonic)
    finished: float = math.inf

    def order(self) -> Order:
        return order_of(10).model_copy(update={"id": self.id, "customer": self.tenant})

    def result(self) -> tuple[Order, list[int], int]:
        order = self.order()
        for _ in STAGES:
            order = grown(order)
        return order, list(range(PUSHES)), 1


def commit(sale: Sale, *, starts: bool) -> None:
    """Write the messages of a sale to the outbox, and optionally its start."""
    with Session(ENGINE) as session, session.begin():
        if starts:
            call = fa.call(Fulfil.run, sale.order(), sale.is_limited, queue=ORDERS, key=sale.tenant)
            DB.start(session, call, id=sale.id)
        DB.send(session, fa.Message.signal(sale.id, Fulfil.confirm))
        DB.send(session, fa.Message.to_actor(Account, sale.tenant, Account.credit, sale.id))


def charged() -> list[str]:
    with ENGINE.connect() as connection:
        return list(connection.scalars(CHARGES.select()))


def wrong_steps(ledger: Ledger, sales: list[Sale], outages: Spans) -> Iterator[str]:
    """Each step had its effect, in order, and was repeated only during an outage."""
    stages = {x: min(x, len(STAGES)) - 1 if x else None for x in range(len(STAGES) + PUSHES)}
    for sale in sales:
        yield from wrong_stages(ledger, sale.id, stages, outages)


def peaks(ledger: Ledger, sales: list[Sale]) -> Iterator[tuple[str, int, int]]:
    """For each tenant and limit: its name, the highest value in the ledger, and the bound.

    Only last attempts count, because an abandoned attempt gives up its slot while it still runs.
    """
    for tenant in sorted({sale.tenant for sale in sales}):
        orders, pushes = [], []
        for sale in (sale for sale in sales if sale.tenant == tenant):
            stages = range(len(STAGES) + PUSHES)
            last = [ledger[sale.id, stage][-1] for stage in stages if (sale.id, stage) in ledger]
            if len(last) == len(stages):
                orders.append((last[0].began, max(each.began for each in last)))
                pushes += last[len(STAGES) :] if sale.is_limited else []
        slots = PUSHES_OF_PREMIUM if tenant == PREMIUM else PUSHES_PER_KEY
        yield f"orders at once of {tenant}", overlap(orders), ORDERS_PER_KEY
        spans = [(each.began, each.ended) for each in pushes if each.ended < math.inf]
        yield f"pushes at once of {tenant}", overlap(spans), slots
        # The rate limits admissions. Each slot may hold a push that was admitted before a window.
        windows = [(each.began, each.began + PUSH_RATE_SECONDS) for each in pushes]
        yield f"pushes in {PUSH_RATE_SECONDS} s of {tenant}", overlap(windows), PUSH_RATE + slots
