"""Subprocesses. Starting one is a crash point, but what it does is invisible."""

import os
import sys
from pathlib import Path
from typing import Any

from flowactor.testing.crashes.effects import Effect, current_attempt


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if event in ("subprocess.Popen", "os.system") and (attempt := current_attempt()) is not None:
        program = os.fsdecode(args[0] or args[1][0])
        name = Path(program if event == "subprocess.Popen" else program.split()[0]).name
        attempt.happens(Effect(f"running {name}"))
        attempt.recorder.note(
            f"{attempt.here()}: step `{attempt.step}` runs {name}, whose effects only the test's"
            " assertions can judge"
        )


def install() -> None:
    """Register the patches."""
    sys.addaudithook(_audit)
