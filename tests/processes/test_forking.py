"""Programs that fork or use greenlets beside a node or a client."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import trio

import flowactor as fa
from flowactor._support.fork_safety import FORKS
from flowactor.transport.system import TcpNetwork
from tests.examples.programs import without_load_warnings
from tests.waiting import until

pytestmark = pytest.mark.processes

ROOT = Path(__file__).parents[2]
PYTHON = [sys.executable, "-Wignore:This process:DeprecationWarning"]
"""Python 3.12 warns of any fork with threads."""
ANY_PORT = "127.0.0.1:0"


def is_running(pid: int) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


def host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


@pytest.fixture
def node(tmp_path):
    """The process of ``flowactor node``, with the line in which it says that it is ready."""
    addresses = ["--listen", ANY_PORT, "--web", ANY_PORT, "--metrics", ANY_PORT]
    options = ["--app", "tests.processes.forking:app", "--bootstrap", "--processes", "1", "--json"]
    with subprocess.Popen(
        [*PYTHON, "-m", "flowactor", "node", "--data", tmp_path / "data", *addresses, *options],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as process:
        try:
            yield process, json.loads(process.stdout.readline())
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.long
def test_steps_of_the_node_command_may_fork(node):
    """The app is imported outside Trio, and children of steps print, exit and obey SIGTERM."""
    process, ready = node
    with fa.sync.connect(ready["address"]) as client:
        assert client.start("at_import").result(timeout=30) == ["none", True]
        assert client.start("terminates_a_child").result(timeout=30) == -signal.SIGTERM
        assert client.start("child_leaves_the_body").result(timeout=30) == 5
    process.terminate()
    assert process.wait(30) == 0
    assert b"printed by the child" in process.stdout.read()


@pytest.mark.long
def test_a_killed_node_leaves_no_port_connection_or_worker(node, tmp_path):
    """A forked child that outlives the node keeps nothing of the node open or alive."""
    process, ready = node
    addresses = [host_and_port(ready[key]) for key in ("address", "web", "metrics")]
    path = tmp_path / "pids"
    with ExitStack() as closing:
        client = closing.enter_context(fa.sync.connect(ready["address"]))
        client.start("runs_a_program", str(path))
        until(lambda: path.exists() and path.read_text())
        lines = [closing.enter_context(socket.create_connection(each, 3)) for each in addresses]
        child = client.execute("leaves_a_child")
        process.kill()
        process.wait()
        for line, address in zip(lines, addresses, strict=True):
            with suppress(ConnectionResetError):
                assert line.recv(1) == b""
            socket.create_server(address).close()
        until(lambda: not any(is_running(int(pid)) for pid in path.read_text().split()))
        assert is_running(child)


EMBEDS = """
import asyncio, os, sys
from pathlib import Path
import flowactor as fa

@fa.step
def double(value: int) -> int:
    return 2 * value

def sockets():
    links = (os.path.realpath(f"/proc/self/fd/{name}") for name in os.listdir("/proc/self/fd"))
    inodes = {link.rpartition("[")[2][:-1] for link in links if "socket:" in link}
    return sum(line.split()[9] in inodes for line in Path("/proc/net/tcp").read_text().splitlines())

def files():
    return sorted(os.listdir(sys.argv[1]))

config = fa.NodeConfig(data=sys.argv[1], listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(fa.App([double]), config) as node, fa.sync.connect(node.address) as remote:
    print(remote.execute(double.run, 1), sockets(), flush=True)
    before = files()
    if (child := os.fork()) == 0:
        print(sockets())
        for call in (node.client.execute, lambda *a: asyncio.run(node._node.client.execute(*a))):
            try:
                call(double.run, 2)
            except fa.CallerError as error:
                print("fa.sync.connect" in str(error))
        print(remote.execute(double.run, 3))
        sys.exit(3)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), files() == before)
    print(remote.execute(double.run, 4), node.client.execute(double.run, 5))
"""


@pytest.mark.long
def test_a_child_of_a_program_with_a_node_never_hangs(tmp_path):
    """It has no socket of the node or the client, gets a clear error from the node's own client,
    and can leave the node's block without disturbing the parent.
    """
    done = subprocess.run(
        [*PYTHON, "-c", EMBEDS, tmp_path], capture_output=True, text=True, timeout=60, check=False
    )
    assert without_load_warnings(done.stderr) == ""
    assert done.stdout.splitlines() == ["2 3", "0", "True", "True", "6", "3 True", "8 10"]


CLOSED_PIPE = """
import os, socket, stat
from flowactor._support.fork_safety import hide_from_forks, hide_port_from_forks

listener = hide_port_from_forks(socket.create_server(("127.0.0.1", 0)))
with hide_from_forks(open(os.pipe()[0], "rb", buffering=0)) as pipe:
    pass
if os.fork() == 0:
    print(stat.S_ISSOCK(os.fstat(listener.fileno()).st_mode), flush=True)
    os._exit(0)
os.wait()
"""


@pytest.mark.long
def test_the_port_is_hidden_after_a_worker_has_ended():
    """The closed pipe of that worker does not keep a forked child from giving up the port."""
    command = [*PYTHON, "-c", CLOSED_PIPE]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert (done.stdout, done.stderr) == ("False\n", "")


@pytest.mark.long
async def test_a_connection_that_was_opened_during_a_fork_is_replaced(monkeypatch):
    """The child may have inherited the first connection, so that one is shut down."""
    connect, opened = trio.open_tcp_stream, []

    async def connect_while_forking(host, port):
        opened.append(await connect(host, port))
        FORKS.events += len(opened) == 1
        return opened[-1]

    monkeypatch.setattr(trio, "open_tcp_stream", connect_while_forking)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with await TcpNetwork().open_stream(*listener.getsockname()) as stream:
            assert opened[1:] == [stream]
            assert opened[0].socket.fileno() == -1


PATCHED = """
import asyncio, os, sys
from gevent import monkey
{early}
import flowactor as fa

@fa.step
def one() -> int:
    return 1

def embedded(name):
    config = fa.NodeConfig(data=f"{{sys.argv[1]}}/{{name}}", listen="127.0.0.1:0", bootstrap=True)
    return fa.sync.Node(fa.App([one]), config)

def new_node():
    with embedded("new") as node:
        return node.client.execute(one.run)

async def under_asyncio():
    async with fa.connect(sys.argv[2]) as client:
        return await client.execute("at_import")

def attempt(use):
    try:
        return use() and "works"
    except fa.ConfigurationError as error:
        return "refused" if "gevent" in str(error) else error

uses = [
    lambda: fa.sync.connect(sys.argv[2]).execute("at_import"),
    lambda: asyncio.run(under_asyncio()),
    new_node,
]
if {is_late}:
    old_client, old_node = fa.sync.connect(sys.argv[2]), embedded("old").__enter__()
    old_client.execute("at_import")
    uses += [lambda: old_client.execute("at_import"), lambda: old_node.client.execute(one.run)]
    {late}
print(*map(attempt, uses), flush=True)
os._exit(0)  # the old node is still running
"""
EVERYTHING = "monkey.patch_all()"
NO_THREADS = "monkey.patch_all(thread=False, select=False)"
"""What importing ``grequests`` does."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("early", "late", "outcomes"),
    [
        (EVERYTHING, "", "refused refused refused"),
        (NO_THREADS, "", "works works works"),
        ("", "monkey.patch_all(aggressive=False)", "refused refused refused works refused"),
        ("", NO_THREADS, "refused refused works works works"),
    ],
)
def test_under_gevent_everything_works_or_is_refused(node, tmp_path, early, late, outcomes):
    """Nothing hangs or crashes inside Trio, whether the patch comes before or after the import,
    and a client that is connected already keeps working.
    """
    script = PATCHED.format(early=early, is_late=bool(late), late=late or "pass")
    command = [*PYTHON, "-c", script, tmp_path, node[1]["address"]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=True)
    assert done.stdout.strip() == outcomes
    assert ("cannot use the network" in done.stderr) == (late == NO_THREADS)
