"""The ways in which real projects configure a database. The fixture ``setup`` gives each."""

import pytest
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper
from psycopg import IsolationLevel

POOL = {"OPTIONS": {"pool": {"min_size": 1}}, "CONN_MAX_AGE": 0}
SERIALIZABLE = {"OPTIONS": {"isolation_level": IsolationLevel.SERIALIZABLE}}
PGBOUNCER = {"PORT": "pgbouncer", "DISABLE_SERVER_SIDE_CURSORS": True}
SETUPS = [
    pytest.param(("default", {}), id="plain-sqlite"),
    pytest.param(("postgres", {}), id="plain-postgres"),
    pytest.param(("default", {"AUTOCOMMIT": False}), id="manual-sqlite"),
    pytest.param(("postgres", {"AUTOCOMMIT": False}), id="manual-postgres"),
    pytest.param(("postgres", POOL), id="pool-postgres"),
    pytest.param(("postgres", SERIALIZABLE), id="serializable-postgres"),
    pytest.param(("postgres", PGBOUNCER), id="plain-pgbouncer"),
    pytest.param(("mysql", {}), id="plain-mysql"),
    pytest.param(("mysql", {"AUTOCOMMIT": False}), id="manual-mysql"),
    pytest.param(
        ("mysql", {"OPTIONS": {"isolation_level": "serializable"}}), id="serializable-mysql"
    ),
]


def disconnect():
    """Close this thread's connections and the pool, which a child process must not share."""
    connections.close_all()
    connections["postgres"].close_pool()


def forget_outboxes():
    """The next cluster would have to take them over."""
    from flowactor.ext.django import models  # Django is set up only after this module's import

    for alias in ("default", "mysql", "postgres"):
        for model in (models.Start, models.Message, models.Journal, models.Lease):
            model.objects.using(alias).all().delete()
        connections[alias].commit()
    disconnect()


def watch_statements(tick):
    """For ``killing.is_killed``."""

    def watch(cls, name):
        original = getattr(cls, name)
        setattr(cls, name, lambda *args, **kwargs: tick() or original(*args, **kwargs))

    watch(CursorWrapper, "execute")
    watch(BaseDatabaseWrapper, "commit")
