"""The memory of the commands ``node`` and ``worker`` levels off, whatever garbage steps leave."""

import json
import subprocess
import sys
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
        running("node", "--bootstrap", "--data", data, "--listen", "127.0.0.1:0") as node,
        running("worker", "--connect", node["address"]),
        fa.sync.connect([node["address"]]) as client,
    ):
        yield client


@pytest.mark.parametrize("kind", ["buffers", "objects"])
@pytest.mark.parametrize("place", ["node", "worker"])
def test_garbage_is_collected(client, place, kind):
    """Forty steps leave about 400 MB of garbage."""
    megabytes = [client.execute(place, kind) for _ in range(40)]
    assert max(megabytes) < megabytes[0] + 150, megabytes
