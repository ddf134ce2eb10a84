"""The memory of the commands ``node`` and ``worker`` levels off, whatever garbage steps leave."""

import json
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

import flowactor as fa
from tests.processes.nodes import ROOT

pytestmark = [pytest.mark.processes, pytest.mark.long]


@contextmanager
def running(*words):
    """Run a command, and yield its ready line."""
    command = [sys.executable, "-m", "flowactor", *words, "--json"]
    command += ["--app", "tests.processes.littering:app"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())
        finally:
            process.kill()


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    data = tmp_path_factory.mktemp("data")
    with (
        running(
            "node", "--bootstrap", "--data", data, "--listen", "127.0.0.1:0", "--processes", "1"
        ) as node,
        running("worker", "--connect", node["address"]),
        fa.sync.connect([node["address"]]) as client,
    ):
        yield client


@pytest.mark.parametrize("kind", ["buffers", "objects"])
@pytest.mark.parametrize("place", ["node", "worker"])
def test_garbage_is_collected(client, place, kind):
    """Forty steps leave about 400 MB of garbage."""
    megabytes = [client.execute(f"{place} litter", kind) for _ in range(40)]
    assert max(megabytes) < megabytes[0] + 150, megabytes


@pytest.mark.parametrize("is_cyclic", [False, True])
@pytest.mark.parametrize("place", ["node", "worker", "process"])
def test_an_idle_process_returns_its_memory(client, place, is_cyclic):
    """Ten threads have held 240 MB, and nothing makes the process grow afterwards."""
    before = client.execute(f"{place} size")
    client.execute(f"{place} edit_photo", 10, is_cyclic)
    deadline = time.monotonic() + 60
    while (megabytes := client.execute(f"{place} size")) > before + 50:
        assert time.monotonic() < deadline, (before, megabytes)
        time.sleep(0.5)
