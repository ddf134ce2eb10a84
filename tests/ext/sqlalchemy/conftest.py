from contextlib import ExitStack
from dataclasses import replace

import pytest
import sqlalchemy as sql

from tests.ext.sqlalchemy.setups import SETUPS
from tests.ext.sqlalchemy.shop import Shop


def url_of(database, request, folder):
    if database == "sqlite":
        return f"sqlite:///{folder}/shop.db?timeout=30"
    if database == "pgbouncer":
        port = request.getfixturevalue("pgbouncer_port")
        sql.event.listen(sql.Engine, "do_connect", never_prepare)
        request.addfinalizer(lambda: sql.event.remove(sql.Engine, "do_connect", never_prepare))
        return replace(request.getfixturevalue("postgres"), port=port).url
    return request.getfixturevalue(database).url


def never_prepare(dialect, _record, _args, options):
    """PgBouncer before 1.21 does not support prepared statements."""
    if dialect.name == "postgresql":
        options["prepare_threshold"] = None


@pytest.fixture(params=["sqlite", "postgres", "mysql"])
def url(request, tmp_path):
    return url_of(request.param, request, tmp_path)


@pytest.fixture(params=["sync", "async"])
def shop(request, url, tmp_path):
    """Each database with each kind of engine."""
    with Shop(tmp_path, url, is_async=request.param == "async") as shop:
        yield shop


@pytest.fixture
def small_shop(tmp_path):
    """For what depends on neither the database nor the engine."""
    with Shop(tmp_path, f"sqlite:///{tmp_path}/shop.db?timeout=30", is_async=False) as shop:
        yield shop


@pytest.fixture
def make_project(request, tmp_path):
    """Creates a set-up of ``setups.py`` on a database that ``url_of`` knows."""
    with ExitStack() as stack:

        def make(kind, database):
            return stack.enter_context(kind(url_of(database, request, tmp_path), tmp_path))

        yield make


@pytest.fixture(params=SETUPS)
def project(request, make_project):
    """Each set-up of sessions on each database."""
    return make_project(*request.param)
