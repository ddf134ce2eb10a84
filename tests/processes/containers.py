"""Helpers for running a command as process 1, as a container does."""

import subprocess
import time
from pathlib import Path

NEW_CONTAINER = ("unshare", "--pid", "--fork", "--kill-child")


def first_child(process: subprocess.Popen[bytes]) -> int:
    """The process that a command has started, once it is there."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    while not (found := children.read_text().split()):
        time.sleep(0.01)
    return int(found[0])
