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
from tests.released.releases import archive_of, formats_from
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


def continued(data_format, folder, script, *arguments, answer=""):
    """Run a script an hour after it was killed, and return what it prints.

    With today's date, its retries and timeouts would become due as the fixture gets older. With an
    ``answer``, the script must first stop to ask a question.
    """
    with tarfile.open(DATA / f"{data_format}/script.tar.xz") as archive:
        archive.extractall(folder, filter="data")
    (path,) = folder.rglob(script)
    killed_ns = written_ns(folder)
    for journal in folder.rglob("*.journal"):  # the archive has no times
        os.utime(journal, ns=(killed_ns, killed_ns))
    (folder / "sitecustomize.py").write_text(SET_CLOCK.format(now_ns=killed_ns + HOUR_NS))
    search_path = os.pathsep.join(filter(None, [str(folder), os.environ.get("PYTHONPATH")]))
    environment = os.environ | {"WHEN": "now", "PYTHONPATH": search_path}
    command = [sys.executable, script, *arguments]
    if answer:
        options = {"cwd": path.parent, "env": environment, "timeout": 100}
        asked = subprocess.run(command, capture_output=True, text=True, check=False, **options)
        assert "fa.run needs a decision" in asked.stderr
        environment["FLOWACTOR_RETRY"] = answer
    return json.loads(
        subprocess.check_output(command, cwd=path.parent, env=environment, timeout=100)
    )


def test_long_conversations_of_format_8_continue(tmp_path):
    """The script's calls keep their outcomes, and its thread and its chat get another turn."""
    assert continued(8, tmp_path, "script_v8.py") == ["then " * 10 + "now"] * 2


@pytest.mark.parametrize("data_format", formats_from(9))
def test_a_script_takes_a_decision(data_format, tmp_path, monkeypatch):
    """It has repaired the call for Bob, and has stopped to ask about the call for Dan."""
    monkeypatch.setenv("FLOWACTOR_RETRY", "reuse")
    billed = continued(data_format, tmp_path, "script_v9.py")
    assert billed == ["ann first", "bob then", "cid first", "dan first"]


@pytest.mark.parametrize("data_format", formats_from(11))
def test_an_interrupted_tool_keeps_its_key(data_format, tmp_path):
    """The tool before it does not run again."""
    assert continued(data_format, tmp_path, "script_v11.py") == ["found then, paid now", 1]


@pytest.mark.parametrize("data_format", formats_from(12))
def test_an_approval_sends_the_draft_that_was_shown(data_format, tmp_path):
    """The interrupted node runs again, and gets the result of its earlier call."""
    expected = ["registered then", "drafted then, approved now"]
    assert continued(data_format, tmp_path, "script_v12.py") == expected


@pytest.mark.parametrize("data_format", formats_from(12))
def test_a_signal_in_the_django_outbox_is_delivered(data_format, tmp_path):
    """Its run has already completed a transactional step."""
    expected = ["reserved then", "paid then"]
    assert continued(data_format, tmp_path, "script_v12_django.py") == expected


@pytest.mark.parametrize("data_format", formats_from(13))
def test_a_script_retries_its_failed_run(data_format, tmp_path):
    """The finished calls are not repeated, and the charge keeps its idempotency key."""
    expected = ["car first", "room first", "charged now", 1]
    assert continued(data_format, tmp_path, "script_v13.py") == expected


@pytest.mark.parametrize("data_format", formats_from(13))
def test_sqlalchemy_tasks_finish(data_format, tmp_path):
    """One gets the encrypted result of its transactional call, and one was in the outbox."""
    expected = ["ann registered then", "bob registered now"]
    assert continued(data_format, tmp_path, "script_v13_tasks.py") == expected


@pytest.mark.parametrize("data_format", formats_from(10))
def test_django_tasks_finish(data_format, tmp_path):
    """They were waiting in a queue, for a retry, or in the outbox. One had already finished."""
    assert continued(data_format, tmp_path, "script_v10.py") == [
        "queued Size.LARGE now",
        "attempt 2 now",
        "finished '' then",
        *(f"priority {priority} Size.LARGE now" for priority in (-1, 0, 1)),
    ]


@pytest.mark.parametrize("data_format", formats_from(7))
def test_a_script_continues(data_format, tmp_path):
    """Its journal, the rows of its outbox, and the checkpoints of its graph and its agent. Since
    format 8, a job belongs to its command line, which differs here. So the script first asks
    whether it continues that job.
    """
    answer, poll = ("reuse", "poll then") if data_format >= 8 else ("", "poll now")
    assert continued(data_format, tmp_path, "script_v7.py", "now", answer=answer) == [
        *("call then", poll, poll, "left then", "right then", "tool then"),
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


OPEN_AGENTS = """
import secrets, sys, time
from pathlib import Path
from typing import TypedDict
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt
from pydantic_ai import Agent
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel
import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver, invoke
from flowactor.ext.pydantic_ai import Durable, agent_workflow

IS_OLD, LEDGER = sys.argv[1] == "then", Path("ledger")
FOREVER = fa.RetryPolicy(initial_interval=0.2, maximum_interval=0.2)

def act(what):
    info = fa.step_info()
    with LEDGER.open("a") as file:
        print(info.workflow_id, what, info.idempotency_key, sep="|", file=file)
    if what == "refund" and IS_OLD:
        raise TimeoutError("the bank has not answered")
    return what

async def respond(messages, _):
    tool = {"go": "mail", "mail": "refund"}.get(messages[-1].parts[-1].content)
    return ModelResponse([ToolCallPart(tool, {}, secrets.token_hex(8)) if tool else TextPart("ok")])

agent = Agent(FunctionModel(respond), name="support", capabilities=[Durable()])
Support = agent_workflow(agent, retry=FOREVER)

@agent.tool_plain
def mail() -> str:
    return act("mail")

@agent.tool_plain(requires_approval=True)
def refund() -> str:
    return act("refund")

class State(TypedDict):
    text: str

async def notify(state: State) -> State:
    return {"text": await fa.compute("mail", act, "mail")}

async def pay(state: State) -> State:
    await fa.compute("hold", act, "hold")
    interrupt("May I?")
    return {"text": await fa.compute("refund", act, "refund")}

builder = StateGraph(State).add_sequence([notify, pay]).add_edge(START, "notify")
inner = builder.compile()
graph = StateGraph(State).add_node("inner", inner).add_edge(START, "inner").compile(Saver())

@fa.step(loop="asyncio", retry=FOREVER)
async def advance(is_answer: bool) -> None:
    given = Command(resume="yes") if is_answer else {"text": ""}
    await invoke(graph, given, fa.step_info().workflow_id)

@fa.workflow
async def review(prompt: str) -> None:
    await advance(False)
    await fa.promise(bool)
    await advance(True)

def until(condition):
    while not (value := condition()):
        time.sleep(0.05)
    return value

config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(fa.App([Support, review, GraphThread]), config) as node:
    for kind, workflow in (("agent", Support.run), ("graph", review)):
        for state in ("waiting", "approved"):
            name = f"{state} {kind}"
            if IS_OLD:
                node.client.start(workflow, "go", id=name)
            run = node.client.get_handle(name)
            if IS_OLD or state == "waiting":
                (promise,) = until(lambda: run.describe().calls.promises)
            if IS_OLD == (state == "approved"):
                node.client.resolve(promise.token, True)
            if not IS_OLD:
                run.result(90)
            elif state == "approved":
                until(lambda: f"{name}|refund" in LEDGER.read_text())
"""


@pytest.mark.long
@pytest.mark.parametrize("release", ["0.7.0", "0.8.0"])
def test_approvals_that_a_release_has_left_open_keep_their_keys(release, tmp_path):
    """Agents and graphs wait for an approval, or have lost the answer to an approved refund."""
    with tarfile.open(archive_of(release)) as archive:
        archive.extractall(tmp_path / "released", filter="data")
    (tmp_path / "agents.py").write_text(OPEN_AGENTS)
    released = os.environ | {"PYTHONPATH": str(tmp_path / "released")}
    for when, environment in (("then", released), ("now", None)):
        command = [sys.executable, "agents.py", when]
        subprocess.run(command, cwd=tmp_path, env=environment, timeout=200, check=True)
    calls = [line.split("|") for line in (tmp_path / "ledger").read_text().splitlines()]
    for run in ("waiting agent", "approved agent", "waiting graph", "approved graph"):
        mails, refunds = ([x[2] for x in calls if x[:2] == [run, y]] for y in ("mail", "refund"))
        assert (len(mails), len(set(refunds))) == (1, 1), run
        assert (len(refunds) > 1) == run.startswith("approved")
    holds = [key for *call, key in calls if call == ["waiting graph", "hold"]]
    assert (len(holds), len(set(holds))) == (2, 1)
