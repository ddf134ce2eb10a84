"""One suite of behaviors, run against flowactor and against django-tasks-db."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes


def test_tasks_behave_as_with_the_database_backend(tmp_path):
    """Both accept the same calls, and report the same results, errors and signals."""
    command = [sys.executable, Path(__file__).parent / "parity/compare.py", tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    outcomes = json.loads(done.stdout)
    for name, expected in outcomes["peer"].items():
        assert outcomes["default"][name] == expected, name
    assert outcomes["default"]["surroundings"]["value"][0] == "/shop/reset/"
    assert not outcomes["refused rows"]
