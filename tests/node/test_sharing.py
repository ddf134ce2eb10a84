"""Several workers share one node. Locks also exclude each other within a process, so the workers
here are nodes of this process. ``tests/processes/test_shared_node.py`` kills real ones.
"""

import socket
import stat
import time
from contextlib import ExitStack
from threading import Event

import httpx
import pytest
import trio

import flowactor as fa
from flowactor.node import sharing
from flowactor.security import Account, Role
from flowactor.security.authority import Authority
from flowactor.security.tokens import Tokens
from flowactor.storage.file_locks import FileLock
from tests.processes.addresses import free_addresses
from tests.waiting import until

BODIES = []
HAS_STARTED = Event()


@fa.step
def work(name: str, seconds: float) -> str:
    BODIES.append(name)
    HAS_STARTED.set()
    time.sleep(seconds)
    return name


@fa.workflow
class Job:
    async def run(self, name: str, seconds: float = 0.0) -> str:
        return await work(name, seconds)


APP = fa.App([Job])


def settings(data, **changes):
    usual = {"listen": "127.0.0.1:0", "bootstrap": True, "shared": True}
    return fa.NodeConfig(data=data, **usual | changes)


@pytest.fixture
def worker():
    """Starts a node, which is stopped after the test."""
    BODIES.clear()
    HAS_STARTED.clear()
    with ExitStack() as running:
        yield lambda config: running.enter_context(fa.sync.Node(APP, config))


@pytest.mark.long
def test_a_holder_that_stops_finishes_its_steps_and_is_replaced(tmp_path, worker):
    """Handles of the other worker stay valid, even where the path is too long for a socket."""
    config = settings(tmp_path / ("long" * 30))
    first, second = worker(config), worker(config)
    assert (first.is_holder, second.is_holder) == (True, False)
    cluster = first.cluster_id
    run = second.client.start(Job.run, "slow", 0.3)
    assert HAS_STARTED.wait(20)
    first.stop()
    assert run.result() == "slow"
    assert second.client.execute(Job.run, "next") == "next"
    assert BODIES == ["slow", "next"]
    assert (first.is_holder, second.is_holder, second.cluster_id) == (False, True, cluster)
    assert stat.S_IMODE((config.data / "shared").stat().st_mode) == 0o700


@pytest.mark.long
async def test_only_the_holder_has_an_address_and_metrics(tmp_path):
    """The other worker says so, instead of reporting counters that are all zero."""
    config = settings(tmp_path, web="127.0.0.1:0")
    async with fa.Node(APP, config) as holder, fa.Node(APP, config) as other:
        assert holder.address
        assert holder.web_address
        assert other.web_address is None
        for name in ("address", "node_id", "cluster_id", "groups"):
            with pytest.raises(fa.CallerError, match=r"check node\.is_holder"):
                getattr(other, name)
        for node, status in ((holder, 200), (other, 503)):
            transport = httpx.ASGITransport(fa.metrics.asgi(node))
            async with httpx.AsyncClient(transport=transport, base_url="http://node") as http:
                assert (await http.get("/metrics")).status_code == status
                assert (await http.get("/health")).status_code == 200


@pytest.mark.long
def test_a_holder_whose_node_fails_becomes_a_client(tmp_path, worker, caplog):
    """Its client keeps working through the next holder, and it can take over again later."""
    first, second = worker(settings(tmp_path)), worker(settings(tmp_path))
    run = first.client.start(Job.run, "before")
    assert run.result() == "before"

    async def fail(error):
        first._node._assembly.failure.fail(error)

    first._call(fail, fa.StorageError("the disk hiccuped"))
    until(lambda: "continues as a client: the disk hiccuped" in caplog.text)
    assert run.result() == "before"
    second.stop()
    assert first.client.execute(Job.run, "after") == "after"
    assert first.is_holder


@pytest.mark.long
def test_a_drained_worker_does_not_take_over(tmp_path, worker):
    """It has promised to start no more steps."""
    first, drained = worker(settings(tmp_path)), worker(settings(tmp_path))
    drained.drain()
    first.stop()
    time.sleep(0.2)
    assert worker(settings(tmp_path)).is_holder
    assert drained.client.execute(Job.run, "a") == "a"


@pytest.mark.long
async def test_a_new_holder_waits_for_the_port_of_a_killed_one(tmp_path):
    """A dying process loses its lock and its port at different times."""
    (tmp_path / "shared").mkdir()
    (tmp_path / "shared/socket").touch()
    with socket.create_server(("127.0.0.1", 0)) as dying:

        async def die():
            await trio.sleep(0.2)
            dying.close()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(die)
            config = settings(tmp_path, listen=f"127.0.0.1:{dying.getsockname()[1]}")
            async with fa.Node(APP, config) as node:
                assert node.is_holder


@pytest.mark.long
def test_a_frozen_holder_does_not_keep_a_worker_from_starting(
    tmp_path, worker, monkeypatch, caplog
):
    """The worker starts with a warning, and takes over once the lock is free."""
    monkeypatch.setattr(sharing, "SHARED_START_SECONDS", 0.1)
    (tmp_path / "shared").mkdir()
    lock = FileLock(tmp_path / "shared/lock")
    node = worker(settings(tmp_path))
    assert not node.is_holder
    assert "has not answered within 0.1 s" in caplog.text
    lock.close()
    assert node.client.execute(Job.run, "a") == "a"


@pytest.mark.long
def test_a_shared_node_is_a_member_of_a_cluster_with_tls_and_tokens(tmp_path, worker):
    """Workers need no credentials and are not audited, while remote clients need both."""
    now_ns = time.time_ns()
    authority = Authority.create(tmp_path / "ca", "test", 1, now_ns)
    for name, role in (("node", Role.NODE), ("reader", Role.READER)):
        authority.issue(tmp_path / name, Account(name, role), days=1, now_ns=now_ns)
    (tmp_path / "tokens").write_text(Tokens.line_of("known", Account("bot", Role.READER)))
    peers = tuple(free_addresses(2))
    secure = {"peers": peers, "tls": tmp_path / "node", "tokens": tmp_path / "tokens"}
    worker(settings(tmp_path / "other", listen=peers[0], shared=False, **secure))
    config = settings(tmp_path / "data", listen=peers[1], audit=tmp_path / "audit", **secure)
    first, second = worker(config), worker(config)
    run = second.client.start(Job.run, "a", id="a")
    assert run.result() == "a"
    first.stop()
    assert second.client.execute(Job.run, "b") == "b"  # needs both members
    assert (second.address, second.node_id) == (peers[1], 2)
    assert (tmp_path / "audit").read_text() == ""
    with fa.sync.connect(peers[1], tls=tmp_path / "reader", token="known") as remote:
        assert remote.get_handle("a").result() == "a"
        with pytest.raises(fa.Forbidden):
            remote.start(Job.run, "c")


def test_a_node_that_cannot_start_raises_its_error(tmp_path, worker):
    """The worker does not wait for a holder that will never come, and releases the lock."""
    with pytest.raises(fa.ConfigurationError, match="is new: create a cluster"):
        worker(settings(tmp_path, bootstrap=False))
    FileLock(tmp_path / "shared/lock").close()


def test_the_error_without_the_option_names_it(tmp_path, worker):
    """This is what the second worker of a web server reports."""
    disk = fa.World().disk(tmp_path)
    with pytest.raises(fa.StorageError, match=r"in use by another.*NodeConfig\(shared=True\)"):
        worker(settings(tmp_path, shared=False))
    disk.close()


@pytest.mark.parametrize(
    ("changes", "message"),
    [({"leave": True}, "leave cannot be combined"), ({"shared": "no"}, "shared must be True or")],
)
def test_impossible_settings_are_refused(tmp_path, changes, message):
    """A recycled worker must not take the node out of its cluster."""
    with pytest.raises(fa.ConfigurationError, match=message):
        fa.Node(APP, settings(tmp_path, **changes))


async def test_a_shared_node_runs_in_virtual_time(tmp_path, autojump_clock):
    """Tests can use the configuration of production. The node is then an ordinary one."""
    async with fa.Node(APP, settings(tmp_path)) as node:
        assert node.is_holder
    assert not (tmp_path / "shared").exists()
