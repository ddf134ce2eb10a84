"""A service without Django, whose tasks the first deploy of ``bench_deployment.py`` adds.

It has a database of its own. Each bill has two tasks: one commits with the bill and writes exactly
once, and the other goes straight to the cluster. No constraint hides a duplicate.
"""

import asyncio
import os
import time
from dataclasses import dataclass

import sqlalchemy as sql
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from soaks.ledger import in_ledger
from soaks.orders import BILL_NOTICE

metadata = sql.MetaData()
BILLS = sql.Table("bill", metadata, sql.Column("number", sql.Integer, primary_key=True))
BOOKINGS = sql.Table(
    "booking", metadata, sql.Column("number", sql.Integer), sql.Column("at", sql.Double)
)
engine = sql.create_engine(
    f"postgresql+psycopg://postgres:benchmark@127.0.0.1:{os.environ['SOAK_POSTGRES']}/billing",
    pool_pre_ping=True,
)
db = Database(engine, metadata, name="billing")


@db.once
def book(session: Session, number: int) -> None:
    session.execute(BOOKINGS.insert().values(number=number, at=time.monotonic()))
    time.sleep(0.02)  # so that some faults hit an open transaction


@dataclass
class Notice:
    """Has a class, so that its task takes another path through the engine than ``book``."""

    id: str


async def send_notice(notice: Notice) -> None:
    with in_ledger(BILL_NOTICE, notice.id):
        await asyncio.sleep(0.05)


class Service:
    """Declares the tasks in an app that has ``db``, and enqueues them."""

    def __init__(self, app: fa.App) -> None:
        retry = fa.RetryPolicy(maximum_interval=5)
        self._book = app.task(queue="bookings", retry=retry)(book)
        self._send_notice = app.task(queue="notices")(send_notice)

    def save_bill(self, number: int, *, commits: bool) -> None:
        """Save a bill with its task, unless an earlier call has done that."""
        with Session(engine) as session:
            if session.scalar(BILLS.select().where(BILLS.c.number == number)) is None:
                session.execute(BILLS.insert().values(number=number))
                self._book.using(session=session).enqueue(number)
            if commits:
                session.commit()
            else:
                session.rollback()

    async def notify(self, notice_id: str) -> None:
        await self._send_notice.aenqueue(Notice(notice_id))


def read_bookings() -> list[tuple[int, float]]:
    """The number of each booked bill, with the time of the booking."""
    with engine.connect() as connection:
        return list(connection.execute(BOOKINGS.select()).tuples())
