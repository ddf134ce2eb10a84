"""Worker processes import the main script, so it needs ``if __name__ == "__main__"``."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

SCRIPT = """
import flowactor as fa

@fa.step(process=True, retry=fa.FAIL_ON_ERROR)
def compute() -> None:
    pass

config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True, shared={shared})
with fa.sync.Node(fa.App([compute]), config) as node:
    node.client.execute(compute.run)
"""


@pytest.mark.parametrize("shared", [False, True])
def test_a_script_without_the_guard_is_told_to_add_it(tmp_path, shared):
    """The worker finds the data directory in use, or would join a shared node and run again."""
    (tmp_path / "script.py").write_text(SCRIPT.format(shared=shared))
    command = [sys.executable, "script.py"]
    ended = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert 'under `if __name__ == "__main__"' in ended.stderr.splitlines()[-1]


def test_a_step_that_no_process_can_find_fails(tmp_path):
    """A program without a file is like a notebook, so waiting for a deploy would not help."""
    command = [sys.executable, "-c", SCRIPT.format(shared=False)]
    ended = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert "not in a notebook" in ended.stderr.splitlines()[-1]
