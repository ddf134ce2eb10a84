"""A real disk that the node itself fills."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.processes, pytest.mark.long]


@pytest.mark.parametrize("seed", range(2))
def test_a_full_disk_can_be_cleaned_up_again_and_again(tmp_path, seed):
    """Open runs fill it with generated loads, and leave enough space to delete them."""
    probe = ["unshare", "-rm", "mount", "-t", "tmpfs", "tmpfs", tmp_path]
    if not shutil.which("unshare") or subprocess.run(probe, check=False).returncode:
        pytest.skip("this user cannot mount a tmpfs")
    command = [sys.executable, "-m", "tests.processes.small_disk", tmp_path, str(seed)]
    subprocess.run(["unshare", "-rm", *command], check=True, cwd=Path(__file__).parents[2])
