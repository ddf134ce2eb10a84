import os
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from xml.etree import ElementTree as ET

import pytest

from tests.ext.conftest import HOST, free_port

APPS = Path(__file__).with_name("apps")


@pytest.fixture
def crash_test(tmp_path):
    """Run pytest in a new process. Returns its output, and the report of each test that failed."""

    def run(*words, app=None, plugins=(), **variables):
        if app is not None:
            shutil.copy(APPS / "fixtures.py", tmp_path / "conftest.py")
            shutil.copy(APPS / "jobs.py", tmp_path)
            shutil.copy(APPS / f"{app}.py", tmp_path / f"test_{app}.py")
        names = (word for name in ("flowactor", "timeout", *plugins) for word in ("-p", name))
        command = [
            sys.executable,
            "-m",
            "pytest",
            *names,
            "--junitxml=report.xml",
            "--timeout=60",
            *words,
        ]
        environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"} | variables
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )
        output = done.stdout + done.stderr
        assert done.returncode in (0, 1), output
        cases = list(ET.parse(tmp_path / "report.xml").iter("testcase"))
        reports = {case.get("name"): "".join(x.text or "" for x in case) for case in cases}
        failed = {name: text for name, text in reports.items() if text}
        return SimpleNamespace(output=output, names=list(reports), failed=failed)

    return run


@pytest.fixture
def redis_port(tmp_path):
    if shutil.which("redis-server") is None:
        (pytest.fail if os.environ.get("FLOWACTOR_CI") else pytest.skip)("Redis is not installed")
    port = free_port()
    command = ["redis-server", "--bind", HOST, "--port", str(port), "--save", ""]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL) as server:
        for _ in range(600):
            with socket.socket() as probe:
                if probe.connect_ex((HOST, port)) == 0:
                    break
            time.sleep(0.05)
        yield port
        server.kill()
