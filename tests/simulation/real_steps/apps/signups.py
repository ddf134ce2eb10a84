"""A sign-up that gives each new user one welcome coupon. Its steps are plain functions.

The bug: it selects, and then inserts. That survives any crash, but not two overlapping attempts.
"""

import os
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from sqlalchemy import Column, Engine, Integer, MetaData, String, Table, create_engine, text
from sqlalchemy.orm import Session

import flowactor as fa

metadata = MetaData()
Table(
    "coupons",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("signup", String),
    Column("code", String),
    Column("percent", Integer),
    Column("once", String, unique=True),
)
FIND = text("select code from coupons where signup = :signup")
ADD = text(
    "insert into coupons (signup, code, percent, once) values (:signup, :code, :percent, :once)"
    " on conflict do nothing"
)


@asynccontextmanager
async def lifespan() -> AsyncIterator[Engine]:
    engine = create_engine(os.environ["DATABASE_URL"])
    yield engine
    engine.dispose()


def find_coupon(signup: str) -> str | None:
    with Session(fa.resources(Engine)) as db, db.begin():
        return db.scalar(FIND, {"signup": signup})


def add_coupon(signup: str, percent: int, once: str | None = None) -> str:
    row = {"signup": signup, "code": secrets.token_urlsafe(6), "percent": percent, "once": once}
    with Session(fa.resources(Engine)) as db, db.begin():
        db.execute(ADD, row)
        return db.scalar(FIND, row)


@fa.step
def grant_coupon(percent: int) -> str:
    signup = fa.step_info().workflow_id
    return find_coupon(signup) or add_coupon(signup, percent)


@fa.step
def grant_one_coupon(percent: int) -> str:
    signup = fa.step_info().workflow_id
    return find_coupon(signup) or add_coupon(signup, percent, once=signup)


@fa.workflow
async def sign_up(percent: int) -> str:
    return await grant_coupon(percent)


@fa.workflow
async def fixed_sign_up(percent: int) -> str:
    return await grant_one_coupon(percent)


app = fa.App([sign_up, fixed_sign_up], lifespan=lifespan)
