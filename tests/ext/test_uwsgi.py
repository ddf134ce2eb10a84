"""Under uWSGI, which forks from C, may turn off threads, and is ``sys.executable`` itself."""

import os
import signal
import socket
import subprocess
import sys
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import pytest

import flowactor as fa

pytestmark = pytest.mark.processes

UWSGI = Path(sys.executable).with_name("uwsgi")
FORK_HOOKS = ("--enable-threads", "--py-call-uwsgi-fork-hooks")
WARNING = "a worker may hang"
WEB = """
import os
import flowactor as fa

@fa.step(process=True, retry=fa.FAIL_ON_ERROR)
def square(number: int) -> int:
    return number * number

config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True, shared=True)
node = fa.sync.Node(fa.App([square]), config)
{module}

def application(environ, start_response):
    start_response("200 OK", [])
    try:
        return [str({view}).encode()]
    except fa.FlowactorError as error:
        return [repr(error).encode()]
"""


@contextmanager
def uwsgi(folder, *options, view, module=""):
    """Yield a function that sends a request. The server must then stop when it is asked to."""
    (folder / "web.py").write_text(WEB.format(view=view, module=module))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        program = [UWSGI, "--home", sys.prefix, "--need-app"]
        options = ("--http-socket", f"fd://{listener.fileno()}", "--module", "web", *options)
        server = subprocess.Popen(
            [*program, "--master", *options],
            cwd=folder,
            stdin=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def get():
            with opener.open(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=60) as answer:
                return answer.read().decode()

        try:
            yield get
            server.send_signal(signal.SIGINT)
            server.wait(20)
        finally:
            if server.poll() is None:
                os.killpg(server.pid, signal.SIGKILL)
                server.wait()


@pytest.mark.parametrize("options", [FORK_HOOKS, FORK_HOOKS[1:]], ids=["threads", "none"])
def test_a_client_that_was_used_before_the_fork_works(tmp_path, options):
    """The address is a name, which Trio resolves in a thread that the worker does not have."""
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([]), config) as node:
        address = node.address.replace("127.0.0.1", "localhost")
        module = f"count = fa.sync.connect({address!r}).variable('count', int)\ncount.set(0)"
        module += "\n__import__('time').sleep(0.3)"  # without threads, uWSGI calls no fork hooks
        view = "count.update(lambda old: old + 1)"
        with uwsgi(tmp_path, "--processes=2", *options, view=view, module=module) as get:
            assert [get() for _ in range(4)] == list("1234")


def test_a_node_without_threads_is_refused(tmp_path):
    """Before version 2.0.27, uWSGI needs an option for them."""
    version = subprocess.check_output([UWSGI, "--version"], text=True)
    is_old = tuple(map(int, version.split("."))) < (2, 0, 27)
    with uwsgi(tmp_path, view="node.client.variable('count', int).set(1)") as get:
        assert "--enable-threads" in get() if is_old else get() == "1"


def test_a_step_runs_in_a_process(tmp_path, capfd):
    """It gets the interpreter of the server's environment. A node in a worker gets no warning."""
    with uwsgi(tmp_path, "--enable-threads", view="node.client.execute(square.run, 7)") as get:
        assert get() == "49"
    assert WARNING not in capfd.readouterr().err


def test_workers_use_a_node_that_the_master_has_started(tmp_path, capfd):
    """They reach it like any other process that shares the node."""
    view = "node.client.execute(square.run, 7), node.is_holder"
    module = "if __import__('sys').executable.endswith('uwsgi'): node.start()"
    with uwsgi(tmp_path, *FORK_HOOKS, view=f"({view})", module=module) as get:
        assert get() == "(49, False)"
    output = capfd.readouterr().err
    assert WARNING not in output
    assert "Exception ignored" not in output


def test_a_thread_in_the_master_gets_a_warning(tmp_path):
    """The program exits before the fork, which could hang."""
    (tmp_path / "web.py").write_text(WEB.format(view="1", module="node.start()\nos._exit(0)"))
    options = ["--master", "--enable-threads", "--socket", "web.socket", "--module", "web"]
    program = [UWSGI, "--home", sys.prefix, "--need-app", *options]
    ended = subprocess.run(program, cwd=tmp_path, capture_output=True, timeout=60, check=True)
    assert WARNING in ended.stderr.decode()
