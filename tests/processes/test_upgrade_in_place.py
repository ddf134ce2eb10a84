"""The package is replaced while its node is running, as `pip install --upgrade` does."""

import os
import shutil
import subprocess
import sys
import tarfile
import time
from contextlib import contextmanager

import pytest

import flowactor as fa
from flowactor.limits import OLDEST_RELEASE
from tests.processes.nodes import ROOT
from tests.released.releases import archive_of, versions_from

pytestmark = [pytest.mark.processes, pytest.mark.long]

APP = """
import flowactor as fa


@fa.step(process=True, retry=fa.RetryPolicy(maximum_attempts=1))
def double(number: int) -> int:
    return 2 * number


@fa.workflow
async def job(number: int) -> int:
    return await double(number)


app = fa.App([job])
"""


@contextmanager
def running_node(folder, address):
    """A node with the package in ``folder / "lib"``. Yields a client."""
    options = ("--app=shop:app", f"--listen={address}", "--data=data", "--bootstrap", "--drain=1")
    command = [sys.executable, "-m", "flowactor"]
    place = {"cwd": folder, "env": os.environ | {"PYTHONPATH": str(folder / "lib")}}
    with (folder / "node.log").open("ab") as log:
        node = subprocess.Popen([*command, "node", *options], stdout=log, stderr=log, **place)
    try:
        health = ["health", f"--connect={address}", "--ready", "--wait=60"]
        subprocess.run([*command, *health], check=True, capture_output=True, **place)
        with fa.sync.connect(address) as client:
            yield client
    finally:
        node.terminate()
        node.wait(60)


@pytest.mark.parametrize("version", versions_from(OLDEST_RELEASE))
def test_a_step_in_a_process_survives_the_upgrade(tmp_path, free_address, version):
    """The step either runs at once, or waits with an explanation until the node has restarted."""
    (tmp_path / "shop.py").write_text(APP)
    package = tmp_path / "lib/flowactor"
    with tarfile.open(archive_of(version)) as archive:
        archive.extractall(package.parent, filter="data")
    with running_node(tmp_path, free_address) as client:
        shutil.rmtree(package)
        shutil.copytree(ROOT / "flowactor", package)
        run = client.start("job", 21, id="job")
        for _ in range(600):
            has_explained = "until you restart" in (tmp_path / "node.log").read_text()
            if has_explained or not run.describe().status.is_open:
                break
            time.sleep(0.1)
        else:
            pytest.fail("the step waits without an explanation")
    with running_node(tmp_path, free_address) as client:
        assert client.get_handle("job").result(60) == 42
