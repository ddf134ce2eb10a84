"""Helpers for benchmarks that run servers: process trees, free ports and PostgreSQL."""

import os
import random
import shutil
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
"""The folder of ``initdb`` and ``pg_ctl`` on Debian."""


def family(process: int) -> list[int]:
    """The process, followed by its children, and then by their descendants."""
    children = []
    for path in Path(f"/proc/{process}/task").glob("*/children"):
        with suppress(OSError):  # the thread has ended
            children += map(int, path.read_text().split())
    return [process, *children, *(each for child in children for each in family(child)[1:])]


def send(processes: list[int], number: int) -> None:
    for each in processes:
        with suppress(ProcessLookupError):
            os.kill(each, number)


def free_ports(count: int) -> range:
    """Linux gives no port in this range to a connection, so none is taken while its server is down.
    A node needs one port for each of its processes.
    """
    for first in random.sample(range(30_000, 32_700, 20), 100):
        with suppress(OSError), ExitStack() as bound:
            for port in (ports := range(first, first + count)):
                bound.enter_context(socket.create_server(("127.0.0.1", port)))
            return ports
    raise OSError("there are no free ports")


class Postgres:
    """A new database server on loopback, with the default settings."""

    def __init__(self, programs: Path, folder: Path, port: int) -> None:
        self.programs, self.folder, self.port = programs, folder, port
        self.user = "postgres" if os.geteuid() == 0 else None  # it refuses to run as root
        folder.mkdir(exist_ok=True)
        if self.user:
            shutil.chown(folder, self.user)
        (folder / "password").write_text("benchmark")
        self.run("initdb", "--username=postgres", "-Ascram-sha-256", "--pwfile=password", "-N")
        os.sync()

    def run(self, program: str, *arguments: str) -> None:
        command = [self.programs / program, "-D", "data", *arguments]
        options = {"cwd": self.folder, "user": self.user, "stdout": subprocess.DEVNULL}
        subprocess.run(command, check=True, **options)

    def start(self) -> None:
        self.run("pg_ctl", "start", "-l", "log", "-o", f"-h 127.0.0.1 -p {self.port} -k ''")

    def crash(self) -> None:
        """Stop without a checkpoint, so that the next start has to recover."""
        if (self.folder / "data/postmaster.pid").exists():
            self.run("pg_ctl", "stop", "--mode=immediate")
