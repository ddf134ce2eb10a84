"""The example agent is crashed at every point, with the command in its docstring."""

import re
import shlex
import subprocess
import sys

import pytest

from tests.docs.blocks import DOCS

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]

SOURCE = (DOCS / "examples/agent/refunds.py").read_text()


def crash_everywhere(folder, source):
    (folder / "refunds.py").write_text(source)
    command = re.search(r"flowactor simulate .*owner-crash", SOURCE, re.DOTALL)[0]
    words = [sys.executable, "-m", *shlex.split(command.replace("\\\\\n", ""))]
    return subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)


def test_the_agent_never_refunds_twice(tmp_path):
    """Every run ends with the one refund of a run without a crash."""
    expected = '\n    assert execute("SELECT order_id, cents FROM refunds") == [(7, 450)]'
    checked = SOURCE.replace('\n    return {"refunds"', expected + '\n    return {"refunds"')
    assert checked != SOURCE
    done = crash_everywhere(tmp_path, checked)
    assert done.returncode == 0, done.stdout + done.stderr
    assert int(re.search(r"(\d+) passed, 0 failed", done.stdout)[1]) > 20


def test_without_the_key_the_second_refund_is_found(tmp_path):
    """The simulator does crash the node between the payment and its record."""
    done = crash_everywhere(tmp_path, SOURCE.replace("= fa.step_info().idempotency_key", "= None"))
    assert done.returncode == 1, done.stdout + done.stderr
    assert "refunds has 2 rows instead of 1" in done.stdout
