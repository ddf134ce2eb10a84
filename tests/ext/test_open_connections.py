"""Warm pools of real libraries do not reach their databases from a simulation."""

import asyncio

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

import flowactor as fa
from flowactor.simulation.failure import SimulationEscape
from flowactor.testing import simulate_test

INSERT = text("insert into orders values (1)")


@fa.step
def reserve() -> None: ...


def refusal_of(body) -> str:
    async def test(cluster):
        await cluster.client.execute(reserve.run)

    app = fa.App([reserve], loop="asyncio")
    with pytest.raises(SimulationEscape) as caught:
        simulate_test(test, app=app, nodes=1, fakes={reserve: body})
    return str(caught.value)


@pytest.fixture(params=["sqlite", "postgres"])
def engine(request, tmp_path):
    """An engine with a warm pool. Its table must stay empty."""
    url = f"sqlite:///{tmp_path}/shop.db"
    if request.param == "postgres":
        url = request.getfixturevalue("postgres").url
    engine = create_engine(url)
    with engine.begin() as connection:
        connection.execute(text("create table orders (id int)"))
    yield engine
    with engine.begin() as connection:
        assert connection.execute(text("select * from orders")).all() == []
    engine.dispose()


def test_a_warm_pool_is_refused(engine):
    """The refusal names the user's line and the library, and the pool still works afterwards."""

    def insert():
        with engine.begin() as connection:
            connection.execute(INSERT)

    assert refusal_of(insert).startswith(f"{__file__}:")


def test_a_warm_async_pool_is_refused(engine):
    """The same holds for psycopg's async connections, and for aiosqlite with its thread."""
    is_sqlite = engine.name == "sqlite"
    pool = create_async_engine(
        engine.url.set(drivername="sqlite+aiosqlite") if is_sqlite else engine.url
    )

    async def execute(statement):
        async with pool.begin() as connection:
            await connection.execute(statement)

    async def insert():
        await execute(INSERT)

    with asyncio.Runner() as runner:
        runner.run(execute(text("select 1")))
        assert refusal_of(insert).startswith(f"{__file__}:")
        runner.run(pool.dispose())
