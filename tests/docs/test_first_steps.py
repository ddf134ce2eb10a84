"""The README and the tutorial work as written: their files are saved and run as a reader would."""

import json
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from tests.docs.blocks import DOCS, PROGRAM, ROOT, save_files
from tests.examples.programs import READY_SECONDS, ask, program, without_load_warnings

README, TUTORIAL = ROOT / "README.md", DOCS / "tutorial.md"

pytestmark = [pytest.mark.long, pytest.mark.processes]


def output_of(folder, command):
    name, *arguments = shlex.split(command)
    executable = Path(sys.executable).with_name(name)
    done = subprocess.run(
        [executable, *arguments], cwd=folder, capture_output=True, text=True, check=False
    )
    assert (done.returncode, without_load_warnings(done.stderr)) == (0, ""), done.stdout
    return done.stdout


@contextmanager
def service(folder):
    """An HTTP client of ``service.py``, which runs in two workers, on free ports."""
    source = folder / "service.py"
    source.write_text(source.read_text().replace(":7400", ":0"))
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    with (
        program(folder, "uvicorn", "service:api", "--workers", "2", "--port", str(port)),
        httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False) as client,
    ):
        ask(f"127.0.0.1:{port}", "GET", "/docs")
        yield client


def test_the_first_program_prints_its_greeting(tmp_path):
    """It prints nothing else, and works a second time in the same folder."""
    save_files(README, tmp_path)
    assert [output_of(tmp_path, f"python {PROGRAM}") for _ in range(2)] == ["Hello, Ada\n"] * 2


def test_the_service_of_the_readme_charges_an_approved_order(tmp_path):
    """The order is placed by one request and approved by another."""
    save_files(README, tmp_path)
    with service(tmp_path) as client:
        client.post("/orders", json={"id": "order-1", "cents": 450}).raise_for_status()
        assert client.post("/orders/order-1/approve").json() == "receipt for order-1"


def test_the_first_test_of_a_task_passes(tmp_path):
    """One line of the guide runs its tasks at once."""
    save_files(DOCS / "guides/tasks.md", tmp_path)
    assert "1 passed" in output_of(tmp_path, "pytest -q")


def test_the_tests_of_the_tutorial_pass(tmp_path):
    """The pytest plugin runs them without any configuration."""
    save_files(TUTORIAL, tmp_path)
    assert "2 passed" in output_of(tmp_path, "pytest -q")


def test_the_countdown_continues_after_ctrl_c(tmp_path):
    """The second start prints the remaining numbers. Only the interrupted step may run again."""
    save_files(TUTORIAL, tmp_path)
    command = [sys.executable, "-u", "countdown.py"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, cwd=tmp_path, text=True, **pipes) as first:
        printed = first.stdout.readline() + first.stdout.readline()
        first.send_signal(signal.SIGINT)
        printed += first.stdout.read()
    assert "liftoff" not in printed
    printed += output_of(tmp_path, "python countdown.py")
    assert re.fullmatch(r"5 4 (4 )?3 2 1 liftoff", " ".join(printed.split()))


def test_a_claim_outlives_the_service_of_the_tutorial(tmp_path):
    """It is submitted before a restart, and approved and paid after it."""
    save_files(TUTORIAL, tmp_path)
    claim = json.loads(re.search(r"-d '(.*)'", TUTORIAL.read_text())[1])
    path = f"/claims/{claim['id']}"
    with service(tmp_path) as client:
        assert client.get(path).status_code == 404
        assert client.post("/claims", json=claim).status_code == 202
        assert client.post("/claims", json=claim | {"cents": 1}).status_code == 409
    with service(tmp_path) as client:
        assert client.get(path).json() == "waiting for approval"
        assert client.post(f"{path}/approve?approver=Grace").status_code == 202
        deadline = time.monotonic() + READY_SECONDS
        while client.get(path).json() != "paid":
            assert time.monotonic() < deadline
            time.sleep(0.1)
        assert client.post(f"{path}/approve?approver=Grace").status_code == 409
