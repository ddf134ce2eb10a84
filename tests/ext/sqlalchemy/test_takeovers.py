"""No cluster takes over an outbox unasked, except in tests and during development."""

import re
import shlex
import subprocess
import sys
import threading
import time

import pytest

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.outbox import lease, succession
from tests.ext.sqlalchemy.orders import node_of, relayed, ship
from tests.ext.sqlalchemy.shop import Shop, restore

pytestmark = pytest.mark.processes


@pytest.fixture
def deploy(small_shop, monkeypatch):
    """``deploy(name)`` starts a node with that directory, as if in a new process a minute later."""
    monkeypatch.setattr(lease, "LEASE_SECONDS", 0)

    def start(name, *, is_disposable=False, shop=small_shop, **settings):
        succession.HOLDERS.clear()
        monkeypatch.setattr(system, "is_disposable", lambda: is_disposable)
        config = fa.NodeConfig(
            data=shop.folder / name, listen="127.0.0.1:0", bootstrap=True, **settings
        )
        return fa.sync.Node(fa.App([ship, shop.db.relay], loop="asyncio"), config)

    return start


def refusal_code(node):
    with pytest.raises(fa.ConfigurationError, match="belongs to the cluster") as refusal, node:
        pass
    return re.search(r"take_over='([\w,]+)'", str(refusal.value))[1]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_new_directory_needs_a_confirmation_each_time(deploy, postgres, tmp_path, is_async):
    """A code that is left in the settings does not confirm the next mistake."""
    with Shop(tmp_path, postgres.url, is_async=is_async) as shop:
        with deploy("release-1", shop=shop) as node:
            node.client.execute("outbox")
        code = refusal_code(deploy("release-2", shop=shop))
        with deploy("release-2", shop=shop, take_over=code) as node:
            node.client.execute("outbox")
            assert shop.column(shop.db._tables["lease"].c.cluster) == [node.client.status().cluster]
            assert node.client.status().problems == ()
        assert refusal_code(deploy("release-3", shop=shop, take_over=code)) != code


def test_the_old_directory_works_after_a_refusal_but_not_after_a_confirmation(small_shop, deploy):
    """The confirmation outlasts a restart before the relay's first round."""
    with deploy("old") as old:
        assert relayed(old, small_shop, "a") == "a"
    code = refusal_code(deploy("new"))
    with deploy("old") as old:
        assert relayed(old, small_shop, "b") == "ab"
    with deploy("new", take_over=code):
        pass
    with deploy("new") as new:
        assert relayed(new, small_shop, "c") == "c"
    with deploy("old") as old:
        assert relayed(old, small_shop, "d") == "ab"


def test_a_cluster_that_starts_beside_the_holder_never_takes_over(small_shop, deploy, monkeypatch):
    """It is founded as soon as the lease is renewed, and waits for an order after that."""
    with deploy("old") as old:
        assert relayed(old, small_shop, "a") == "a"
        monkeypatch.setattr(lease, "LEASE_SECONDS", 3600)
        is_founded = threading.Event()

        def renew():
            while not is_founded.wait(0.1):
                old.client.execute("outbox")

        (renewing := threading.Thread(target=renew)).start()
        try:
            with deploy("new"):
                pass
        finally:
            is_founded.set()
            renewing.join()
    monkeypatch.setattr(lease, "LEASE_SECONDS", 0)
    with deploy("new") as new:
        assert relayed(new, small_shop, "b") == ""
        (problem,) = new.client.status().problems
        assert "`flowactor start outbox true`" in problem.advice
        assert relayed(new, small_shop, "c", True) == "bc"


def test_a_holder_that_has_just_stopped_is_not_taken_for_running(small_shop, deploy, monkeypatch):
    """The node waits until the lease has expired, and then refuses."""
    with deploy("old") as old:
        relayed(old, small_shop, "a")
    (renewed,) = small_shop.column(small_shop.db._tables["lease"].c.renewed)
    monkeypatch.setattr(lease, "LEASE_SECONDS", time.time() - renewed + 0.5)
    assert refusal_code(deploy("new"))


def test_a_node_starts_before_its_database_and_still_leaves_it_alone(small_shop, deploy, caplog):
    """The relay is the second guard."""
    with deploy("old") as old:
        relayed(old, small_shop, "a")
    file = small_shop.folder / "shop.db"
    moved = file.rename(file.with_suffix(".moved"))
    file.mkdir()
    with deploy("new") as new:
        assert "cannot tell which cluster has the outbox" in caplog.text
        file.rmdir()
        moved.rename(file)
        assert relayed(new, small_shop, "b") == ""


def test_a_developers_data_needs_no_confirmation(small_shop, deploy):
    """Until a real node has used it."""
    for name in "ab":
        with deploy(name, is_disposable=True) as node:
            assert relayed(node, small_shop, name) == name
    with deploy("c") as node:
        assert relayed(node, small_shop, "c") == "c"
    with deploy("c", is_disposable=True) as node:
        assert relayed(node, small_shop, "d") == "cd"
    with deploy("c") as node:
        assert relayed(node, small_shop, "e") == "cde"
    assert refusal_code(deploy("f"))


@pytest.mark.parametrize("returning", ["production", "restored"])
def test_a_developer_only_borrows_the_outbox(small_shop, deploy, returning):
    """The cluster that had it gets it back, also from a backup, and a new cluster does not."""
    with deploy("production") as node:
        relayed(node, small_shop, "a")
        node.client.backup(str(small_shop.folder / "backups"))
    for name in "bc":
        with deploy(name, is_disposable=True) as node:
            assert relayed(node, small_shop, name) == name
    assert refusal_code(deploy("empty"))
    if returning == "restored":
        restore(small_shop, "restored")
    with deploy(returning) as node:
        assert relayed(node, small_shop, "d") == "ad"


def test_tests_start_one_cluster_after_another(small_shop, monkeypatch):
    """They do not wait for the lease of a cluster that has stopped in their process."""
    assert system.is_disposable()
    monkeypatch.setattr(system, "is_disposable", lambda: False)
    for name in "ab":
        with node_of(small_shop, name, ship) as node:
            assert relayed(node, small_shop, name) == name


PROGRAM = """
import sqlalchemy as sql, flowactor as fa
from flowactor.ext.sqlalchemy import Database

app = fa.App([], databases=[Database(sql.create_engine("sqlite:///shop.db"), sql.MetaData())])
"""


@pytest.mark.long
def test_the_command_prints_its_confirmation(small_shop, deploy):
    """The printed command starts the node."""
    with deploy("old") as old:
        relayed(old, small_shop, "a")
    with small_shop.engine.begin() as connection:
        connection.execute(small_shop.db._tables["lease"].update().values(renewed=0))
    (small_shop.folder / "jobs.py").write_text(PROGRAM)
    words = ["--app", "jobs:app", "--bootstrap", "--data", "new data", "--listen", "127.0.0.1:0"]
    command = [sys.executable, "-m", "flowactor", "node", *words]
    options = {"cwd": small_shop.folder, "text": True}
    refused = subprocess.run(command, capture_output=True, timeout=60, check=False, **options)
    assert refused.returncode == 4
    printed = shlex.split(re.search(r"run `(.*)`", refused.stderr)[1])
    assert printed[:-1] == [*command, "--take-over"]
    with subprocess.Popen(printed, stdout=subprocess.PIPE, **options) as node:
        try:
            assert "127.0.0.1" in node.stdout.readline()
        finally:
            node.terminate()
