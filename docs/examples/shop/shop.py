"""A shop that charges a card, and asks for a review two weeks later."""

import os
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

from sqlalchemy import Engine, create_engine, text
from sqlalchemy.orm import Session

import flowactor as fa

PAY = text("insert into payments values (:key, :item, :cents) on conflict do nothing")
MAIL = text("insert into emails values (:key, :subject) on conflict do nothing")


@asynccontextmanager
async def lifespan() -> AsyncIterator[Engine]:
    engine = create_engine(os.environ["DATABASE_URL"])
    yield engine
    engine.dispose()


@fa.step
def charge(item: str, cents: int) -> None:
    key = str(uuid.uuid4())
    with Session(fa.resources(Engine)) as db, db.begin():
        db.execute(PAY, {"key": key, "item": item, "cents": cents})


@fa.step
def send_email(subject: str) -> None:
    with Session(fa.resources(Engine)) as db, db.begin():
        db.execute(MAIL, {"key": fa.step_info().idempotency_key, "subject": subject})


@fa.workflow
async def order(item: str, cents: int) -> None:
    await charge(item, cents)
    await fa.sleep(timedelta(days=14))
    await send_email(f"How is your {item}?")


app = fa.App([order], lifespan=lifespan, loop="asyncio")
