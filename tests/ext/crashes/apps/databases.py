"""With each driver, a step debits an account and notes that it has, in one transaction or two."""

import asyncio
import os
import sqlite3
import uuid
from contextlib import closing

import aiosqlite
import apsw
import asyncpg
import psycopg
import psycopg2
import psycopg2.extras
import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

import flowactor as fa

DEBIT = "update accounts set cents = cents - 10"
SCHEMA = """
    create table accounts (number integer primary key autoincrement, cents int);
    create table done (number integer primary key autoincrement, key unique, account);
    insert into accounts (cents) values (100);
"""
SHARED = {}


def with_dbapi(db, statements):
    with closing(db), closing(db.cursor()) as cursor:
        for each in statements:
            cursor.execute(each)
        rows = cursor.fetchall() if cursor.description else None
        db.commit()
        return rows


def with_block(db, block, statements):
    with closing(db), block(db):
        cursor = db.cursor()
        for each in statements:
            cursor.execute(each)
        return cursor.fetchall() if cursor.description else None


def with_session(bind, statements, **options):
    with Session(bind, **options) as session, session.begin():
        result = [session.execute(sql.text(each)) for each in statements][-1]
        return result.all() if result.returns_rows else None


async def with_aiosqlite(url, statements):
    async with aiosqlite.connect(url) as db:
        rows = [await db.execute_fetchall(each) for each in statements][-1]
        await db.commit()
        return rows


async def with_async_psycopg(url, statements):
    async with await psycopg.AsyncConnection.connect(url) as db:
        cursor = [await db.execute(each) for each in statements][-1]
        return await cursor.fetchall() if cursor.description else None


async def with_asyncpg(url, statements):
    async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as db, db.transaction():
        return [await db.fetch(each) for each in statements][-1]


async def with_async_engine(url, statements):
    engine = create_async_engine(url.replace(":", "+asyncpg:", 1), poolclass=sql.NullPool)
    async with engine.begin() as db:
        result = [await db.execute(sql.text(each)) for each in statements][-1]
        return result.all() if result.returns_rows else None


DICTS = {"cursor_factory": psycopg2.extras.RealDictCursor}
DRIVERS = {
    "sqlite3": lambda url, x: with_dbapi(sqlite3.connect(url), x),
    "sqlite3 block": lambda url, x: with_block(sqlite3.connect(url), lambda db: db, x),
    "sqlite3 memory": lambda _, x: with_session(SHARED["engine"], x),
    "aiosqlite": with_aiosqlite,
    "psycopg": lambda url, x: with_dbapi(psycopg.connect(url), x),
    "psycopg block": lambda url, x: with_block(
        psycopg.connect(url, autocommit=True), psycopg.Connection.transaction, x
    ),
    "psycopg savepoints": lambda _, x: with_session(
        SHARED["connection"], x, join_transaction_mode="create_savepoint"
    ),
    "psycopg async": with_async_psycopg,
    "psycopg2": lambda url, x: with_dbapi(psycopg2.connect(url, **DICTS), x),
    "psycopg2 block": lambda url, x: with_block(psycopg2.connect(url), lambda db: db, x),
    "asyncpg": with_asyncpg,
    "asyncpg sqlalchemy": with_async_engine,
}


@fa.step
async def debit(driver: str, url: str, bug: bool) -> None:
    async def transaction(*statements):
        rows = DRIVERS[driver](url, statements)
        return await rows if asyncio.iscoroutine(rows) else rows

    if await transaction("select 1 from done"):
        return
    key = fa.step_info().idempotency_key
    note = f"insert into done (key, account) select '{key}', number from accounts"
    await transaction("insert into accounts (cents) select 0 where false")
    for statements in [[DEBIT], [note]] if bug else [[DEBIT, note]]:
        await transaction(*statements)
    if "savepoints" in driver:  # this connection cannot see the rows that must be compared
        with_dbapi(psycopg.connect(url), ["select 1"])


@fa.step
def sign_up(is_racy: bool) -> None:
    with closing(sqlite3.connect("shop.db", isolation_level=None)) as db:
        if not is_racy:
            db.execute("insert into done (key) values ('ann') on conflict do nothing")
        elif not db.execute("select 1 from done where account = 'ann'").fetchall():
            db.execute("insert into done (account) values ('ann')")
        db.execute("insert into done (key) values ('bob') on conflict do nothing")


@fa.step
async def call_function(url: str, bug: bool) -> None:
    with psycopg.connect(url, autocommit=True) as db:
        db.execute("select * from debit(%s)", [bug])
    await with_asyncpg(url, ["select version()", "select debit(false)"])


@fa.step
def index(bug: bool) -> None:
    with closing(sqlite3.connect("shop.db")) as db, db:
        db.execute("attach 'other.db' as other")
        db.execute("create virtual table if not exists pages using fts5 (text)")
        db.execute("create table if not exists other.log (one, twice as (2 * one), last)")
        db.execute("delete from pages")
        db.execute("insert into pages values ('a lamp')")
        db.execute("insert into log select 1, 0 where not exists (select 1 from log)")
        db.execute(f"update log set last = {'last + 1' if bug else '1'}")


@fa.step
def execute(url: str, statements: list[str]) -> None:
    with closing(sqlite3.connect(url) if url.endswith(".db") else psycopg.connect(url)) as db:
        for each in statements:
            db.execute(each)
            db.commit()


@fa.step
def in_memory(bug: bool) -> None:
    with SHARED["one"] as one, SHARED["other"] as other:
        one.execute(DEBIT if bug else "update accounts set cents = 90")
        one.commit()
        other.execute("update accounts set cents = 90")


@fa.step
def unobserved() -> None:
    sqlite3.Connection("shop.db").close()
    apsw.Connection("shop.db").close()


WORKFLOWS = [debit, sign_up, call_function, index, execute, in_memory, unobserved]


def test_a_write_that_looks_like_a_read(client, postgres_url, bug):
    """The schema has another name in each execution."""
    name = f"test_{uuid.uuid4().hex}"
    with psycopg.connect(postgres_url, autocommit=True) as db:
        db.execute(f"""
            create schema {name};
            create table {name}.sums as select 0 as cents;
            create function {name}.add(more int) returns void language sql
            as 'update {name}.sums set cents = {"cents + " * bug} more'
        """)
    SHARED["drop"] = f"drop schema {name} cascade"
    client.execute(execute.run, postgres_url, [f"select 1, {name}.add(cents) from accounts"])


@pytest.fixture(autouse=True)
def _drop_afterwards():
    yield
    if "drop" in SHARED:
        with_dbapi(psycopg.connect(os.environ["POSTGRES_URL"]), [SHARED.pop("drop")])


def test_a_write_after_with(client, file, bug):
    """SQLite has more verbs than PostgreSQL, and does not open a transaction for these."""
    key = "null" if bug else "1"
    statement = f"with a as (select {key}) insert or ignore into done (key) select * from a"
    client.execute(execute.run, file, [statement])


def test_a_future_time(client, file, bug):
    """The bug extends a subscription twice."""
    start = "coalesce(nullif(cents, 100), 'now')" if bug else "'now'"
    statement = f"update accounts set cents = datetime({start}, '+30 days')"
    client.execute(execute.run, file, [statement])


def test_two_databases_in_memory(client, bug):
    """The bug is in the one that is written first."""
    for name in ("one", "other"):
        SHARED[name] = sqlite3.connect(":memory:", check_same_thread=False)
        SHARED[name].executescript(SCHEMA)
    client.execute(in_memory.run, bug)
    SHARED["one"].close()
    SHARED["other"].close()


@pytest.mark.parametrize("kind", ["sqlite", "postgres"])
def test_skipped_numbers(client, request, bug, kind):
    """A serial key is part of a text. The bug's counter has the same value by coincidence."""
    url = request.getfixturevalue("file" if kind == "sqlite" else "postgres_url")
    if kind == "postgres":
        with_dbapi(psycopg.connect(url), ["truncate accounts, done restart identity"])
    statements = [
        "insert into accounts (cents) select 1 where not exists (select 1 from accounts)",
        "update accounts set cents = 1 where cents = 100",
        "insert into done (key) values ('a') on conflict do nothing",
        "insert into done (key) select 'b' where not exists (select 1 from done where key > 'a')",
        "update done set key = 'b-' || number where key = 'b'",
        f"update accounts set cents = {'cents + 1' if bug else '2'}",
    ]
    client.execute(execute.run, url, statements)


def test_unobserved_connections(client):
    """It passes with notes."""
    client.execute(unobserved.run)


def test_hidden_rows(client, postgres_url):
    """It passes with a note, because the rows of a tenant cannot be read from outside."""
    with psycopg.connect(postgres_url) as db:
        db.execute("""
            create role tenant login;
            create table secrets (text text);
            alter table secrets enable row level security;
            create policy own on secrets using (current_setting('app.tenant', true) = 'a');
            grant all on secrets to tenant
        """)
    SHARED["drop"] = "drop table secrets; drop role tenant"
    statements = ["set app.tenant = 'a'", "insert into secrets values ('a')"]
    client.execute(execute.run, f"{postgres_url}?user=tenant", statements)


def test_stored_function(client, postgres_url, bug):
    """A SELECT writes. Two drivers share the database, which is compared once."""
    with psycopg.connect(postgres_url) as db:
        db.execute("""
            create or replace function debit(again bool) returns void language sql
            as 'update accounts set cents = cents - 10 where again or cents = 100'
        """)
    client.execute(call_function.run, postgres_url, bug)


def test_attached_database(client, bug):
    """The bug is behind a generated column. The pages of a full-text index may differ."""
    client.execute(index.run, bug)


@pytest.fixture
def file():
    with closing(sqlite3.connect("shop.db")) as db:
        db.executescript(SCHEMA)
    return "shop.db"


@pytest.fixture(params=DRIVERS)
def database(request):
    driver = request.param
    url = request.getfixturevalue("file" if "sqlite" in driver else "postgres_url")
    if "memory" in driver:
        options = {"poolclass": sql.StaticPool, "connect_args": {"check_same_thread": False}}
        engine = SHARED["engine"] = sql.create_engine("sqlite://", **options)
        with_session(engine, SCHEMA.split(";")[:-1])
        request.addfinalizer(engine.dispose)
    if "savepoints" in driver:
        engine = sql.create_engine(url.replace(":", "+psycopg:", 1), poolclass=sql.NullPool)
        connection = SHARED["connection"] = engine.connect()
        connection.execute(sql.text("select 1"))
        request.addfinalizer(connection.close)  # noqa: PT021
    return driver, url


def test_debit(client, bug, database):
    """The bug commits twice."""
    client.execute(debit.run, *database, bug)


@pytest.mark.parametrize("kind", ["race", "twin"])
def test_select_then_insert(client, file, kind):
    """The race survives every crash. The twin uses up numbers of a sequence."""
    client.execute(sign_up.run, kind == "race")
