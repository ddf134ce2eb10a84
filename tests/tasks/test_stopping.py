"""A node that is told to stop waits for the tasks of ``@app.task``, as it does for Django's."""

import os
import subprocess
import sys
import time

import pytest

import flowactor as fa
from flowactor.limits import DRAIN_SECONDS
from tests.processes.addresses import free_addresses
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.processes]

JOBS = """
import asyncio
import time
from pathlib import Path

import flowactor as fa

app = fa.App()


@app.task
def in_thread(name: str) -> None:
    Path(f"{name}.begun").touch(exist_ok=False)
    while not Path("released").exists():
        time.sleep(0.02)
    Path(f"{name}.ended").touch()


@app.task(process=True)
def in_process(name: str) -> None:
    in_thread(name)


@app.task
async def in_loop(name: str) -> None:
    Path(f"{name}.begun").touch(exist_ok=False)
    while not Path("released").exists():
        await asyncio.sleep(0.02)
    Path(f"{name}.ended").touch()
"""
NAMES = ("in_thread", "in_process", "in_loop")


def test_a_node_outwaits_its_limit_for_steps_and_names_its_tasks(tmp_path):
    """Their results are stored before it exits, so no task is repeated."""
    (tmp_path / "jobs.py").write_text(JOBS)
    [address], console = free_addresses(1), tmp_path / "console"
    command = [sys.executable, "-m", "flowactor", "node", "--app=jobs:app", "--data=data"]
    with console.open("w") as output:
        node = subprocess.Popen(
            [*command, "--bootstrap", f"--listen={address}"],
            cwd=tmp_path,
            stdout=output,
            stderr=output,
        )
    try:
        until(lambda: "listening on" in console.read_text())
        subprocess.run(
            [sys.executable, "-c", f"import jobs\nfor x in {NAMES}: getattr(jobs, x).enqueue(x)"],
            cwd=tmp_path,
            env=os.environ | {"FLOWACTOR_CONNECT": address},
            check=True,
        )
        until(lambda: len(list(tmp_path.glob("*.begun"))) == len(NAMES))
        node.terminate()
        until(lambda: all(f"jobs.{name} (" in console.read_text() for name in NAMES))
        time.sleep(DRAIN_SECONDS + 1)
        assert node.poll() is None
        (tmp_path / "released").touch()
        assert node.wait(60) == 0
    finally:
        node.kill()
        node.wait()
    assert {each.stem for each in tmp_path.glob("*.ended")} == set(NAMES)
    with fa.sync.Node(fa.App(), fa.NodeConfig(data=tmp_path / "data", listen=address)) as later:
        assert later.client.search("type=django_task status=completed").count() == len(NAMES)
