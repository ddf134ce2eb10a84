"""The integrations keep what was released. See ``tests/released/README.md``."""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from tests.released.opening import DATA
from tests.released.releases import archive_of
from tests.released.surface import stored
from tests.released.surface.integrations import RELEASES, breaks, pinned

HOUR_NS = 3600 * 10**9
SET_CLOCK = """
import time

offset_ns = {now_ns} - time.monotonic_ns()
time.time_ns = lambda: offset_ns + time.monotonic_ns()
time.time = lambda: time.time_ns() / 10**9
"""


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


def written_ns(folder):
    """The latest log time in a fixture. This reads a copy, because opening changes a database."""
    times = []
    with tempfile.TemporaryDirectory() as scratch:
        for path in shutil.copytree(folder, Path(scratch, "copy")).rglob("state-*.db"):
            with closing(sqlite3.connect(path)) as state:
                times += [time_ns for (time_ns,) in state.execute("SELECT clock_ns FROM meta")]
    return max(times)


def continued(data_format, folder, script, *arguments):
    """Run a script an hour after it was killed, and return what it prints.

    With today's date, its retries and timeouts would become due as the fixture gets older.
    """
    with tarfile.open(DATA / f"{data_format}/script.tar.xz") as archive:
        archive.extractall(folder, filter="data")
    (path,) = folder.rglob(script)
    (folder / "sitecustomize.py").write_text(SET_CLOCK.format(now_ns=written_ns(folder) + HOUR_NS))
    search_path = os.pathsep.join(filter(None, [str(folder), os.environ.get("PYTHONPATH")]))
    environment = os.environ | {"WHEN": "now", "PYTHONPATH": search_path}
    command = [sys.executable, script, *arguments]
    return json.loads(
        subprocess.check_output(command, cwd=path.parent, env=environment, timeout=100)
    )


def test_long_conversations_of_format_8_continue(tmp_path):
    """The script's calls keep their outcomes, and its thread and its chat get another turn."""
    assert continued(8, tmp_path, "script_v8.py") == ["then " * 10 + "now"] * 2


@pytest.mark.parametrize("data_format", [9, 10, 11])
def test_a_script_takes_a_decision(data_format, tmp_path, monkeypatch):
    """It has repaired the call for Bob, and has stopped to ask about the call for Dan."""
    monkeypatch.setenv("FLOWACTOR_RETRY", "reuse")
    billed = continued(data_format, tmp_path, "script_v9.py")
    assert billed == ["ann first", "bob then", "cid first", "dan first"]


def test_an_interrupted_tool_of_format_11_keeps_its_key(tmp_path):
    """The tool before it does not run again."""
    assert continued(11, tmp_path, "script_v11.py") == ["found then, paid now", 1]


@pytest.mark.parametrize("data_format", [10, 11])
def test_django_tasks_finish(data_format, tmp_path):
    """They were waiting in a queue, for a retry, or in the outbox. One had already finished."""
    assert continued(data_format, tmp_path, "script_v10.py") == [
        "queued Size.LARGE now",
        "attempt 2 now",
        "finished '' then",
        *(f"priority {priority} Size.LARGE now" for priority in (-1, 0, 1)),
    ]


@pytest.mark.parametrize(
    ("data_format", "call"), [(7, "call then"), *((each, "call now") for each in range(8, 12))]
)
def test_a_script_continues(data_format, call, tmp_path):
    """Its journal, the rows of its outbox, and the checkpoints of its graph and its agent. Since
    format 8, the outcome of a finished call belongs to its command line, which differs here.
    """
    assert continued(data_format, tmp_path, "script_v7.py", "now") == [
        *(call, "poll now", "poll now", "left then", "right then", "tool then"),
        *("delivered signal", "delivered start", "waiting signal", "waiting start"),
    ]


OPEN_GRAPH = """
import os, sys
from typing import TypedDict
from langgraph.graph import START, StateGraph
import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver, invoke

class State(TypedDict):
    text: str

async def write(state: State) -> State:
    return {"text": f"written {sys.argv[1]}"}

async def review(state: State) -> State:
    if sys.argv[1] == "then":
        os._exit(9)
    return {"text": f"{state['text']}, reviewed now"}

builder = StateGraph(State).add_sequence([write, review]).add_edge(START, "write")
graph = builder.compile(checkpointer=Saver())

@fa.step(loop="asyncio")
async def advance() -> str:
    return (await invoke(graph, {"text": ""}, "thread"))["text"]

@fa.workflow
async def publish() -> str:
    return await advance()

config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(fa.App([publish, GraphThread]), config) as node:
    print(node.client.start(publish, id="one").result(timeout=90))
"""


@pytest.mark.parametrize("release", ["0.7.0", "0.8.0"])
def test_a_graph_that_a_release_has_left_open_continues(release, tmp_path):
    """These two releases store the progress of the thread with different field names."""
    with tarfile.open(archive_of(release)) as archive:
        archive.extractall(tmp_path / "released", filter="data")
    (tmp_path / "graph.py").write_text(OPEN_GRAPH)
    command = [sys.executable, "graph.py"]
    released = os.environ | {"PYTHONPATH": str(tmp_path / "released")}
    assert subprocess.call([*command, "then"], cwd=tmp_path, env=released, timeout=100) == 9
    now = subprocess.run(
        [*command, "now"], cwd=tmp_path, text=True, timeout=100, capture_output=True, check=True
    )
    assert now.stdout == "written then, reviewed now\n"
    assert "other arguments" not in now.stderr
