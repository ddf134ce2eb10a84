"""SIGTERM ends a node that has only begun to start, also as the first process of a container."""

import os
import signal
import subprocess
import sys
import time

import pytest

from flowactor.cli.exit_codes import Exit
from tests.processes.containers import NEW_CONTAINER, first_child

pytestmark = pytest.mark.processes

NODE = ["-m", "flowactor", "node", "--listen", "127.0.0.1:0", "--data", "data", "--bootstrap"]
NODE += ["--app", "slow:app"]
SLOW_APP = """
import time
from pathlib import Path

Path("importing").touch()
try:
    time.sleep(60)
except BaseException:
    time.sleep(60)
"""


@pytest.fixture(params=["process", "container"])
def prefix(request):
    """What runs the node: nothing, or a new process namespace in which it is the first one."""
    if request.param == "process":
        return ()
    if not sys.platform.startswith("linux"):
        pytest.skip("only Linux has process namespaces")
    if subprocess.run([*NEW_CONTAINER, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this user may not create a process namespace")
    return NEW_CONTAINER


@pytest.mark.long
@pytest.mark.parametrize("hash_seed", ["random", "0"])
def test_sigterm_while_the_app_is_imported(tmp_path, prefix, hash_seed):
    """The import can take long, and may catch every exception. The end is a clean one."""
    (tmp_path / "slow.py").write_text(SLOW_APP)
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    with subprocess.Popen([*prefix, sys.executable, *NODE], cwd=tmp_path, env=environment) as node:
        try:
            process = first_child(node) if prefix else node.pid
            while not (tmp_path / "importing").exists():
                assert node.poll() is None
                time.sleep(0.01)
            os.kill(process, signal.SIGTERM)
            assert node.wait(10) == Exit.OK
        finally:
            node.kill()


@pytest.mark.long
def test_sigterm_while_flowactor_is_imported(tmp_path, prefix):
    """No process ignores it, from the first import on."""
    (tmp_path / "trio.py").write_text(SLOW_APP)
    path = os.pathsep.join([str(tmp_path), os.environ.get("PYTHONPATH", "")])
    environment = os.environ | {"PYTHONPATH": path}
    with subprocess.Popen([*prefix, sys.executable, *NODE], cwd=tmp_path, env=environment) as node:
        try:
            process = first_child(node) if prefix else node.pid
            while not (tmp_path / "importing").exists():
                assert node.poll() is None
                time.sleep(0.01)
            os.kill(process, signal.SIGTERM)
            assert node.wait(10) in {-signal.SIGTERM, 128 + signal.SIGTERM}
        finally:
            node.kill()
