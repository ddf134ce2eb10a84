"""Setup that must happen before all other modules are imported.

- Windows lacks modules that flowactor imports, so it is refused with a clear error.
- A Python that was built without a module that flowactor needs is refused in the same way.
- The first process of a container ignores signals without a handler. If that is the command line,
  it gets one for SIGTERM, because the other imports take a second.
"""

import os
import signal
import sys
from importlib.util import find_spec
from pathlib import PurePath
from types import FrameType


def check_system(name: str) -> None:
    """Refuse systems other than Unix, by ``os.name``."""
    if name != "posix":
        raise ImportError("flowactor needs Linux, or macOS for development. On Windows, use WSL")


def check_python() -> None:
    """Refuse a Python that was built without a library that flowactor needs."""
    packages = {"_ctypes": "libffi-dev", "_ssl": "libssl-dev", "zlib": "zlib1g-dev"}
    if sys.version_info >= (3, 14):
        packages["_zstd"] = "libzstd-dev"
    for module, package in packages.items():
        if sys.modules.get(module) is None and find_spec(module) is None:
            raise ImportError(
                f"flowactor needs the standard module {module}, but this Python was built without"
                f" it. Install {package} (or your system's equivalent) and build Python again, or"
                " use a prebuilt Python, such as one from uv"
            )


def end_on_sigterm() -> None:
    """Make SIGTERM end this process, with the exit code that a shell reports for the signal."""
    signal.signal(signal.SIGTERM, _end)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def hold_sigterm() -> None:
    """Call this before the command line restarts itself. The first process of a container would
    ignore SIGTERM until it has its handler again, so the signal stays pending until then.
    """
    if signal.getsignal(signal.SIGTERM) is _end:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def _end(number: int, _frame: FrameType | None) -> None:
    os._exit(128 + number)


def _is_command_line() -> bool:
    """True for ``flowactor`` and ``python -m flowactor``. In the second case, ``sys.argv[0]`` is
    still "-m" while the package is being imported.
    """
    program = (sys.argv or [""])[0]
    return PurePath(program).name == "flowactor" or (
        program == "-m" and "flowactor" in sys.orig_argv
    )


check_system(os.name)
check_python()
if os.getpid() == 1 and _is_command_line():
    end_on_sigterm()
