"""Finds the Python interpreter for worker processes. ``sys.executable`` is not always one."""

import os
import sys
from multiprocessing import spawn
from pathlib import Path


def choose_interpreter() -> str:
    """Return the interpreter, and let ``multiprocessing`` use it for its resource tracker.

    A program that embeds Python, such as uWSGI, gets the interpreter of its own environment. Any
    other Python on the PATH could have another version, or lack the program's packages.

    Raises:
        RuntimeError: there is none. A frozen program would run its own main block again.
    """
    chosen = os.fsdecode(spawn.get_executable() or "")
    if chosen and chosen != sys.executable:  # the program has called ``set_executable``
        return chosen
    if getattr(sys, "frozen", False) or hasattr(sys.modules.get("__main__"), "__compiled__"):
        reason = "is a frozen program"
    elif chosen and (sys.orig_argv or Path(chosen).name.startswith("python")):
        return chosen  # only the command ``python`` fills in ``orig_argv``
    else:
        own = Path(sys.exec_prefix, "bin", "python{}.{}".format(*sys.version_info))
        if os.access(own, os.X_OK):
            spawn.set_executable(str(own))
            return str(own)
        reason = f"is not a Python interpreter, and {own} does not exist"
    raise RuntimeError(
        f"the executable {sys.executable!r} {reason}. Remove process=True, or pass the path of an"
        " interpreter that has your packages to multiprocessing.set_executable"
    )
