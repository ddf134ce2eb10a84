"""The sales of ``machines``, in an app that files in the test's folder can break."""

import ctypes
import os
import signal
import socket
import subprocess
from contextlib import ExitStack, asynccontextmanager

import flowactor as fa
from tests.processes.machines import Books, sale
from tests.processes.outside import FOLDER, Outside

BROKEN = "broken"
"""While this file exists, the app cannot be imported."""
FIXED_PORT = "fixed-port"
"""While this file exists, the lifespan listens on the port in it. Only one process can do that."""

if FOLDER in os.environ and (Outside.of_this_process().folder / BROKEN).exists():
    raise ImportError("a deploy has overwritten half of the files")


@asynccontextmanager
async def lifespan():
    with ExitStack() as stack:
        if (file := Outside.of_this_process().folder / FIXED_PORT).exists():
            stack.enter_context(socket.create_server(("127.0.0.1", int(file.read_text()))))
        yield


@fa.step(slots=2)
def hang(pid: int, how: str) -> int:
    """Hangs the process with this id, while it has two slots."""
    if pid == os.getpid() and how == "suspended":
        os.kill(pid, signal.SIGSTOP)
    elif pid == os.getpid():
        ctypes.PyDLL(None).sleep(600)  # keeps the GIL
    return os.getpid()


@fa.step
def chat(lines: int, length: int) -> None:
    for _ in range(lines):
        fa.logger.info("chat %s", "x" * length)


@fa.step
def leave_orphan() -> int:
    return subprocess.run("sleep 0.01 & exit 7", shell=True, check=False).returncode


app = fa.App([sale, Books, hang, chat, leave_orphan], lifespan=lifespan)
