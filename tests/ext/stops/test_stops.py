"""Stopping a node or worker never decides an outcome, under any host and process manager."""

import os
import shlex
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import flowactor as fa
from tests.ext.stops import service
from tests.processes.addresses import free_addresses
from tests.processes.services import descendants, signal_each

pytestmark = pytest.mark.processes

PATIENCE_SECONDS = 120
MODULE = service.__name__
LIMITS = f"--drain {service.DRAIN_SECONDS} --processes {service.PROCESSES}"
NODE = f"flowactor node --bootstrap --data data --listen {{node}} {LIMITS} --app {MODULE}:app"
GUNICORN = f"gunicorn --bind 127.0.0.1:0 --timeout {PATIENCE_SECONDS} {MODULE}:wsgi()"
HOSTS = {
    "command": NODE,
    "cores": f"{NODE} --cores 2",
    "worker": f"flowactor worker --connect {{node}} {LIMITS} --slots 20 --app {MODULE}:app",
    "uvicorn": f"uvicorn --host 127.0.0.1 --port 0 --factory {MODULE}:asgi",
    "gunicorn": GUNICORN,
    "hooked_gunicorn": f"{GUNICORN} --config hooks.py",
}
HOOKS = f"""
def worker_exit(server, worker):
    from {MODULE} import shared_node
    shared_node().stop()
"""
JOBS = [
    f"{place}-{work}"
    for place in ("thread", "loop", "process", "executor")
    for work in ("pool", "program", "slow")
    if (place, work) != ("executor", "slow")  # Python itself would wait for that pool
]


@pytest.fixture
def address():
    return free_addresses(2)[0]  # a second core takes the next port


@pytest.fixture
def spawn(tmp_path, address, host):
    environment = os.environ | {
        "HOME": str(tmp_path),
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "PYTHONHASHSEED": "0",
        "SERVICE_NODE": address,
        "SERVICE_LABEL": "heavy" if host == "worker" else "",
    }
    (tmp_path / "hooks.py").write_text(HOOKS)

    def kill(process):
        if process.poll() is None:
            signal_each([process.pid, *descendants(process.pid)], signal.SIGKILL)

    def start(command):
        words = [sys.executable, "-m", *shlex.split(command.format(node=address))]
        process = stack.enter_context(subprocess.Popen(words, cwd=tmp_path, env=environment))
        stack.callback(kill, process)
        return process

    with ExitStack() as stack:
        yield start
        (tmp_path / "go").touch()


def stop(server, signalled):
    children = descendants(server.pid)
    if signalled == "children_first":
        signal_each(reversed(children))
        time.sleep(0.3)
    server.terminate()
    if signalled == "all":
        signal_each(children)


@pytest.mark.parametrize("signalled", ["main", "all", "children_first"])
@pytest.mark.parametrize("host", HOSTS)
def test_every_step_completes_despite_a_stop(tmp_path, spawn, address, host, signalled):
    """Although it has only one attempt, it finishes during the drain or after the restart."""
    patience = {"connect_timeout": PATIENCE_SECONDS, "request_timeout": PATIENCE_SECONDS}
    if host == "worker":
        spawn(f"{NODE}_for_workers")
    server = spawn(HOSTS[host])
    with fa.sync.connect(address, **patience) as client:
        runs = [client.start(job.partition("-")[0], job, id=job) for job in JOBS]
        deadline = time.monotonic() + PATIENCE_SECONDS
        while waiting := [job for job in JOBS if not (tmp_path / job).exists()]:
            assert time.monotonic() < deadline, waiting
            time.sleep(0.05)
        stop(server, signalled)
        time.sleep(1.5)  # so that the work usually ends in the middle of the drain
        (tmp_path / "go").touch()
        server.wait(PATIENCE_SECONDS)
        (tmp_path / "restarted").touch()
        spawn(HOSTS[host])
        ends = {run.id: run.wait(PATIENCE_SECONDS) for run in runs}
    assert {
        job: x.failure for job, x in ends.items() if x.status is not fa.RunStatus.COMPLETED
    } == {}
