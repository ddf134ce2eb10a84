"""Finds out whether this process is a script, and whether a signal has interrupted it."""

import ast
import multiprocessing
import os
import signal
import sys
import sysconfig
import traceback
import warnings
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

# Columns of ``/proc/net/tcp``.
_STATE: Final = 3
_INODE: Final = 9
_LISTENING: Final = "0A"
"""The state of a listening socket in ``/proc/net/tcp``."""
# Columns of ``/proc/net/unix``.
_UNIX_FLAGS: Final = 3
_UNIX_INODE: Final = 6
_ACCEPTS: Final = "00010000"
"""The flags of a listening socket in ``/proc/net/unix``."""
_STOPPING: Final = frozenset({signal.SIGINT, signal.SIGTERM, signal.SIGHUP})


class SignalWatch:
    """Notices the signals that ask a program to stop, even if the program handles them. Click turns
    Ctrl-C into ``sys.exit(1)``, which otherwise looks like a normal end.

    Python writes the number of each handled signal to the wakeup descriptor. A handler of our own
    would be simpler, but asyncio and Trio install theirs only if they find the default one.
    """

    def __init__(self) -> None:
        self._numbers: Final[set[int]] = set()
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        os.set_blocking(self._writer, False)
        os.register_at_fork(after_in_child=self._stop)
        # Trio replaces the descriptor while it runs, and would warn that it does.
        warnings.filterwarnings("ignore", "It looks like Trio's signal handling", RuntimeWarning)

    def start(self) -> None:
        """Watch for signals as an ``fa.run`` call begins, unless an event loop has the descriptor.

        Earlier signals are forgotten, since the script has evidently survived them. They still
        count if this call is part of the script's cleanup.
        """
        if self.is_stopping() and not isinstance(sys.exception(), KeyboardInterrupt | SystemExit):
            self._numbers.clear()
        with suppress(ValueError):  # only the main thread may do it
            self._replace(self._writer)

    def is_stopping(self) -> bool:
        """True if such a signal has arrived, and the script has not continued its work since."""
        with suppress(OSError):  # the pipe is empty
            while data := os.read(self._reader, 4096):
                self._numbers.update(data)
        return not self._numbers.isdisjoint(_STOPPING)

    def _stop(self) -> None:
        self._replace(-1)

    def _replace(self, descriptor: int) -> None:
        """Set the wakeup descriptor (-1 for none), but restore one that other code has set."""
        other = signal.set_wakeup_fd(descriptor, warn_on_full_buffer=False)
        if other not in (-1, self._writer):
            with suppress(OSError, ValueError):  # its owner has closed it
                signal.set_wakeup_fd(other, warn_on_full_buffer=False)


def main_script(module: str) -> Path | None:
    """The program's main file, if this process executes it as a script.

    Only a script makes the same calls again when it is restarted. A server, a test runner or a
    task queue would hand old outcomes to new requests. So an installed command counts only if it
    is the user's own: its package calls ``fa.run``, or has the ``module`` of the workflow.
    """
    # ``sys.ps1`` exists only in an interactive interpreter.
    if hasattr(sys, "ps1") or sys.flags.interactive or multiprocessing.parent_process():
        return None
    script, process = _main_file()
    if script is None or process != os.getpid():
        return None
    modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_stack(None)]
    if "unittest.case" in modules:
        return None
    if not _is_installed(script):
        return script
    callers = (package for package in map(_package_of, modules) if package != "flowactor")
    is_own = not _packages_of(script).isdisjoint({next(callers, ""), _package_of(module)})
    return script if is_own else None


@cache
def _main_file() -> tuple[Path | None, int]:
    """The program's main file unless it is a server or pytest, and the process that executes it.

    The first call must come before ``fa.run`` starts a node, whose port would look like a server's.
    A forked child inherits the cached result, and the process id reveals that.
    """
    file = getattr(sys.modules.get("__main__"), "__file__", None)
    path = Path(file).resolve() if file else None
    is_script = (
        path is not None and path.is_file() and "pytest" not in sys.modules and not _is_listening()
    )
    return path if is_script else None, os.getpid()


def _is_installed(path: Path) -> bool:
    tools = [Path(sysconfig.get_path(name)).resolve() for name in ("scripts", "stdlib")]
    is_in_package = not {"site-packages", "dist-packages"}.isdisjoint(path.parts)
    return is_in_package or any(map(path.is_relative_to, tools))


@cache
def _packages_of(command: Path) -> frozenset[str]:
    """The packages of an installed command: the one of ``python -m``, or else those that its
    launcher imports.
    """
    names = [getattr(sys.modules["__main__"], "__package__", None) or ""]
    if not names[0]:
        with suppress(SyntaxError, ValueError):  # the launcher is not Python source
            for node in ast.walk(ast.parse(command.read_bytes())):
                if isinstance(node, ast.ImportFrom):
                    names.append(node.module or "")
                elif isinstance(node, ast.Import):
                    names += (alias.name for alias in node.names)
    packages = set(map(_package_of, names)) - sys.stdlib_module_names - {"", "flowactor"}
    return frozenset({"__main__", *packages})


def _package_of(module: str) -> str:
    return module.partition(".")[0]


def _is_listening() -> bool:
    """True if this process has a TCP port or a Unix socket open for connections."""
    sockets = set()
    for table in ("tcp", "tcp6"):
        with suppress(OSError):
            rows = map(str.split, Path("/proc/self/net", table).read_text().splitlines()[1:])
            sockets |= {f"socket:[{row[_INODE]}]" for row in rows if row[_STATE] == _LISTENING}
    with suppress(OSError):
        rows = map(str.split, Path("/proc/self/net/unix").read_text(errors="replace").splitlines())
        accepting = (row for row in rows if row[_UNIX_FLAGS : _UNIX_FLAGS + 1] == [_ACCEPTS])
        sockets |= {f"socket:[{row[_UNIX_INODE]}]" for row in accepting}
    if not sockets:
        return False
    # The tables also list the sockets of other processes.
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(OSError):  # it has been closed
            if str(descriptor.readlink()) in sockets:
                return True
    return False
