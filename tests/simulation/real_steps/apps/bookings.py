"""A booking that reserves seats, and releases them if the card is declined. It uses Trio.

The bug: the compensation adds the seats back without checking that they are still reserved.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
from sqlalchemy import Column, Engine, Integer, MetaData, String, Table, create_engine, text
from sqlalchemy.orm import Session

import flowactor as fa

metadata = MetaData()
Table("shows", metadata, Column("name", String), Column("free_seats", Integer))
Table(
    "reservations", metadata, Column("booking", String, primary_key=True), Column("state", String)
)
RESERVE = "insert into reservations values (:booking, 'held') on conflict do nothing"
RELEASE = (
    "insert into reservations values (:booking, 'released') on conflict (booking)"
    " do update set state = 'released'"
)
RELEASE_IF_HELD = (
    "update reservations set state = 'released' where booking = :booking and state = 'held'"
)


@asynccontextmanager
async def lifespan() -> AsyncIterator[Engine]:
    engine = create_engine(os.environ["DATABASE_URL"])
    yield engine
    engine.dispose()


def change_seats(statement: str, seats: int) -> None:
    """Execute the statement. If it changed a row, change the free seats in the same transaction."""
    with Session(fa.resources(Engine)) as db, db.begin():
        if db.scalar(text(f"{statement} returning 1"), {"booking": fa.step_info().workflow_id}):
            db.execute(text("update shows set free_seats = free_seats + :seats"), {"seats": seats})


@fa.step
async def reserve(seats: int) -> None:
    await trio.to_thread.run_sync(change_seats, RESERVE, -seats)


@fa.step
async def release(seats: int) -> None:
    await trio.to_thread.run_sync(change_seats, RELEASE, seats)


@fa.step
async def release_once(seats: int) -> None:
    await trio.to_thread.run_sync(change_seats, RELEASE_IF_HELD, seats)


@fa.step
async def take_payment(seats: int) -> None:
    raise fa.NonRetryableError(f"the card was declined for {seats} seats")


@fa.workflow
async def book(seats: int) -> None:
    async with fa.saga() as saga:
        await saga.step(reserve, seats, undo=release)
        await take_payment(seats)


@fa.workflow
async def fixed_book(seats: int) -> None:
    async with fa.saga() as saga:
        await saga.step(reserve, seats, undo=release_once)
        await take_payment(seats)


app = fa.App([book, fixed_book], lifespan=lifespan)
