"""The integrations keep what eeb5ec55 released. See ``tests/released/README.md``."""

import pytest

from tests.released.surface import stored
from tests.released.surface.integrations import breaks, pinned


@pytest.mark.parametrize("name", ["langgraph", "pydantic_ai", "sqlalchemy"])
def test_names_and_signatures(name):
    """Each public name can be called as before, and its classes keep their stored names."""
    assert not breaks(f"flowactor.ext.{name}")


def test_the_tables_of_sqlalchemy():
    """The tables that users have created still fit."""
    assert not list(stored.table_breaks(pinned("tables")["sqlalchemy"], stored.sqlalchemy_tables()))
