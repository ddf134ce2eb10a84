"""One Django project with several databases, and one node that serves it for the whole session.

``default``, ``mysql`` and ``postgres`` are migrated. ``legacy`` never is, and a router excludes
``archive``.
"""

import socket
from importlib.util import find_spec

import django
import pytest
from django.conf import settings
from django.core import checks
from django.core.management import call_command
from django.db import connections

import flowactor as fa
from flowactor.ext.django import conf, get_client
from tests.ext.conftest import HOST, USER, create_mysql_database, run_postgres_program
from tests.ext.django.setups import SETUPS, disconnect
from tests.waiting import until

if not find_spec("MySQLdb"):  # mysqlclient needs a compiler
    import pymysql

    pymysql.install_as_MySQLdb()

MIGRATED = ("default", "mysql", "postgres")
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "CONN_MAX_AGE": 600}


class Router:
    def allow_migrate(self, db, app_label, **hints):
        return db != "archive"


settings.configure(
    INSTALLED_APPS=["flowactor.ext.django", "tests.ext.django.shop"],
    DATABASES={
        **{alias: dict(SQLITE) for alias in ("archive", "default", "legacy")},
        "mysql": {"ENGINE": "django.db.backends.mysql", "CONN_MAX_AGE": 600},
        "postgres": {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": 600},
    },
    DATABASE_ROUTERS=[Router()],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    LOGGING_CONFIG=None,
    TIME_ZONE="UTC",
    TASKS={
        "default": {
            "BACKEND": "flowactor.ext.django.Backend",
            "QUEUES": ["default", "single", "retried", "timed"],
            "OPTIONS": {
                "concurrency": {"single": 1},
                "retry": {"retried": fa.RetryPolicy(initial_interval=0.01, maximum_attempts=3)},
                "start_to_close": {"retried": 1, "timed": 1},
            },
        }
    },
)
django.setup()


@pytest.fixture(scope="session")
def databases(tmp_path_factory, postgres_port, mysql_port):
    folder = tmp_path_factory.mktemp("django")
    for alias in ("archive", "default", "legacy"):
        name = str(folder / f"{alias}.db")
        connections.settings[alias].update(NAME=name, OPTIONS={"timeout": 30})
    run_postgres_program("createdb", "-h", HOST, "-p", postgres_port, "-U", USER, "django")
    connections.settings["postgres"].update(NAME="django", USER=USER, HOST=HOST, PORT=postgres_port)
    mysql = create_mysql_database(mysql_port, "django")
    connections.settings["mysql"].update(NAME="django", USER=mysql.user, HOST=HOST, PORT=mysql.port)
    for alias in MIGRATED:
        call_command("migrate", database=alias, run_syncdb=True, verbosity=0)
    yield
    connections.close_all()


@pytest.fixture(params=MIGRATED)
def alias(request, databases):
    return request.param


@pytest.fixture
def configure(databases, request):
    """``configure(alias, changes)`` changes the settings of a database for one test."""
    with pytest.MonkeyPatch.context() as patch:

        def change(alias, changes):
            if changes.get("OPTIONS", {}).get("pool"):
                pytest.importorskip("psycopg_pool")
            disconnect()
            if changes.get("PORT") == "pgbouncer":
                changes = {**changes, "PORT": request.getfixturevalue("pgbouncer_port")}
            for name, value in changes.items():
                patch.setitem(connections.settings[alias], name, value)
            return alias

        yield change
        disconnect()
    conf.forget()


@pytest.fixture(params=SETUPS)
def setup(request, configure):
    """The alias of a database with each set-up of ``setups.py``."""
    return configure(*request.param)


@pytest.fixture(scope="module")
def client(databases, tmp_path_factory):
    """The project's client, connected to a running node."""
    from django.test import override_settings

    from tests.ext.django.shop.workflows import app

    config = fa.NodeConfig(data=tmp_path_factory.mktemp("node"), listen=f"{HOST}:0", bootstrap=True)
    with fa.sync.Node(app, config) as node, override_settings(FLOWACTOR={"connect": node.address}):
        yield get_client()


@pytest.fixture(scope="module")
def relays(client):
    """Start polling at once, rather than at the next time of each schedule."""
    for name in ("django_outbox", "django_outbox_mysql", "django_outbox_postgres"):
        client.start(name)


@pytest.fixture
def no_cluster(client):
    """Points the project at a port on which nothing listens. The node keeps relaying."""
    from django.test import override_settings

    with socket.socket() as reserved:
        reserved.bind((HOST, 0))
        with override_settings(FLOWACTOR={"connect": f"{HOST}:{reserved.getsockname()[1]}"}):
            yield


def check_ids(**options):
    """What the system checks report. This project keeps SQLite's default mode on purpose."""
    return [each.id for each in checks.run_checks(**options) if each.id != "flowactor.W002"]


def exists(client, workflow_id):
    try:
        return bool(client.get_handle(workflow_id).describe())
    except fa.NotFound:
        return False


def result_of(client, workflow_id):
    until(lambda: exists(client, workflow_id))
    return client.get_handle(workflow_id).result(60)
