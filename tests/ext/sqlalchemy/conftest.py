import pytest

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
