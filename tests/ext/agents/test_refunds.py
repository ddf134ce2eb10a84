"""The example agent is crash-tested with the command in its docstring."""

import re
import shlex
import subprocess
import sys

import pytest

from tests.docs.blocks import DOCS

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]

SOURCE = (DOCS / "examples/agent/refunds.py").read_text()


def simulate(folder, source, search="--exhaustive owner-crash"):
    (folder / "refunds.py").write_text(source)
    command = re.search(r"(flowactor simulate .*)--exhaustive owner-crash", SOURCE, re.DOTALL)[1]
    command += search
    words = [sys.executable, "-m", *shlex.split(command.replace("\\\\\n", ""))]
    return subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("search", "runs"),
    [("--seeds 2 --jobs 1", 2), ("--exhaustive owner-crash", 20)],
    ids=["random faults", "exhaustive"],
)
def test_the_agent_never_refunds_twice(tmp_path, search, runs):
    """Every run ends with the one refund of a run without a crash."""
    expected = '\n    assert execute("SELECT order_id, cents FROM refunds") == [(7, 450)]'
    checked = SOURCE.replace('\n    return {"refunds"', expected + '\n    return {"refunds"')
    assert checked != SOURCE
    done = simulate(tmp_path, checked, search)
    assert done.returncode == 0, done.stdout + done.stderr
    assert int(re.search(r"(\d+) (passed, 0 failed|of 2 seeds passed)", done.stdout)[1]) >= runs


def test_without_the_key_the_second_refund_is_found(tmp_path):
    """The simulator does crash the node between the payment and its record."""
    done = simulate(tmp_path, SOURCE.replace("= fa.step_info().idempotency_key", "= None"))
    assert done.returncode == 1, done.stdout + done.stderr
    assert "refunds has 2 rows instead of 1" in done.stdout
