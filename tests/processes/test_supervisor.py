"""The real supervisor of ``--cores``, with small programs in place of the node's processes."""

import json
import os
import subprocess
import sys

import pytest

from flowactor.cli.cores import supervisor

pytestmark = [pytest.mark.processes, pytest.mark.long]

PLAN = {"joined": [0], "new": [], "absent": [], "drain": 0}
PLAN |= {"is_newcomer": False, "as_json": False, "leave": False}
SUPERVISOR = f"""
import sys
from flowactor.cli.cores import supervisor
supervisor._RECOVERY_SECONDS = 2
sys.exit(supervisor.Supervisor([sys.executable, "-c", sys.argv[1]], {PLAN!r}).run())
"""
READY = f"""
import json, os, subprocess, sys, time
def report(kind):
    link = json.loads(os.environ[{json.dumps(supervisor.VARIABLE)}])["link"]
    os.write(link, json.dumps([kind, []]).encode() + b"\\n")
report("prepared")
report("ready")
"""


def test_only_failures_in_a_row_end_the_command(tmp_path):
    """The fourth process serves for a while, so its failure is the first of another five."""
    failing = """
with open("starts", "a") as starts:
    time.sleep(4 if starts.tell() == 3 else 0)
    starts.write("x")
sys.exit(5)
"""
    command = [sys.executable, "-c", SUPERVISOR, READY + failing]
    assert subprocess.run(command, cwd=tmp_path, timeout=60, check=False).returncode == 5
    assert len((tmp_path / "starts").read_text()) == 8


@pytest.mark.parametrize("program", ["stty -echo", "read line", "read line </dev/tty"])
def test_a_program_that_uses_the_terminal_suspends_nothing(program):
    """The supervisor runs in the foreground of a terminal, as it does under tmux."""
    process = f"{READY}subprocess.run({program!r}, shell=True); report('retired')"
    in_foreground = "import os; os.login_tty(0)"
    command = [sys.executable, "-c", in_foreground + SUPERVISOR, process]
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, b"a line\n")
        assert subprocess.run(command, stdin=terminal, timeout=20, check=False).returncode == 0
    finally:
        os.close(keyboard)
        os.close(terminal)
