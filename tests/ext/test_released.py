"""The integrations keep what eeb5ec55 released. See ``tests/released/README.md``."""

import json
import subprocess
import sys
import tarfile

import pytest

from tests.released.opening import DATA
from tests.released.surface import stored
from tests.released.surface.integrations import breaks, pinned


@pytest.mark.parametrize("name", ["langgraph", "pydantic_ai", "sqlalchemy"])
def test_names_and_signatures(name):
    """Each public name can be called as before, and its classes keep their stored names."""
    assert not breaks(f"flowactor.ext.{name}")


def test_the_tables_of_sqlalchemy():
    """The tables that users have created still fit."""
    assert not list(stored.table_breaks(pinned("tables")["sqlalchemy"], stored.sqlalchemy_tables()))


def test_a_script_of_format_7_continues(tmp_path):
    """Its journal, the rows of its outbox, and the checkpoints of its graph and its agent."""
    with tarfile.open(DATA / "7/script.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    command = [sys.executable, "script_v7.py", "now"]
    printed = subprocess.check_output(command, cwd=tmp_path, timeout=100)
    assert json.loads(printed) == [
        *("call then", "poll now", "poll now", "left then", "right then", "tool then"),
        *("delivered signal", "delivered start", "waiting signal", "waiting start"),
    ]
