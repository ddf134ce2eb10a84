"""A node with its dashboard and HTTP API, the ways to reach it, and the clock of the cases."""

import ctypes
import json
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from comparison.workload import server, wait_for_port
from support.programs import free_ports

import flowactor as fa


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float


class Case(NamedTuple):
    """``function`` gets the bench and a size, and times one block with ``Bench.timed``."""

    interface: str
    title: str
    size: int
    function: Callable[["Bench", int], None]


CASES: list[Case] = []


def case(interface: str, title: str, size: int) -> Callable[[Any], Any]:
    def register(function: Any) -> Any:
        CASES.append(Case(interface, title, size, function))
        return function

    return register


def cpu_clock_of(process: int) -> int:
    """Unlike ``/proc``, this clock is exact enough for a request of a millisecond."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(process, ctypes.byref(clock)):
        raise OSError(error, f"the process {process} has no CPU clock")
    return clock.value


class Bench:
    def __init__(self, folder: Path, address: str, web: str, process: int) -> None:
        self.folder, self.address, self.web = folder, address, web
        self.client = fa.sync.connect(address, connect_timeout=60)
        self.cost: Cost | None = None
        self._clock, self._numbers = cpu_clock_of(process), count()
        self._made: dict[tuple[Any, int], Any] = {}

    def _cpu_seconds(self) -> float:
        """The sum for this process, the commands that it has run, and the node."""
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        own = time.process_time() + commands.ru_utime + commands.ru_stime
        return own + time.clock_gettime(self._clock)

    @contextmanager
    def timed(self) -> Iterator[None]:
        began, cpu = time.perf_counter(), self._cpu_seconds()
        yield
        self.cost = Cost(time.perf_counter() - began, self._cpu_seconds() - cpu)

    def new_id(self) -> str:
        return f"n{next(self._numbers)}-"

    def shared(self, make: Callable[["Bench", int], Any], size: int) -> Any:
        """Data that several cases only read."""
        if (make, size) not in self._made:
            self._made[make, size] = make(self, size)
        return self._made[make, size]

    def python(self, *words: str, folder: Path | None = None, code: int = 0) -> str:
        command = [sys.executable, *words]
        options = {"cwd": folder or self.folder, "stdin": subprocess.DEVNULL, "text": True}
        done = subprocess.run(command, capture_output=True, check=False, **options)
        if done.returncode != code:
            raise RuntimeError(f"{words} has ended with {done.returncode}: {done.stderr[-1500:]}")
        return done.stdout

    def command(self, *words: str) -> str:
        return self.python("-m", "flowactor", *words, "--connect", self.address)

    @contextmanager
    def http(self) -> Iterator[Callable[..., bytes]]:
        """Yield a function that gets a path, or posts a body to it, on one connection."""

        def request(path: str, body: object = None) -> bytes:
            if body is None:
                connection.request("GET", path)
            else:
                headers = {"Content-Type": "application/json"}
                connection.request("POST", path, json.dumps(body).encode(), headers)
            response = connection.getresponse()
            content = response.read()
            if response.status not in (200, 201):
                raise RuntimeError(f"{path} has answered {response.status}: {content[:500]!r}")
            return content

        with closing(HTTPConnection(self.web, timeout=120)) as connection:
            yield request


@contextmanager
def open_bench(folder: Path) -> Iterator[Bench]:
    ports = free_ports(2)
    address, web = (f"127.0.0.1:{port}" for port in ports)
    command = [sys.executable, "-m", "flowactor", "node", "--app", "apps.weather:app", "--api"]
    command += ["--bootstrap", "--data", str(folder / "node"), "--listen", address, "--web", web]
    with server(command, folder / "node.log", cwd=folder) as node:
        wait_for_port(ports[1])
        bench = Bench(folder, address, web, node.pid)
        with bench.client:
            yield bench
