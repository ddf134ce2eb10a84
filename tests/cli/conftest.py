"""Node processes, and a way to run commands against them."""

import json
import os

import pytest
from click.testing import CliRunner

from flowactor.cli import main
from tests.processes.nodes import NodeProcess

APP = '''
"""An app for tests of the command line."""

import trio
from attrs import frozen

import flowactor as fa


@frozen
class Order:
    item: str
    amount: int


@fa.step(retry=fa.FAIL_ON_ERROR)
async def charge(order: Order) -> str:
    await trio.lowlevel.checkpoint()
    if order.amount < 0:
        raise ValueError("a negative amount")
    return f"paid {order.amount}"


@fa.workflow(version=1)
class ProcessOrder:
    def __init__(self) -> None:
        self.note = ""

    async def run(self, order: Order, wait: bool = False) -> str:
        status = await fa.variable("status", "processing")
        paid = await charge(order)
        if wait:
            with fa.move_on_after(3600):
                await fa.wait_condition(lambda: self.note != "")
        await status.set("done")
        return paid + self.note

    @fa.signal
    def add_note(self, note: str) -> None:
        self.note = note

    @fa.query
    def current_note(self) -> str:
        return self.note


g = fa.Graph("Approval", Order)
Approval = g.returns(g.step(charge, g.input), g.signal("approve", bool))

app = fa.App([Approval, ProcessOrder])
nothing = 3
'''


@pytest.fixture(scope="module")
def app_folder(tmp_path_factory):
    """A directory with ``cli_app.py`` in it."""
    folder = tmp_path_factory.mktemp("cli")
    (folder / "cli_app.py").write_text(APP)
    return folder


@pytest.fixture(scope="module")
def start_node(app_folder, starter):
    """Starts node processes on free ports. They are stopped at the end of the module."""
    started = []

    def start(*options: str) -> NodeProcess:
        everywhere = ("--listen", "127.0.0.1:0", "--data", "data", "--app", "cli_app:app")
        log = app_folder / f"node-{len(started)}.log"
        node = NodeProcess([*everywhere, *options], log, cwd=app_folder, starter=starter)
        started.append(node)
        node.start()
        return node

    yield start
    for node in started:
        node.close()


class Commands:
    """Runs client commands in this process, against one address."""

    def __init__(self, address: str) -> None:
        self.environment = {"FLOWACTOR_CONNECT": address}

    def __call__(self, *arguments: str, stdin: str | None = None):
        return CliRunner().invoke(main, arguments, input=stdin, env=self.environment)

    def json(self, *arguments: str, code: int = 0):
        """Run a command with ``--json`` and return its output."""
        result = self(*arguments, "--json")
        assert result.exit_code == code, result.output
        return json.loads(result.stdout or result.stderr)


@pytest.fixture
def command(reserved_address):
    """Runs a command that needs no node, with an address where nothing listens."""
    return Commands(reserved_address)


@pytest.fixture
def make_commands():
    return Commands


@pytest.fixture
def fixed_hash_seed(monkeypatch):
    """Prevents a node command in this process from replacing the process."""
    monkeypatch.setitem(os.environ, "PYTHONHASHSEED", "0")
