from contextlib import ExitStack

import pytest

from tests.ext.sqlalchemy.setups import SETUPS
from tests.ext.sqlalchemy.shop import Shop


@pytest.fixture(params=["sqlite", "postgres"])
def url(request, tmp_path):
    if request.param == "postgres":
        return request.getfixturevalue("postgres").url
    return f"sqlite:///{tmp_path}/shop.db?timeout=30"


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
    """Creates a set-up of ``setups.py`` on ``"sqlite"`` or ``"postgres"``."""
    with ExitStack() as stack:

        def make(kind, database):
            url = f"sqlite:///{tmp_path}/shop.db?timeout=30"
            if database == "postgres":
                url = request.getfixturevalue("postgres").url
            return stack.enter_context(kind(url, tmp_path))

        yield make


@pytest.fixture(params=SETUPS)
def project(request, make_project):
    """Each set-up of sessions on each database."""
    return make_project(*request.param)
