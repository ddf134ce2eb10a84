"""Signals the processes of a service that a test has started, as a process manager does."""

import os
import signal
from contextlib import suppress
from pathlib import Path


def descendants(pid):
    found = []
    with suppress(OSError):
        for thread in list(Path(f"/proc/{pid}/task").iterdir()):
            with suppress(OSError):  # it has just ended
                for child in map(int, (thread / "children").read_text().split()):
                    found += [child, *descendants(child)]
    return found


def signal_each(pids, number=signal.SIGTERM):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
