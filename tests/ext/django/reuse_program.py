"""Steps leave random state in their sessions, and no later step may see any of it.

``test_reuse.py`` runs this in a process of its own, because Django can load only one psycopg.
"""

import json
import random
import sys
import tempfile
import time
from contextlib import suppress

import django
import pymysql
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import Error, connection, transaction

import flowactor as fa

DRIVER, DATABASE = sys.argv[1], json.loads(sys.argv[2])
IS_MYSQL, KEPT = DRIVER == "pymysql", []
if DRIVER == "psycopg2":
    sys.modules["psycopg"] = None
pymysql.install_as_MySQLdb()
settings.configure(DATABASES={"default": DATABASE}, USE_TZ=True, TIME_ZONE="UTC")
django.setup()

SETUP = ["CREATE TABLE entries (n int)"]
if IS_MYSQL:
    CHANGES = [
        *("SET @tenant = 1", "SET sql_mode = ''", "USE mysql", "SELECT GET_LOCK('lock', 1)"),
        *("CREATE TEMPORARY TABLE entries (n int) SELECT 1 AS n", "LOCK TABLES entries WRITE"),
    ]
    SESSION = "SELECT CONNECTION_ID()"
    LOOKS = ["SELECT @tenant, @@sql_mode, DATABASE(), @@autocommit, GET_LOCK('lock', 5)"]
else:
    SETUP += [
        "CREATE SEQUENCE numbers",
        # It catches its error, after which the session would not be reused.
        """CREATE FUNCTION last_number() RETURNS bigint LANGUAGE plpgsql AS
            'BEGIN RETURN lastval(); EXCEPTION WHEN OTHERS THEN RETURN NULL; END'""",
    ]
    if DRIVER == "psycopg2":  # it overrides this style when it connects
        SETUP += [f"ALTER DATABASE {DATABASE['NAME']} SET datestyle = 'SQL, DMY'"]
    CHANGES = [
        *("SET search_path TO acme", "SET app.tenant TO 'acme'", "SET TIME ZONE 'Asia/Tokyo'"),
        *("SET ROLE pg_monitor", "SET SESSION AUTHORIZATION pg_monitor", "LISTEN news"),
        *("SET default_transaction_read_only TO on", "SET client_encoding TO 'LATIN1'"),
        *("SELECT pg_advisory_lock(1)", "SELECT nextval('numbers')", "PREPARE mine AS SELECT 1"),
        *("CREATE TEMP TABLE entries AS SELECT 1 AS n", "DECLARE c CURSOR WITH HOLD FOR SELECT 1"),
        *("SELECT 1 / 0", "SELECT pg_terminate_backend(pg_backend_pid())", "NOTIFY news"),
    ]
    SESSION = "SELECT pg_backend_pid()"
    LOOKS = [
        "SELECT current_user, session_user, nullif(current_setting('app.tenant', true), '')",
        "SELECT name, setting FROM pg_settings WHERE name !~ '^plpgsql' ORDER BY name",
        "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
        "SELECT count(*) FROM pg_prepared_statements WHERE from_sql",
        *("SELECT name FROM pg_cursors WHERE name <> ''", "SELECT pg_listening_channels()"),
        *("SELECT last_number()", "SELECT 1::int, 'é', date '2024-03-04'"),
    ]
LOOKS += ["SELECT count(*) FROM entries"]


def query(text):
    with connection.cursor() as cursor:
        cursor.execute(text)
        return list(cursor.fetchall()) if cursor.description else []


def leave_a_transaction(begin):
    begin()
    query("INSERT INTO entries VALUES (1)")
    raise Error("the step ends here, because MySQL would commit before some other statements")


def change_the_driver():
    driver = connection.connection
    if DRIVER == "psycopg2":
        extensions = sys.modules["psycopg2.extensions"]
        extensions.register_type(extensions.new_type((23,), "INT", lambda *_: "leak"), driver)
        driver.readonly = True
    else:
        driver.adapters.register_loader("int4", sys.modules["psycopg.types.string"].TextLoader)
        driver.add_notice_handler(print)
        driver.read_only = True


ACTIONS = [
    *(lambda text=text: query(text) for text in CHANGES),
    lambda: leave_a_transaction(transaction.atomic().__enter__),
    lambda: leave_a_transaction(lambda: connection.set_autocommit(False)),
    lambda: leave_a_transaction(lambda: query("BEGIN")),
    lambda: setattr(connection, "tenant", "acme"),
]
if not (IS_MYSQL or "pool" in DATABASE["OPTIONS"]):
    ACTIONS += [change_the_driver, lambda: KEPT.append(connection.chunked_cursor())]


def look():
    seen = [getattr(connection, "tenant", None), connection.in_atomic_block]
    for text in LOOKS:
        try:
            seen.append(query(text))
        except Error as error:
            seen.append(type(error).__name__)
    with transaction.atomic():
        query("DELETE FROM entries")  # fails if the session is read-only
    return repr([seen, len(getattr(connection.connection, "_notice_handlers", ()))])


@fa.step(retry=fa.FAIL_ON_ERROR)
def plain(actions: list[int]) -> tuple[int, str]:
    found = query(SESSION)[0][0], look()
    with suppress(Error, connection.Database.Error):
        for index in actions:
            ACTIONS[index]()
    return found


@fa.step(retry=fa.FAIL_ON_ERROR)
async def in_asyncio(actions: list[int]) -> tuple[int, str]:
    return await sync_to_async(plain.function)(actions)


def run(app, steps, rng):
    """Each action alone, and then random series. Returns how many sessions the steps have used."""
    everything = range(len(ACTIONS))
    series = [[x] for x in everything] + [rng.sample(everything, 3) for _ in range(15)] + [[]]
    sessions, before = set(), None
    with tempfile.TemporaryDirectory() as folder:
        config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True)
        with fa.sync.Node(app, config) as node:
            for actions in series:
                session, seen = node.client.execute(rng.choice(steps).run, actions)
                assert seen == FRESH, (
                    f"after {before}: {set(seen.split('(')) ^ {*FRESH.split('(')}}"
                )
                sessions.add(session)
                before = actions
    return len(sessions) / len(series)


def count_others():
    time.sleep(0.05)
    others = "datname = current_database() AND pid <> pg_backend_pid()"
    return query(f"SELECT count(*) FROM pg_stat_activity WHERE {others}")[0][0]


if __name__ == "__main__":
    from flowactor.ext.django import make_app

    for statement in SETUP:
        query(statement)
    connection.close()
    FRESH = look()
    query("SELECT RELEASE_LOCK('lock')" if IS_MYSQL else "SELECT 1")
    rng = random.Random(1)
    shares = [run(make_app([plain, in_asyncio]), [plain, in_asyncio], rng)]
    shares += [run(fa.App([plain]), [plain], rng)]
    is_counted = not (IS_MYSQL or "pool" in DATABASE["OPTIONS"])
    assert not is_counted or any(count_others() == 0 for _ in range(100)), "spares are left"
    print("reused" if max(shares) < 0.5 else "new" if min(shares) == 1 else shares)  # noqa: T201
