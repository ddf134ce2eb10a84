"""Runs a few seeds of the campaign, in a process that has its own Django settings."""

import subprocess
import sys

import pytest

from tests.processes.nodes import ROOT

pytestmark = [pytest.mark.processes, pytest.mark.long]


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("first", "count"), [(0, 4), (4, 6)])
def test_no_event_fails_or_repeats_work_wrongly(first, count):
    """Work that has not begun survives every event, and planned events repeat nothing."""
    command = [sys.executable, "-m", "tests.ext.attempts.campaign", str(first), str(count)]
    ended = subprocess.run(
        [*command, "--jobs=2"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
