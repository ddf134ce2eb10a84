"""Machines that run ``flowactor node --cores``, and a load whose effects a ledger checks."""

import itertools
import json
import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

import flowactor as fa
from flowactor.transport.addresses import parse_address
from tests.processes.addresses import free_addresses
from tests.processes.nodes import ROOT, NodeProcess
from tests.processes.outside import FOLDER, Outside
from tests.waiting import until_async

PORTS = 4
"""Of each machine."""
PATIENCE_SECONDS = 120
STAGES = ("reserve", "charge", "ship")


@fa.step
def reserve() -> None:
    Outside.of_this_process().bump()


@fa.step
def charge() -> None:
    Outside.of_this_process().bump()


@fa.step
def ship() -> None:
    Outside.of_this_process().bump()


@fa.step(slots=2)
def alone() -> tuple[int, float, float]:
    began = time.monotonic()
    time.sleep(0.05)
    return os.getpid(), began, time.monotonic()


@fa.actor
@dataclass
class Books:
    name: str
    sales: fa.Log[str] = field(default_factory=fa.Log)

    @fa.update
    def book(self, sale: str) -> None:
        self.sales.append(sale)

    @fa.query
    def content(self) -> list[str]:
        return list(self.sales)


@fa.workflow
async def sale(name: str) -> str:
    await reserve()
    await charge()
    await fa.get_actor(Books, "sales").update(Books.book, name)
    await ship()
    return name


@fa.workflow
async def exclusive() -> tuple[int, float, float]:
    return await alone()


app = fa.App([sale, exclusive, Books])


def free_ports():
    """Return an address that is followed by more free ports."""
    for _ in range(100):
        addresses = free_addresses(PORTS)
        ports = [parse_address(each)[1] for each in addresses]
        with suppress(OSError), ExitStack() as bound:
            for port in range(ports[0], ports[0] + PORTS):
                bound.enter_context(socket.create_server(("127.0.0.1", port)))
            return addresses[0]
    raise OSError("no free ports")


def command(*words):
    """Run a command, and return its JSON."""
    line = [sys.executable, "-m", "flowactor", *map(str, words), "--json"]
    done = subprocess.run(line, capture_output=True, text=True, cwd=ROOT, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


class Machine(NodeProcess):
    """One ``flowactor node`` command."""

    def __init__(self, folder, name, *options):
        log, environment = folder / f"{name}.log", {FOLDER: str(folder)}
        super().__init__((), log, environment=environment)
        self.data, self.listen, self.more = folder / name, free_ports(), options

    def configure(self, cores):
        self.options = [
            *("--app", f"{__name__}:app", "--data", str(self.data), "--listen", self.listen),
            *("--cores", str(cores), *self.more),
        ]
        return self

    async def run(self, cores):
        """Start it, after stopping it if it runs."""
        if self.is_alive:
            assert await trio.to_thread.run_sync(self.stop) == 0, self.last_lines()
        await trio.to_thread.run_sync(self.configure(cores).start)

    def processes(self):
        """The ids of the processes that its supervisor has started."""
        pid = self.running.pid
        return [int(x) for x in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

    def process_of(self, index):
        """The id of the process with this index, or None while it does not run."""
        with suppress(OSError):
            for pid in self.processes():
                name, plan = (Path(f"/proc/{pid}/{x}").read_bytes() for x in ("comm", "environ"))
                if name == b"process %d\n" % index or b'"index": %d,' % index in plan:
                    return pid
        return None


def has_ended(pid):
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    return True


until = partial(until_async, seconds=PATIENCE_SECONDS, interval=0.1)


async def settled(client, processes, groups, voters):
    """Wait until the cluster has this shape, and return its view."""
    view = None
    with trio.move_on_after(PATIENCE_SECONDS):
        while True:
            with suppress(fa.Unavailable, fa.DeadlineExceeded):
                view = await client.cluster.view()
                is_up = [(x.state, x.liveness) for x in view.nodes] == [
                    ("member", "alive")
                ] * processes
                shapes = [
                    (len(x.voters), x.voters == x.members, x.slots >= 1024 // groups)
                    for x in view.placements
                ]
                if is_up and not view.moves and shapes == [(voters, True, True)] * groups:
                    return view
            await trio.sleep(0.3)
    raise AssertionError(f"the cluster has not settled: {view}")


class Sales:
    """Keeps a few runs going."""

    def __init__(self, folder, sellers=4, pause_seconds=0.1):
        self.done, self.is_over = [], False
        self._sellers, self._pause_seconds = sellers, pause_seconds
        self._numbers, self._outside = itertools.count(), Outside(folder)

    @asynccontextmanager
    async def running(self, client):
        self.is_over = False
        async with trio.open_nursery() as nursery:
            for _ in range(self._sellers):
                nursery.start_soon(self._sell, client)
            await self.more()
            yield
            await self.more()
            self.is_over = True

    async def _sell(self, client):
        while not self.is_over:
            name = f"sale-{next(self._numbers)}"
            with trio.fail_after(PATIENCE_SECONDS):
                while name not in self.done[-50:]:
                    with suppress(fa.Unavailable, fa.DeadlineExceeded):
                        self.done.append(await client.execute(sale, name, id=name))
                    await trio.sleep(self._pause_seconds)

    async def more(self):
        """Wait until two more runs of each seller have finished."""
        wanted = len(self.done) + 2 * self._sellers
        await until(lambda: len(self.done) >= wanted)

    async def check(self, client, *, was_suspended=False):
        """Each sale was booked once. Only a step that was cut off may have been repeated, with its
        key. A suspended process may finish its attempt after later steps.
        """
        booked = await client.get_actor(Books, "sales").query(Books.content)
        assert sorted(booked) == sorted(self.done)
        for name in self.done:
            executions = self._outside.executions(name)
            stages = [stage for stage, _ in itertools.groupby(x.step for x in executions)]
            assert [*(dict.fromkeys(stages) if was_suspended else stages)] == [*STAGES]
            assert len({each.key for each in executions}) == len(STAGES)
            assert await client.get_handle(name).result() == name
