"""Restarts a command that runs workflow code, so that its process has a fixed hash seed.

The restart repeats all imports. So this module imports nothing of the engine, and the entry point
calls ``restart_early`` before it imports the command. The commands still call ``fix_hash_seed``
themselves, for programs that pass them a command line, such as Django's ``manage.py``.
"""

import logging
import os
import sys
from collections.abc import Callable, Mapping
from typing import Final

from flowactor._support.startup import hold_sigterm
from flowactor.cli.wrapping_tools import wrapping_tool

HASH_SEED: Final = "0"
"""All nodes use this hash seed. Standbys compare the commands that user code issues, so the
iteration order of a set of strings must not differ between nodes.
"""


def restart_early() -> None:
    """Like ``fix_hash_seed``, but leaves a warning to the command's own call."""
    if not wrapping_tool():
        fix_hash_seed(os.environ, _replace_process)


def _replace_process(program: str, words: list[str], environment: dict[str, str]) -> None:
    hold_sigterm()
    os.execve(program, words, environment)  # noqa: S606


def fix_hash_seed(
    environment: Mapping[str, str],
    replace_process: Callable[[str, list[str], dict[str, str]], object],
) -> None:
    """Restart this command line with a fixed hash seed, unless it has one."""
    if environment.get("PYTHONHASHSEED", "random") != "random":
        return
    if tool := wrapping_tool():
        logging.getLogger("flowactor").warning(
            "under %s, flowactor cannot restart itself with a fixed hash seed: set"
            " PYTHONHASHSEED=%s, so that sets have the same order in every process",
            tool,
            HASH_SEED,
        )
    else:
        fixed = {**environment, "PYTHONHASHSEED": HASH_SEED}
        replace_process(sys.executable, [sys.executable, *sys.orig_argv[1:]], fixed)
