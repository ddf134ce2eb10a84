"""Programs that run under ``python -O``, are frozen, or are suspended for a while."""

import json
import os
import signal
import subprocess
import sys
import time

import pytest

pytestmark = [pytest.mark.processes, pytest.mark.long]

APP = """
import sys
import flowactor as fa

@fa.step(process=True, retry=fa.FAIL_ON_ERROR)
def double(number: int) -> int:
    return 2 * number

@fa.workflow
class Door:
    is_open = False

    async def run(self) -> str:
        await fa.wait_condition(lambda: self.is_open)
        return "open"

    @fa.update
    async def knock(self) -> str:
        await fa.wait_condition(lambda: self.is_open)
        return "come in"

    @fa.signal
    def open(self) -> None:
        self.is_open = True

app = fa.App([double, Door])
config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
"""


def run(folder, main, *flags):
    (folder / "program.py").write_text(f"{APP}\nif __name__ == '__main__':\n    {main}")
    command = [sys.executable, *flags, "program.py"]
    return subprocess.check_output(command, cwd=folder, text=True, timeout=100)


def test_an_embedded_node_runs_without_asserts_and_docstrings(tmp_path):
    """So does its worker process."""
    main = "with fa.sync.Node(app, config) as node: print(node.client.execute(double.run, 21))"
    assert run(tmp_path, main, "-OO") == "42\n"


def test_the_command_line_runs_without_asserts_and_docstrings(tmp_path):
    """A node serves a command of another process."""
    (tmp_path / "program.py").write_text(APP)
    command, options = [sys.executable, "-OO", "-m", "flowactor"], {"cwd": tmp_path, "text": True}
    words = ["node", "--app", "program:app", "--data", "data", "--listen", "127.0.0.1:0"]
    words += ["--bootstrap", "--json"]
    with subprocess.Popen([*command, *words], stdout=subprocess.PIPE, **options) as node:
        try:
            address = json.loads(node.stdout.readline())["address"]
            words = ["start", "double", "21", "--wait", "--connect", address]
            assert "42" in subprocess.check_output([*command, *words], timeout=100, **options)
        finally:
            node.terminate()


def test_a_frozen_program_is_not_started_again(tmp_path):
    """Its executable would run the main block, whatever the arguments are."""
    main = """print('main'); sys.frozen = True
    with fa.sync.Node(app, config) as node:
        print(node.client.start(double.run, 1).wait().failure)"""
    output = run(tmp_path, main)
    assert output.count("main\n") == 1
    assert "is a frozen program" in output


WAITS = """
    from concurrent.futures import ThreadPoolExecutor
    from flowactor.client import streams
    from flowactor.client.calls import results, updates
    streams.POLL_SECONDS = results.POLL_SECONDS = updates.POLL_SECONDS = 0.5
    with fa.sync.Node(app, config) as node, ThreadPoolExecutor() as pool:
        client = fa.sync.connect(node.address, request_timeout=3)
        door, watch = client.start(Door.run, id="door"), client.variable("bell", str).watch()
        next(watch)
        waits = [
            pool.submit(door.result),
            pool.submit(client.execute, Door.run, id="door"),
            pool.submit(door.update, Door.knock),
            pool.submit(lambda: [event.kind for event in door.events()][-1]),
            pool.submit(lambda: next(watch).value),
        ]
        print("waiting", flush=True)
        input()
        door.signal(Door.open)
        client.variable("bell", str).set("ring")
        print([each.result() for each in waits])
"""


def test_waits_survive_a_pause(tmp_path):
    """The process is stopped for longer than a poll and the timeout of its request together."""
    (tmp_path / "program.py").write_text(f"{APP}\nif __name__ == '__main__':{WAITS}")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "program.py"], cwd=tmp_path, **pipes) as program:
        assert program.stdout.readline() == "waiting\n"
        time.sleep(1)
        os.kill(program.pid, signal.SIGSTOP)
        time.sleep(5)
        os.kill(program.pid, signal.SIGCONT)
        output, _ = program.communicate("\n", timeout=60)
    assert output == "['open', 'open', 'come in', 'completed', 'ring']\n"
