"""The integrations keep what was released. See ``tests/released/README.md``."""

import json
import subprocess
import sys
import tarfile

import pytest

from tests.released.opening import DATA
from tests.released.surface import stored
from tests.released.surface.integrations import RELEASES, breaks, pinned


@pytest.mark.parametrize("name", ["langgraph", "pydantic_ai", "sqlalchemy"])
@pytest.mark.parametrize("release", RELEASES)
def test_names_and_signatures(release, name):
    """Each public name can be called as before, and its classes keep their stored names."""
    assert not breaks(release, f"flowactor.ext.{name}")


@pytest.mark.parametrize("release", RELEASES)
def test_the_tables_of_sqlalchemy(release):
    """The tables that users have created still fit."""
    old = pinned(release, "tables")["sqlalchemy"]
    assert not list(stored.table_breaks(old, stored.sqlalchemy_tables()))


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
