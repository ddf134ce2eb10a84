"""The app of ``bench_soak.py``, and the checks of the ledger that its steps write.

Release 1 of the app also runs on flowactor 0.4.0. Release 2 adds a queue for steps, with limits for
each key. The ledger is a plain file outside the cluster.
"""

import asyncio
import json
import math
import os
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from pathlib import Path

import sqlalchemy as sa
from sqlalchemy.orm import Session
from workload import WORK_MILLISECONDS, Order, order_of, work_on_rows

import flowactor as fa
from flowactor.ext.sqlalchemy import Database

FOLDER = Path(os.environ["SOAK_FOLDER"])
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


@contextmanager
def in_ledger(stage: int) -> Iterator[None]:
    """Record the start and the end of a step's body. Each line is a single atomic append."""
    info = fa.step_info()
    entry = [info.workflow_id, stage, info.attempt, info.idempotency_key, os.getpid()]
    entry.append(time.monotonic())
    with (FOLDER / "ledger").open("ab", buffering=0) as ledger:
        ledger.write(json.dumps([*entry, math.inf]).encode() + b"\n")
        yield
        ledger.write(json.dumps([*entry, time.monotonic()]).encode() + b"\n")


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


@dataclass(frozen=True)
class Execution:
    """One execution of a step's body. ``ended`` is infinite if it was cut off."""

    order_id: str
    stage: int
    attempt: int
    key: str
    pid: int
    began: float
    ended: float


Ledger = dict[tuple[str, int], list[Execution]]
"""The executions of each order and stage, in the order of their attempts."""


def read_ledger() -> Ledger:
    rows = map(json.loads, (FOLDER / "ledger").read_text().splitlines())
    latest = {tuple(row[:-1]): Execution(*row) for row in rows}
    ledger = defaultdict(list)
    for each in sorted(latest.values(), key=lambda each: each.attempt):
        ledger[each.order_id, each.stage].append(each)
    return dict(ledger)


def is_in_step(pids: list[int]) -> bool:
    """Whether the last line of the ledger is the start of a body in one of these processes."""
    with suppress(OSError, ValueError, TypeError), (FOLDER / "ledger").open("rb") as ledger:
        ledger.seek(-300, os.SEEK_END)
        last = Execution(*json.loads(ledger.read().splitlines()[-1]))
        return last.ended == math.inf and last.pid in pids
    return False


def wrong_steps(
    ledger: Ledger, sales: list[Sale], outages: list[tuple[float, float]]
) -> Iterator[str]:
    """Each step had its effect, in order, and was repeated only during an outage."""
    for sale in sales:
        stages = [ledger.get((sale.id, stage), []) for stage in range(len(STAGES) + PUSHES)]
        for stage, executions in enumerate(stages):
            name = f"stage {stage} of {sale.id}"
            if all(each.ended == math.inf for each in executions):
                yield f"{name} had no effect: {executions}"
                break
            if stage and stages[min(stage, len(STAGES)) - 1][-1].began > executions[0].began:
                yield f"{name} began before the last attempt of the stage before it"
            for first, second in pairwise(executions):
                if first.attempt == second.attempt or first.key != second.key:
                    yield f"{name} kept its attempt or changed its key: {first}, {second}"
                if not any(since < second.began and first.began < to for since, to in outages):
                    yield f"{name} was repeated without an outage: {first}, {second}"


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


def overlap(spans: list[tuple[float, float]]) -> int:
    """The largest number of spans that contain the same instant."""
    edges = sorted(edge for since, to in spans for edge in ((since, 1), (to, -1)))
    return max(accumulate(change for _, change in edges), default=0)
