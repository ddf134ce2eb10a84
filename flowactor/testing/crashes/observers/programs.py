"""Lets the crash test observe subprocesses. Starting one is a crash point, but what it does is
invisible.
"""

import os
import sys
from pathlib import Path
from typing import Any

from flowactor.testing.crashes.effects import Effect, current_attempt
from flowactor.testing.crashes.patching import observe


def _audit(event: str, args: tuple[Any, ...]) -> None:
    """An audit hook that records the start of a program as an effect of the current attempt."""
    if event in ("subprocess.Popen", "os.system") and (attempt := current_attempt()) is not None:
        # ``Popen`` passes (executable, arguments, ...), and ``os.system`` passes (command,).
        program = os.fsdecode(args[0] or args[1][0])
        name = Path(program if event == "subprocess.Popen" else program.split()[0]).name
        attempt.happens(_running(name))


def _running(name: str) -> Effect:
    unchecked = f"runs {name}, whose effects only the test's assertions can judge"
    return Effect(f"running {name}", unchecked=unchecked)


def install() -> None:
    """Register the patches."""
    sys.addaudithook(_audit)
    for target in (
        "concurrent.futures.process:ProcessPoolExecutor.submit",
        "multiprocessing.process:BaseProcess.start",
    ):
        observe(target, lambda *_, **__: _running("another process"))
