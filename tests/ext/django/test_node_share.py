"""A node's worker processes divide its share of the connections, and the relay needs none of it."""

import json
import os
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest
from django.db import connections, transaction
from django.test import override_settings

import flowactor as fa
from flowactor.ext.django import make_app, start
from flowactor.orms import node_share
from flowactor.orms.django import budget
from tests.ext.conftest import run_postgres_program
from tests.ext.django.conftest import result_of
from tests.ext.django.setups import POOL, forget_outboxes
from tests.waiting import until

pytestmark = pytest.mark.processes

PROGRAM = """
import json, os, sys, time
from pathlib import Path

import django
from django.conf import settings
from django.db import connection

import flowactor as fa

settings.configure(DATABASES={"default": json.loads(os.environ["DATABASE"])})
django.setup()

@fa.step(process=True)
def start_process() -> None:
    Path(f"process-{os.getpid()}").touch()
    while len(list(Path().glob("process-*"))) < 5:
        time.sleep(0.02)

@fa.step(process=True, start_to_close=3, retry=fa.FAIL_ON_ERROR)
def hold(seconds: float) -> None:
    connection.cursor().execute("SELECT pg_sleep(%s)", [seconds])

@fa.workflow
async def crowd() -> None:
    await fa.gather(*(start_process() for _ in range(5)))
    await fa.gather(*(hold(1.1) for _ in range(5)))  # the last one waits for over two seconds
    await fa.gather(*(hold(0.01) for _ in range(30)))

if __name__ == "__main__":
    config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True, processes=5)
    with fa.sync.Node(fa.App([crowd]), config) as node:
        node.client.execute(crowd)
"""
MEMBER = """
import sys
from flowactor.orms.node_share import NodeShare, Row, join_share

join_share(int(sys.argv[1]))
NodeShare("database", lambda: Row(holders=3)).publish()
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("changes", [{"CONN_MAX_AGE": 600}, POOL], ids=["spares", "pool"])
def test_processes_wait_for_their_nodes_share(tmp_path, postgres, changes):
    """Five processes have room for fewer connections. The wait does not count toward a timeout."""
    role = f"role_of_{postgres.name}"
    server = ("-h", postgres.host, "-p", postgres.port, "-U", postgres.user)
    run_postgres_program("createuser", *server, "--connection-limit=4", role)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": postgres.name, "USER": role}
    database |= {"HOST": postgres.host, "PORT": postgres.port, **changes}
    (tmp_path / "program.py").write_text(PROGRAM)
    environment = os.environ | {"DATABASE": json.dumps(database)}
    subprocess.check_call([sys.executable, "program.py"], cwd=tmp_path, env=environment)


def test_a_killed_process_gives_its_connections_back():
    """While it is alive, even if it is frozen, they count."""
    descriptor = node_share.share_for_children()
    share = node_share.NodeShare("database", node_share.Row)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "pass_fds": [descriptor]}
    with subprocess.Popen([sys.executable, "-c", MEMBER, str(descriptor)], **pipes) as member:
        member.stdout.readline()
        member.send_signal(signal.SIGSTOP)
        share.forget_dead_processes()
        held = [row.holders for row in share.others()]
        member.kill()
    share.forget_dead_processes()
    assert (held, share.others()) == ([3], [])


MAY_END = threading.Event()


@fa.step
def export() -> None:
    connections["postgres"].ensure_connection()
    MAY_END.wait(120)


@fa.workflow
async def greet() -> str:
    return "hello"


@pytest.mark.parametrize("slots", [1, 20], ids=["slots", "connections"])
def test_busy_steps_do_not_starve_the_relay(configure, tmp_path, slots):
    """They have all slots, or they and the site have the whole pool."""
    configure("postgres", POOL | {"OPTIONS": {"pool": {"min_size": 2}}})
    MAY_END.clear()
    budget._BUDGETS.clear()
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, slots=slots)
    with ExitStack() as stack:
        stack.callback(forget_outboxes)
        stack.enter_context(override_settings(FLOWACTOR={"databases": ["default", "postgres"]}))
        client = stack.enter_context(fa.sync.Node(make_app([export, greet]), config)).client
        stack.callback(MAY_END.set)
        for _ in range(4):
            client.start(export.run)
        until(lambda: getattr(budget._BUDGETS.get("postgres"), "holders", None))
        with transaction.atomic("postgres"):
            start(fa.call(greet), id="greeting", using="postgres")
        client.start("django_outbox_postgres")
        assert result_of(client, "greeting") == "hello"
