"""``kill -9`` at the line that the crash test reports does the damage that it reports."""

import http.server
import re
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing

import pytest

from tests.ext.crashes.apps.fixtures import Handler

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]


@pytest.fixture
def provider(monkeypatch):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.accepted = {}
        monkeypatch.setenv("PROVIDER", f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def kill_and_restart(program, folder, step, line):
    command = [sys.executable, program, step]
    with subprocess.Popen([*command, line], cwd=folder, stdout=subprocess.PIPE) as node:
        said = node.stdout.readline()
        node.kill()
    assert (said, node.returncode) == (b"stopped\n", -9)
    subprocess.run(command, cwd=folder, check=True)


def test_a_real_kill_does_the_reported_damage(crash_test, provider, tmp_path):
    """A second charge, a second debit, a parcel that is never sent, and an empty file."""
    reports = crash_test("--crash-test", app="kills").failed
    provider.accepted.clear()
    for step in ("charge", "debit", "ship", "export"):
        (folder := tmp_path / step).mkdir()
        line = re.search(r"\(test_kills.py:(\d+)", reports[f"test_step[{step}]"])[1]
        kill_and_restart(tmp_path / "test_kills.py", folder, step, line)
    with closing(sqlite3.connect(tmp_path / "debit/shop.db")) as db:
        [(cents,)] = db.execute("select cents from accounts")
    paths, size = list(provider.accepted.values()), (tmp_path / "export/orders.csv").stat().st_size
    damage = {
        "charge": f"POST /charges was sent {paths.count('/charges')} times instead of 1",
        "debit": f"found (cents={cents}) instead of (cents=90)",
        "ship": f"POST /parcels was sent {paths.count('/parcels')} times instead of 1",
        "export": f"found (bytes={size}) instead of (line='lamp')",
    }
    for step, text in damage.items():
        assert text in reports[f"test_step[{step}]"]
