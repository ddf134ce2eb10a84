"""``start()`` and ``stop()`` of the synchronous node, as notebooks use them."""

import subprocess
import sys
from types import ModuleType

import pytest

import flowactor as fa

pytestmark = pytest.mark.long

DEFINE = """
import flowactor as fa

@fa.step
def word() -> str:
    return {word!r}

@fa.workflow
class Greet:
    async def run(self) -> str:
        return await word() + {mark!r}
"""
START = """
config = fa.NodeConfig(data={data!r}, listen="127.0.0.1:0", bootstrap=True, shared={shared})
node = fa.sync.Node(fa.App([Greet]), config).start()
"""


@pytest.fixture
def notebook(monkeypatch, tmp_path):
    """A module with a method ``run``, which executes a cell in it."""
    module = ModuleType("notebook")
    monkeypatch.setitem(sys.modules, "notebook", module)
    monkeypatch.setattr(sys, "ps1", "In: ", raising=False)
    values = {"data": str(tmp_path), "shared": False, "word": "hello", "mark": "."}
    module.run = lambda cell, **given: exec(cell.format_map(values | given), vars(module))
    module.run(DEFINE)
    yield module
    module.node.stop()


def test_a_node_can_be_started_and_stopped_repeatedly(notebook):
    """Repeating either call does nothing, and handles work again after a restart."""
    notebook.run(START)
    node = notebook.node
    run = node.client.start(notebook.Greet.run)
    address = node.address
    assert node.start().address == address
    node.stop()
    node.stop()
    with pytest.raises(fa.CallerError, match="closed"):
        run.result()
    node.start()
    assert run.result() == "hello."


def test_a_client_before_the_start_says_what_to_do(tmp_path):
    """Only a shared node starts by itself."""
    node = fa.sync.Node(fa.App([]), fa.NodeConfig(data=tmp_path))
    with pytest.raises(fa.CallerError, match=r"call node\.start\(\)"):
        node.client.status()


@pytest.mark.parametrize("shared", [False, True])
def test_running_the_cell_again_replaces_the_node(notebook, shared):
    """The new node runs the new code on the same data, and the old client explains what changed."""
    notebook.run(START, shared=shared)
    old = notebook.node.client.start(notebook.Greet.run, id="old")
    assert old.result() == "hello."
    notebook.run(DEFINE + START, mark="!", shared=shared)
    assert notebook.node.client.execute(notebook.Greet.run) == "hello!"
    assert notebook.node.client.get_handle("old").result() == "hello."
    with pytest.raises(fa.CallerError, match=r"a later start\(\) has replaced"):
        old.result()


def test_a_redefined_workflow_does_not_silently_run_its_old_code(notebook):
    """Starts are refused until the node is started with the new code. Reads still work."""
    notebook.run(START)
    client = notebook.node.client
    run = client.start(notebook.Greet.run)
    assert run.result() == "hello."
    notebook.run(DEFINE, mark="!")
    for start in (client.start, client.execute):
        with pytest.raises(fa.CallerError, match="Greet has been redefined"):
            start(notebook.Greet.run)
    assert run.result() == "hello."


def test_hooks_do_not_make_a_workflow_look_redefined(notebook):
    """An app with hooks has its own copies of the definitions."""
    hooked = "fa.App([Greet], around=[lambda _: __import__('contextlib').nullcontext()])"
    assert "fa.App([Greet])" in START
    notebook.run(START.replace("fa.App([Greet])", hooked))
    assert notebook.node.client.execute(notebook.Greet.run) == "hello."


def test_a_redefined_function_is_noticed_too(notebook):
    """A workflow that is a plain function is found under its name in the same way."""
    define = "@fa.workflow\nasync def Greet() -> str: return {mark!r}\n"
    notebook.run(define + START)
    assert notebook.node.client.execute(notebook.Greet) == "."
    notebook.run(define, mark="!")
    with pytest.raises(fa.CallerError, match="Greet has been redefined"):
        notebook.node.client.execute(notebook.Greet)


def test_a_script_does_not_replace_its_node(notebook, monkeypatch):
    """Outside an interactive session, a second node is a mistake."""
    monkeypatch.delattr(sys, "ps1")
    notebook.run(START)
    with pytest.raises(fa.StorageError, match=r"another node in this process.*stop\(\)"):
        notebook.run(START)
    assert notebook.node.client.execute(notebook.Greet.run) == "hello."


@pytest.mark.processes
def test_a_process_step_in_a_notebook_says_where_it_belongs(tmp_path):
    """A worker process cannot import a cell, or a program that was given with ``-c``."""
    once = "@fa.step(process=True, retry=fa.FAIL_ON_ERROR)"
    program = (DEFINE + START).format(data="data", shared=False, word="hello", mark=".")
    program = program.replace("@fa.step", once) + "node.client.execute(Greet.run)"
    command = [sys.executable, "-c", program]
    ended = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    # The node's log line about the run may come before or after the traceback.
    (error,) = (line for line in ended.stderr.splitlines() if "errors.WorkflowFailed" in line)
    assert "at the top level of a .py file" in error


@pytest.mark.processes
def test_open_nodes_do_not_keep_python_from_exiting(tmp_path):
    """A synchronous node is stopped cleanly, and an async one is cancelled."""
    program = (DEFINE + START).format(data="data", shared=False, word="hello", mark=".")
    program = program.replace("shared=False", "on_event=lambda e: print(type(e).__name__)")
    program += """
import asyncio
other = fa.Node(fa.App([]), fa.NodeConfig(data="other", listen="127.0.0.1:0", bootstrap=True))
asyncio.new_event_loop().run_until_complete(other.__aenter__())
print(node.client.execute(Greet.run))
"""
    ended = subprocess.run(
        [sys.executable, "-c", program],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert "hello." in ended.stdout
    assert ended.stdout.endswith("NodeStopped\n")
