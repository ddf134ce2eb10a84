"""The traps of real servers: InnoDB's locks, packet sizes, collations, poolers and lazy commits."""

import os
import uuid
from types import SimpleNamespace

import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import create_async_engine

import flowactor as fa
from flowactor.ext import databases
from flowactor.ext.outbox import journal, reading
from flowactor.ext.outbox.tables import BATCH_BYTES
from flowactor.ext.sqlalchemy import Database
from flowactor.ext.sqlalchemy.table_access import TableAccess
from flowactor.ext.sqlalchemy.tables import Tables
from tests.ext.conftest import create_mysql_database
from tests.ext.sqlalchemy import setups
from tests.ext.sqlalchemy.attempts import attempt
from tests.ext.sqlalchemy.order_notes import Order, note, write
from tests.ext.sqlalchemy.shop import Base, Entry, Shop

pytestmark = pytest.mark.processes


@fa.workflow
async def size(document: bytes) -> int:
    return len(document)


@pytest.fixture
def shop(mysql, tmp_path):
    with Shop(tmp_path, mysql.url, is_async=False) as shop:
        yield shop


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_mysql_relays_beside_an_open_transaction(shop, level):
    """It has a row in each table that the relay changes. A wait would fail after a second."""
    impatient = {"init_command": "SET innodb_lock_wait_timeout = 1"}
    shop.db = db = shop.database({"isolation_level": level, "connect_args": impatient}, keep=0)
    client, step = shop.client(Order), {"workflow_id": "gone", "run_id": "0" * 32, "step": "s"}
    with shop.engine.begin() as connection:
        connection.execute(db.steps.insert(), [{**step, "key": x, "at": 1} for x in "acdefgh"])
    with shop.engine.connect() as slow:
        db.start(slow, fa.call(Order.run), id="slow")
        db.send(slow, note("slow", "a"))
        slow.execute(db.steps.insert(), {**step, "key": "b", "at": 1})
        names = [f"order-{number}" for number in range(20)]
        write(shop, *names, *(note(name, "a") for name in names))
        client.execute(db.relay.run)
    assert [client.get_handle(name).query(Order.seen) for name in names] == [["a"]] * 20
    assert shop.column(db.starts.c.id) == shop.column(db.steps.c.key) == []


def test_mysql_takes_a_backlog_beyond_its_packet_size(shop):
    """Each batch is bounded too, also when the rows return from the journal after a restore."""
    db, client = shop.db, shop.client(size)
    with shop.engine.begin() as connection:
        for number in range(12):
            db.start(connection, fa.call(size, os.urandom(1_500_000)), id=str(number))
        rows, has_more = reading.read_batch(
            Tables(connection, db._tables), 1e12, 200, has_messages=True
        )
    assert has_more
    assert BATCH_BYTES / 2 < sum(len(each.row.call) for each in rows) <= BATCH_BYTES
    while shop.column(db.starts.c.id):
        client.execute(db.relay.run)
    assert client.get_handle("11").result() == 1_500_000
    (origin,), missing = shop.column(db._tables["lease"].c.origin), range(1, 2**62)
    while missing:
        with shop.engine.begin() as connection:
            tables = Tables(connection, db._tables)
            start = journal.requeue(tables, origin, missing, 0, 0, lambda _: False)
        missing = range(start, missing.stop)
    assert len(shop.column(db.starts.c.id)) == 12


@pytest.mark.parametrize("old_charset", [None, "latin1"])
def test_mysql_compares_ids_exactly(mysql_port, tmp_path, old_charset):
    """That also holds for the tables of 0.4.0, which have the database's character set."""
    mysql = create_mysql_database(mysql_port, f"ids_{old_charset}", "latin1")
    refused, others = "link-é", ["link-É", "link-e", "link-é "] + ["link-🔗"] * (not old_charset)
    with Shop(tmp_path, mysql.url, is_async=False) as shop:
        db, client = shop.db, shop.client(Order)
        for table in ("starts", "messages", "journal") if old_charset else ():
            mysql.execute(f"ALTER TABLE flowactor_{table} CONVERT TO CHARACTER SET {old_charset}")
        with shop.engine.begin() as connection:
            db.start(connection, fa.call(size, b""), id=refused)
            connection.execute(db.starts.update().values(due=1e11))
            db.start(connection, fa.call("未部署"), id="its error is not Latin-1")
        write(shop, *others, *(note(name, "a") for name in (refused, *others)))
        client.execute(db.relay.run)
        assert all(client.get_handle(name).query(Order.seen) == ["a"] for name in others)
        assert shop.column(db.messages.c.id) == [refused]


STATE = """SELECT current_schema(), current_user, coalesce(current_setting('app.tenant', true), ''),
    current_setting('statement_timeout')"""
SCHEMA = """
    CREATE SCHEMA acme; CREATE TABLE public.seen (tenant text, durability text);
    GRANT ALL ON ALL TABLES IN SCHEMA public TO pg_monitor; GRANT ALL ON SCHEMA acme TO pg_monitor;
    CREATE FUNCTION enter() RETURNS text LANGUAGE sql
        AS $$ SELECT set_config('search_path', 'acme', false) $$;
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE public.seen SET
        tenant = concat(current_schema(), current_user, current_setting('app.tenant', true)),
        durability = current_setting('synchronous_commit'); RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON seen INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION note()
"""
"""The trigger notes the settings at the moment of the commit."""
SETTINGS = [
    ("SET search_path = acme; SET statement_timeout = 9000", "acme"),
    ("SELECT enter()", "acme"),
    ("SET ROLE pg_monitor", "pg_monitor"),
    ("SET SESSION app.tenant = 'it''s 100%'", "it's 100%"),
    ("SELECT set_config(:name, 'acme', false)", "acme"),
]


def test_no_client_of_pgbouncer_inherits_a_setting(make_project):
    """The settings still apply to the step's deferred triggers."""
    project = make_project(setups.Project, "pgbouncer")

    def query(text):
        with project.observer.begin() as connection:
            found = connection.exec_driver_sql(text)
            return found.one() if text.startswith(("SELECT", "DELETE")) else None

    @project.once
    def step(session, statement: str) -> None:
        session.execute(sql.text(statement), {"name": "app.tenant"})
        session.execute(sql.text("INSERT INTO public.seen DEFAULT VALUES"))

    query(SCHEMA)
    before = query(STATE)
    for statement, tenant in SETTINGS:
        attempt(step, statement, key=statement)
        assert query(STATE) == before
        assert tenant in query("DELETE FROM seen RETURNING tenant")[0]


@pytest.mark.parametrize(("given", "used"), [("off", "on"), ("remote_apply", "remote_apply")])
def test_once_commits_durably(make_project, given, used):
    """Only its own transaction does, and a stricter setting is kept."""
    project = make_project(setups.Project, "postgres")
    engine = project.create_engine(connect_args={"options": f"-c synchronous_commit={given}"})
    with engine.begin() as connection:
        connection.exec_driver_sql(SCHEMA)

    @Database(engine, Base.metadata).once
    def step(session) -> None:
        session.execute(sql.text("INSERT INTO seen DEFAULT VALUES"))

    attempt(step)
    with engine.connect() as connection:
        query = "SELECT durability, current_setting('synchronous_commit') FROM seen"
        assert connection.exec_driver_sql(query).one() == (used, given)


def test_a_row_is_durable_before_it_is_delivered(make_project):
    """Otherwise a run could start although a crash undoes its transaction."""
    project = make_project(setups.Project, "postgres")
    engine = project.create_engine(connect_args={"options": "-c synchronous_commit=off"})
    access = TableAccess(engine, project.db._tables)
    assert access.call(lambda tables: tables.sessions.query("SHOW synchronous_commit")) == [("on",)]


def test_once_syncs_sqlite(make_project):
    """In WAL mode, ``synchronous=NORMAL`` loses the last commits in a power cut."""
    project = make_project(setups.Project, "sqlite")
    engine = project.create_engine()
    sql.event.listen(engine, "connect", lambda driver, _: driver.execute("PRAGMA synchronous=1"))

    @Database(engine, Base.metadata).once
    def step(session) -> int:
        return session.scalar(sql.text("PRAGMA synchronous"))

    assert attempt(step) == 2
    with engine.connect() as connection:
        assert connection.scalar(sql.text("PRAGMA synchronous")) == 1


def test_mysql_with_a_lazy_log_gets_a_warning(shop, mysql, caplog):
    """A transaction cannot override that setting."""

    @shop.db.once
    def step(session) -> None:
        pass

    mysql.execute("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
    try:
        attempt(step)
        attempt(step, key="b")
    finally:
        mysql.execute("SET GLOBAL innodb_flush_log_at_trx_commit = 1")
    assert caplog.text.count("innodb_flush_log_at_trx_commit=2") == 1


def test_an_untested_database_gets_a_warning(caplog):
    """So does one that only speaks the protocol of a tested database."""
    Database(sql.create_engine("sqlite://"), sql.MetaData())
    assert not caplog.text
    driver = SimpleNamespace(paramstyle="pyformat", __version__="2.3")
    Database(
        sql.create_engine("mssql+pymssql://ann:secret@127.0.0.1/shop", module=driver),
        sql.MetaData(),
    )
    assert "is mssql, which flowactor has never been tested with" in caplog.text
    assert "secret" not in caplog.text
    databases.check_server("mysql", "shop", lambda _: [("8.0.11-TiDB-v8.5.0",)])
    assert "TiDB-v8.5.0, which flowactor has never been tested with" in caplog.text


WITHOUT_CACHES = {
    "statement_cache_size": 0,
    "prepared_statement_cache_size": 0,
    "prepared_statement_name_func": lambda: str(uuid.uuid4()),
}
"""What SQLAlchemy's manual prescribes for asyncpg behind PgBouncer."""


@pytest.mark.parametrize(
    ("driver", "database"),
    [
        ("postgresql+asyncpg", "pgbouncer"),
        ("postgresql+psycopg2", "pgbouncer"),
        ("mariadb+pymysql", "mysql"),
    ],
)
def test_other_drivers(request, tmp_path, driver, database):
    """A step selects a tenant and starts a run, whose row the relay finds."""
    if database == "mysql" and os.environ.get("FLOWACTOR_TEST_MYSQL"):
        pytest.skip("this dialect refuses other servers than MariaDB")
    server = request.getfixturevalue("mysql" if database == "mysql" else "postgres")
    port = request.getfixturevalue("pgbouncer_port") if database == "pgbouncer" else server.port
    url = sql.make_url(server.url).set(drivername=driver, port=port)
    with Shop(tmp_path, server.url, is_async=driver.endswith("asyncpg")) as shop:
        create = create_async_engine if shop.is_async else sql.create_engine
        options = {"connect_args": WITHOUT_CACHES} if shop.is_async else {}
        shop.db = db = Database(create(url, poolclass=sql.NullPool, **options), Base.metadata)

        @fa.step(retry=fa.RetryPolicy(maximum_attempts=1))
        @shop.once
        def order(session) -> None:
            session.execute(sql.insert(Entry).values(text="a"))
            verb = "USE" if database == "mysql" else "SET search_path ="
            session.execute(sql.text(f"{verb} information_schema"))
            db.start(session, fa.call(size, b"abc"), id="size")

        client = shop.client(order, size)
        client.execute(order.run)
        client.execute(db.relay.run)
        assert (client.get_handle("size").result(), shop.entries()) == (3, ["a"])
    if database == "pgbouncer":
        other = sql.create_engine(url.set(drivername="postgresql+psycopg"), poolclass=sql.NullPool)
        with other.connect() as connection:
            assert connection.scalar(sql.text("SELECT current_schema()")) == "public"


def test_mysql_drops_idle_connections(shop, mysql):
    """The pool has no ``pool_pre_ping``. One attempt fails, and nothing is lost or repeated."""
    shop.db = db = Database(shop.engine, Base.metadata)

    @fa.step(retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=2))
    @db.once
    def order(session) -> None:
        db.start(session, fa.call(size, b"abc"), id="size")

    client, idle = shop.client(order, size), "SELECT id FROM information_schema.processlist"
    for (number,) in mysql.execute(f"{idle} WHERE db = DATABASE() AND id <> connection_id()"):
        mysql.execute(f"KILL {number}")
    client.execute(order.run)
    client.execute(db.relay.run)
    assert client.get_handle("size").result() == 3
