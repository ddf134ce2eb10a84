"""``flowactor dev`` as a process, and the checks that it makes before it starts a node."""

import py_compile
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from importlib.util import cache_from_source
from pathlib import Path

import pytest
from click.testing import CliRunner

import flowactor as fa
from flowactor.cli import main
from flowactor.cli.dev.command import discard_bytecode
from flowactor.cli.exit_codes import Exit

SCRIPT = """\
import flowactor as fa
import words

@fa.step(process={in_process})
def hello(name: str) -> str:
    return f"{{words.GREETING}}, {{name}}"

@fa.step
def other() -> None: ...

@fa.workflow
async def greet(name: str) -> str:
    return await hello(name)

@fa.workflow
async def wait() -> None:
    await {first}
    await fa.sleep(3600)

print(fa.run(greet, "Ada"))
raise SystemExit("this line must not run")
"""


def script(first: str = "other()", *, in_process: bool = False) -> str:
    return SCRIPT.format(first=first, in_process=in_process)


class Dev:
    """A running ``flowactor dev app.py``. Its node inherits the pipe of its output."""

    def __init__(self, folder: Path, *options: str) -> None:
        ports = ["--listen", "127.0.0.1:0", "--web", "127.0.0.1:0"]
        self.process = subprocess.Popen(
            [sys.executable, "-m", "flowactor", "dev", "app.py", *ports, *options],
            cwd=folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def until(self, text: str) -> str:
        """Read the output up to and including the next line that contains ``text``."""
        seen = ""
        for line in self.process.stdout:
            seen += line
            if text in line:
                return seen
        raise AssertionError(f"dev ended without printing {text!r}:\n{seen}")

    def address(self) -> str:
        return re.search(r"FLOWACTOR_CONNECT=(\S+)", self.until("Watching"))[1]


@pytest.fixture
def dev(tmp_path) -> Iterator[Dev]:
    (tmp_path / "app.py").write_text(script())
    running = Dev(tmp_path)
    with running.process:
        yield running
        running.process.terminate()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.timeout(150)
def test_an_editing_session(dev, tmp_path):
    """It survives errors, reloads imports, reports parked runs, and leaves no process behind."""
    failure = dev.until("Fix the error")
    assert re.search(
        r'last\):\n  File ".*app.py", line 2.*No module named .words', failure, re.DOTALL
    )
    (tmp_path / "words.py").write_text("GREETING = 'Hello'")
    with fa.sync.connect(dev.address()) as client:
        assert client.list().runs == (), "the script's own fa.run call is skipped"
        client.start("wait", id="sleeper")
        (tmp_path / "words.py").write_text("GREETING = (")
        assert "SyntaxError" in dev.until("still running the previous code")
        assert client.execute("greet", "Ada") == "Hello, Ada"

        (tmp_path / "words.py").write_text("GREETING = 'Howdy'")
        (tmp_path / "app.py").write_text(script('hello("x")', in_process=True))
        dev.until("1 open run is parked")
        assert re.search("sleeper .wait.*other.*hello", dev.until("Undo the edit"), re.DOTALL)
        assert client.execute("greet", "Ada") == "Howdy, Ada"

        (tmp_path / "app.py").write_text(script())
        dev.until("No longer parked: sleeper")
    dev.process.kill()
    dev.process.communicate(timeout=30)  # returns when the node has closed the pipe, too


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["missing.py"], "there is no file missing.py"),
        (["folder/app"], "is not a Python file"),
        (["app.v2.py"], "rename the file"),
        (["app", "--listen", "0.0.0.0:0"], "not a loopback address"),
        (["app", "--web", "7480"], "HOST:PORT"),
    ],
)
def test_bad_arguments_are_usage_errors(arguments, message):
    """Mistakes that no edit of the code can fix are reported before anything starts."""
    result = CliRunner().invoke(main, ["dev", *arguments])
    assert result.exit_code == Exit.USAGE
    assert message in result.stderr


def test_a_busy_port_names_the_option():
    """It does not move to another port, because other commands would reach the wrong node."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        result = CliRunner().invoke(main, ["dev", "app", "--listen", address])
    assert result.exit_code == Exit.REFUSED
    assert f"cannot listen on {address}" in result.stderr
    assert "--listen" in result.stderr


def test_bytecode_of_a_changed_file_is_discarded(tmp_path):
    """Python compares only size and whole seconds, so it could run the previous edit."""
    source = tmp_path / "app.py"
    source.write_text("A = 1")
    py_compile.compile(str(source))
    discard_bytecode([source, tmp_path / "missing.py"])
    assert not Path(cache_from_source(str(source))).exists()


@pytest.mark.long
@pytest.mark.processes
def test_dev_executes_only_the_labels_that_it_is_given(tmp_path):
    """A step with another label waits for a worker."""
    (tmp_path / "app.py").write_text(
        "import flowactor as fa\n"
        "@fa.step(on='gpu')\n"
        "async def render() -> str: return 'rendered'\n"
        "@fa.step(on='web')\n"
        "async def notify() -> None: ...\n"
        "app = fa.App([render, notify], loop='asyncio')\n"
    )
    dev = Dev(tmp_path, "--label", "gpu")
    with dev.process:
        try:
            with fa.sync.connect(dev.address()) as client:
                waiting = client.start("notify")
                assert client.execute("render") == "rendered"
                assert [step.state for step in waiting.describe().steps] == ["waiting for a worker"]
        finally:
            dev.process.terminate()
