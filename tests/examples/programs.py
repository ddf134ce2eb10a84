"""Runs the example programs as processes, and sends HTTP requests to them."""

import http.client
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).parents[2]
PROGRAMS = ROOT / "docs/examples/embedding"
READY_SECONDS = 60.0
END_SECONDS = 30.0
LOAD_WARNING = re.compile("is starved of CPU|holds the GIL for")


def environment(**given):
    """That of a program in the folder of the programs."""
    return os.environ | {"PYTHONPATH": str(PROGRAMS), "PYTHONHASHSEED": "0"} | given


@contextmanager
def program(folder, *command, **given):
    """``python -m ...`` with these variables, until the block ends; then it must end by SIGTERM."""
    with (folder / f"{command[0]}.log").open("w+") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", *command],
            cwd=folder,
            env=environment(**given),
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            yield process
            process.send_signal(signal.SIGTERM)
            assert process.wait(END_SECONDS) in {0, -signal.SIGTERM}
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
            log.seek(0)
            sys.stdout.write(log.read())  # pytest shows it if the test fails


def ask(address, method, path):
    """The status and the text of an answer, once the server listens."""
    deadline = time.monotonic() + READY_SECONDS
    while True:
        connection = http.client.HTTPConnection(address, timeout=READY_SECONDS)
        try:
            connection.request(method, path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode().strip()
        except ConnectionError:
            assert time.monotonic() < deadline, f"nobody listens at {address}"
            time.sleep(0.05)
        finally:
            connection.close()


def uvicorn(web, module, *options):
    host, port = web.split(":")
    return ["uvicorn", f"{module}:web", "--host", host, "--port", port, *options]


def without_load_warnings(errors):
    """A program's standard error, without the warnings that a busy machine causes."""
    lines = errors.splitlines(keepends=True)
    return "".join(line for line in lines if not LOAD_WARNING.search(line))
