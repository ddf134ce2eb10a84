"""Steps reuse connections if ``CONN_MAX_AGE`` allows it, and inherit nothing through them."""

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from django.db import connections, transaction

import flowactor as fa
from flowactor.orms.django import spares
from tests.ext.django.setups import PGBOUNCER, POOL
from tests.waiting import until

pytestmark = pytest.mark.processes

PREPARING = {"server_side_binding": True, "prepare_threshold": 0, "isolation_level": 3}


@pytest.mark.parametrize(
    ("driver", "age", "options", "expected"),
    [
        pytest.param("psycopg", 60, {}, "reused", id="psycopg"),
        pytest.param("psycopg2", None, {}, "reused", id="psycopg2"),
        pytest.param("pymysql", 60, {}, "new", id="mysql"),
        pytest.param("psycopg", 60, PREPARING, "reused", id="prepared"),
        pytest.param("psycopg", 0, {"pool": {"min_size": 2}}, "reused", id="pool"),
    ],
)
def test_nothing_passes_from_one_step_to_the_next(driver, age, options, expected, request):
    """Each step sees what a new connection would, and spare connections end with their node."""
    server = request.getfixturevalue("mysql" if driver == "pymysql" else "postgres")
    database = {
        "ENGINE": f"django.db.backends.{'mysql' if driver == 'pymysql' else 'postgresql'}",
        **{key: getattr(server, key.lower()) for key in ("NAME", "USER", "HOST", "PORT")},
        "CONN_MAX_AGE": age,
        "OPTIONS": options,
    }
    program = Path(__file__).with_name("reuse_program.py")
    command = [sys.executable, program, driver, json.dumps(database)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout.strip() == expected, done.stderr[-3000:]


DRIVERS = []


@fa.step(retry=fa.FAIL_ON_ERROR)
def connect(alias: str = "postgres", is_careless: bool = False) -> bool:
    was_atomic = connections[alias].in_atomic_block
    if is_careless:
        transaction.atomic(alias).__enter__()
    connections[alias].cursor().execute("SELECT 1")
    DRIVERS.append(connections[alias].connection)
    return was_atomic


@pytest.fixture
def node(databases, tmp_path):
    DRIVERS.clear()
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([connect, execute]), config) as node:
        yield node


@pytest.mark.parametrize(
    ("changes", "count"),
    [({}, 1), ({"AUTOCOMMIT": False}, 1), ({"CONN_MAX_AGE": 0}, 3), (PGBOUNCER, 3)],
)
def test_the_settings_decide_whether_a_connection_is_reused(node, configure, changes, count):
    """Behind PgBouncer, the reset could reach another client's session."""
    configure("postgres", changes)
    for _ in range(3):
        node.client.execute(connect.run)
    assert len(set(DRIVERS)) == count


def test_a_spare_connection_is_closed_at_its_maximum_age(node, configure, monkeypatch):
    """No further step is needed for that."""
    monkeypatch.setattr(spares, "CONNECTIONS_IDLE_SECONDS", 0.05)
    configure("postgres", {"CONN_MAX_AGE": 0.5})
    node.client.execute(connect.run)
    until(lambda: DRIVERS[0].closed)


def test_a_step_does_not_get_a_connection_that_the_server_has_ended(node):
    """It has only one attempt."""
    node.client.execute(connect.run)
    with connections["postgres"].cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(%s, 5000)", [DRIVERS[0].info.backend_pid])
    node.client.execute(connect.run)
    assert len(set(DRIVERS)) == 2


@pytest.mark.parametrize("name", [None, ":memory:"])
def test_an_open_atomic_block_ends_with_its_step_on_sqlite(node, configure, name):
    """Django never closes an in-memory database."""
    configure("legacy", {"NAME": name} if name else {})
    assert not any(node.client.execute(connect.run, "legacy", True) for _ in range(5))
    for each in DRIVERS:
        each.close()


@fa.step(retry=fa.FAIL_ON_ERROR)
def execute(statement: str, is_raw: bool = False) -> None:
    connection = connections["postgres"]
    with transaction.atomic("postgres"):
        DRIVERS.append(connection.connection)
        (connection.connection if is_raw else connection).cursor().execute(statement)


@pytest.mark.parametrize("is_raw", [False, True])
@pytest.mark.parametrize("changes", [{}, POOL], ids=["spares", "pool"])
def test_a_session_that_was_opened_read_only_is_not_reused(node, configure, changes, is_raw):
    """After a failover, it may lead to the old server, which answers every health check."""
    configure("postgres", changes)
    with closing(psycopg.connect(**connections["postgres"].get_connection_params())) as admin:
        admin.autocommit = True
        admin.execute("ALTER DATABASE django SET default_transaction_read_only = on")
        try:
            node.client.execute(execute.run, "SELECT 1")
        finally:
            admin.execute("ALTER DATABASE django RESET default_transaction_read_only")
    with pytest.raises(fa.WorkflowFailed, match="read-only"):
        node.client.execute(execute.run, "CREATE TEMP TABLE written ()", is_raw)
    node.client.execute(execute.run, "CREATE TEMP TABLE written ()")


def test_a_session_is_reused_after_an_error_of_the_data(node):
    """A new connection would get that error too."""
    for _ in range(2):
        with pytest.raises(fa.WorkflowFailed, match="division by zero"):
            node.client.execute(execute.run, "SELECT 1 / 0")
    assert len(set(DRIVERS)) == 1
