"""``enqueue`` finds its cluster by itself, and under tests only one that the test has chosen."""

import asyncio
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

import flowactor as fa
from flowactor._support.under_test import OUTSIDE_VARIABLE
from flowactor.cli.main import main
from flowactor.client import hosts
from flowactor.sync.connecting import Connection
from flowactor.tasks import clusters
from flowactor.testing import simulate_test, skipping_time
from flowactor.transport import contacts
from tests.processes.addresses import free_addresses
from tests.tasks import mailroom
from tests.tasks.mailroom import app, double

ROOT = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def silent_address(monkeypatch):
    """The default address, at which nothing listens. The environment names no other."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        monkeypatch.setattr(contacts, "DEFAULT_ADDRESS", address)
        monkeypatch.setenv(OUTSIDE_VARIABLE, "")
        monkeypatch.delenv("FLOWACTOR_CONNECT", raising=False)
        yield address


def config(folder, **options):
    settings = {"listen": "127.0.0.1:0", "bootstrap": True, "drain": 0} | options
    return fa.NodeConfig(data=folder, **settings)


@pytest.fixture
def node(tmp_path):
    with fa.sync.Node(app, config(tmp_path / "data")) as running:
        yield running


@pytest.fixture
def remote(node, monkeypatch):
    """A node that ``enqueue`` knows only by its address."""
    monkeypatch.setattr(clusters, "HOSTS", [])
    monkeypatch.setenv("FLOWACTOR_CONNECT", node.address)
    return node


def run_python(code, folder, address, *, is_tested=False):
    """Run a program that imports ``mailroom``. By default, it does not know of pytest."""
    prefixes = ("FLOWACTOR", "PYTEST")
    environment = {key: value for key, value in os.environ.items() if not key.startswith(prefixes)}
    environment |= {"FLOWACTOR_CONNECT": address, "PYTHONPATH": str(ROOT)}
    (folder / "program.py").write_text(code)
    words = ["-m", "pytest", "-q", "-p", "no:flowactor", "-p", "flowactor.testing.pytest_entry"]
    command = [sys.executable, *(words if is_tested else ()), "program.py"]
    ended = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.parametrize("cluster", ["node", pytest.param("remote", marks=pytest.mark.long)])
def test_sync_and_async_code_can_enqueue(cluster, request):
    """Under Trio and in one asyncio loop after another, with both methods."""
    request.getfixturevalue(cluster)

    async def both():
        return await (await double.aenqueue(2)).result(30), double.enqueue(3).result(30)

    assert [trio.run(both), asyncio.run(both()), asyncio.run(both())] == [(4, 6)] * 3


@pytest.mark.long
def test_a_node_of_another_app_is_passed_over(node, tmp_path):
    """That also holds inside a step of that node."""

    @fa.step
    def hand_over() -> str:
        return double.enqueue(1).id

    with fa.sync.Node(fa.App([hand_over]), config(tmp_path / "other")) as other:
        for task_id in (double.enqueue(1).id, other.client.execute(hand_over.run)):
            assert node.client.get_handle(task_id).result(30) == 2


@pytest.mark.long
def test_a_task_enqueues_in_its_own_cluster(node, tmp_path):
    """Wherever it runs, and although a later node of the same app has started in the process."""
    tasks = ("forward", "forward_async", "forward_in_process", "forward_on_worker")
    with fa.sync.Worker(app, node.address), fa.sync.Node(app, config(tmp_path / "later")) as later:
        runs = [node.client.start(fa.call(getattr(mailroom, name), 4)) for name in tasks]
        enqueued = [node.client.get_handle(run.result(60)) for run in runs]
        assert [run.result(60) for run in enqueued] == [8] * len(tasks)
        assert list(later.client.select()) == []


@pytest.mark.long
def test_the_process_of_a_task_uses_the_certificate_of_its_node(tmp_path, monkeypatch):
    """So it can enqueue in a cluster that requires certificates."""
    monkeypatch.chdir(tmp_path)
    for words in (["authority", "ca"], ["node", "certificate"]):
        assert CliRunner().invoke(main, ["cert", *words]).exit_code == 0
    monkeypatch.syspath_prepend(ROOT)
    with fa.sync.Node(app, config(tmp_path / "data", tls="certificate")) as node:
        enqueued = mailroom.forward_in_process.enqueue(4).result(60)
        assert node.client.get_handle(enqueued).result(60) == 8


@pytest.mark.long
def test_a_delay_can_be_a_time(node):
    """A time in the past means no delay, and a naive time is refused at once."""
    now = datetime.now(UTC)
    view = double.using(delay=now + timedelta(hours=1)).enqueue(1).describe()
    assert view.repair.delayed_until_ns / 1e9 == pytest.approx(now.timestamp() + 3600, abs=30)
    assert double.using(delay=now - timedelta(hours=1)).enqueue(1).result(30) == 2
    with pytest.raises(fa.InvalidInput, match="no time zone"):
        double.using(delay=now.replace(tzinfo=None))


@pytest.mark.long
async def test_enqueue_refuses_to_block_the_loop_of_its_node(tmp_path):
    """It would wait forever."""
    async with fa.Node(app, config(tmp_path), embedded=False):
        with pytest.raises(fa.WorkflowMisuse, match="await aenqueue"):
            double.enqueue(1)
        assert await (await double.aenqueue(1)).result(30) == 2


@pytest.mark.long
async def test_a_local_cluster_is_found(tmp_path):
    """Its nodes have no addresses."""
    async with fa.local_cluster(app, data=tmp_path, size=1) as (node,):
        enqueued = await (await mailroom.forward.aenqueue(1)).result(30)
        assert await node.client.get_handle(enqueued).result(30) == 2


@pytest.mark.long
def test_a_simulated_test_can_enqueue():
    """The task goes to the simulated cluster."""

    async def body(_cluster):
        return await (await double.aenqueue(5)).result()

    assert simulate_test(body, app=app, nodes=1, settle_seconds=0) == 10


def test_without_a_node_the_error_says_how_to_start_one(silent_address, monkeypatch):
    """Threads that wait for one attempt to connect all get its error."""
    monkeypatch.setenv("FLOWACTOR_CONNECT", silent_address)
    monkeypatch.setattr(clusters, "ENQUEUE_TIMEOUT_SECONDS", 0.1)
    attempts = []
    connect = Connection._open
    monkeypatch.setattr(Connection, "_open", lambda self: (attempts.append(1), connect(self))[1])
    with ThreadPoolExecutor(20) as pool:
        errors = [each.exception() for each in [pool.submit(double.enqueue, 1) for _ in range(20)]]
    assert len(attempts) < 20
    with pytest.raises(fa.Unavailable) as raised:
        trio.run(double.aenqueue, 1)
    for error in (*errors, raised.value):
        assert isinstance(error, fa.Unavailable)
        assert not error.outcome_unknown
        assert "flowactor dev tests.tasks.mailroom:app" in str(error)
        # The task's module may lack the schedules of other modules, which a node would then stop.
        assert "flowactor node --app MODULE:APP" in str(error)
        assert "imports all of your tasks" in str(error)
        assert silent_address in str(error)


@pytest.mark.long
def test_a_new_cluster_at_the_same_address_is_used(tmp_path, monkeypatch):
    """A web server need not restart when a developer deletes the node's data."""
    [address] = free_addresses(1)
    monkeypatch.setattr(clusters, "HOSTS", [])
    monkeypatch.setenv("FLOWACTOR_CONNECT", address)
    for folder in ("first", "second"):
        with fa.sync.Node(app, config(tmp_path / folder, listen=address)):
            assert double.enqueue(1).result(30) == 2


@pytest.mark.long
def test_a_task_is_accepted_before_the_nodes_have_its_queue(remote):
    """A web server may be deployed first. The task then waits."""
    newer = fa.App()

    @newer.task(queue="reports")
    def report() -> None:
        pass

    for task_id in (report.enqueue().id, trio.run(report.aenqueue).id):
        assert remote.client.get_handle(task_id).describe().status.is_open


FORKS = """
import asyncio, os, sys
import flowactor as fa
from tests.tasks.mailroom import app, double

kind = {kind!r}
if kind != "remote":
    shared = kind != "embedded"
    config = fa.NodeConfig(data="own", listen="127.0.0.1:0", bootstrap=True, shared=shared)
    node = fa.sync.Node(app, config)
if kind == "embedded":
    node.start()
if kind != "preloaded":
    print(double.enqueue(1).result(30), flush=True)
if (child := os.fork()) == 0:
    async def enqueue():
        return await (await double.aenqueue(3)).result(30)
    print(double.enqueue(2).result(30), asyncio.run(enqueue()), flush=True)
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
print(double.enqueue(4).result(30))
"""


@pytest.mark.long
@pytest.mark.parametrize("kind", ["remote", "embedded", "shared", "preloaded"])
def test_enqueue_works_at_module_level_and_after_a_fork(kind, request, tmp_path, silent_address):
    """A shared node starts when it is needed, and a child reaches the node of its parent."""
    address = request.getfixturevalue("node").address if kind == "remote" else silent_address
    printed = run_python(FORKS.format(kind=kind), tmp_path, address)
    assert printed.split() == ["2", "4", "6", "8"][kind == "preloaded" :]


# -- under tests -----------------------------------------------------------------------------------


def test_a_test_without_a_node_reaches_nothing(silent_address, monkeypatch):
    """Neither the default address, nor one from the developer's environment, however spelled."""
    with pytest.raises(fa.ConfigurationError, match="flowactor_tasks_at_once"):
        double.enqueue(1)
    monkeypatch.setenv(OUTSIDE_VARIABLE, silent_address.replace("127.0.0.1", "localhost"))
    monkeypatch.setenv("FLOWACTOR_CONNECT", silent_address)
    with pytest.raises(fa.ConfigurationError, match="before the tests began"):
        trio.run(double.aenqueue, 1)
    monkeypatch.delenv(OUTSIDE_VARIABLE)
    with pytest.raises(fa.ConfigurationError, match="pytest plugin"):
        double.enqueue(1)


@pytest.mark.long
def test_a_test_starts_a_shared_node_only_on_a_temporary_directory(tmp_path, monkeypatch):
    """The application's own node would otherwise open the developer's data."""
    monkeypatch.setattr(clusters, "ON_DEMAND", type(hosts.ON_DEMAND)())
    node = fa.sync.Node(app, config(tmp_path / "real", shared=True))
    clusters.ON_DEMAND.add(node._on_demand)
    hosts.ON_DEMAND.discard(node._on_demand)
    with pytest.raises(fa.ConfigurationError, match="has started no node"):
        double.enqueue(1)
    with skipping_time():
        assert double.enqueue(1).result(30) == 2
    assert not (tmp_path / "real").exists()


TESTS = """
import os, subprocess, sys
import pytest
import flowactor as fa
from tests.tasks.mailroom import app, double

def is_refused():
    with pytest.raises(fa.ConfigurationError, match="before the tests began"):
        double.enqueue(1)

is_refused()  # while pytest imports the tests
os.environ["FLOWACTOR_CONNECT"] = {from_file!r}  # as load_dotenv does
config = fa.NodeConfig(data="real", listen="127.0.0.1:0", bootstrap=True, drain=0)
imported = fa.sync.Node(app, config).start()

@pytest.fixture
def flowactor_app():
    return app

def test_nothing_is_reached():
    is_refused()
    code = "from tests.tasks.mailroom import double; double.enqueue(1)"
    child = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert "before the tests began" in child.stderr

def test_a_named_node(monkeypatch):
    monkeypatch.setenv("FLOWACTOR_CONNECT", imported.address)
    assert double.enqueue(1).result(30) == 2
    imported.stop()

def test_a_started_node(flowactor_client):
    assert flowactor_client.get_handle(double.enqueue(2).id).result(30) == 4

def test_at_once(flowactor_tasks_at_once):
    assert double.enqueue(3).result() == 6
"""


@pytest.mark.long
def test_the_plugin_keeps_tests_from_the_real_cluster(node, tmp_path, silent_address):
    """The shell, a ``.env`` file and a node that starts at import are not a test's choices."""
    code = TESTS.format(from_file=silent_address)
    assert "4 passed" in run_python(code, tmp_path, node.address, is_tested=True)
    assert list(node.client.select()) == []
