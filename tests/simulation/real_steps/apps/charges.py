"""A checkout that charges a card over HTTP and stores the payment. It uses asyncio.

The bug: each attempt makes up its own idempotency key.
"""

import os
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import httpx
from sqlalchemy import Column, DateTime, Integer, MetaData, String, Table, func, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine

import flowactor as fa

metadata = MetaData()
Table(
    "payments",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("charge", String, unique=True),
    Column("cents", Integer),
    Column("created_at", DateTime, server_default=func.now()),
)
STORE = text("insert into payments (charge, cents) values (:charge, :cents) on conflict do nothing")


@dataclass
class Services:
    provider: httpx.AsyncClient
    sessions: async_sessionmaker[AsyncSession]


@asynccontextmanager
async def lifespan() -> AsyncIterator[Services]:
    engine = create_async_engine(os.environ["DATABASE_URL"].replace("sqlite:", "sqlite+aiosqlite:"))
    transport = httpx.AsyncHTTPTransport(verify=False)  # loading the certificates is slow
    async with httpx.AsyncClient(base_url=os.environ["PROVIDER_URL"], transport=transport) as http:
        yield Services(http, async_sessionmaker(engine))
    await engine.dispose()


async def pay(cents: int, key: str) -> str:
    services = fa.resources(Services)
    response = await services.provider.post(f"/charges/{cents}", headers={"Idempotency-Key": key})
    charge = response.raise_for_status().text
    async with services.sessions.begin() as db:
        await db.execute(STORE, {"charge": charge, "cents": cents})
    return charge


@fa.step
async def charge(cents: int) -> str:
    return await pay(cents, str(uuid.uuid4()))


@fa.step
async def charge_once(cents: int) -> str:
    return await pay(cents, fa.step_info().idempotency_key)


@fa.workflow
async def checkout(cents: int) -> str:
    return await charge(cents)


@fa.workflow
async def fixed_checkout(cents: int) -> str:
    return await charge_once(cents)


app = fa.App([checkout, fixed_checkout], lifespan=lifespan, loop="asyncio")
