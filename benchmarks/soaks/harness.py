"""What the soaks share: servers that are killed and upgraded, and the record of wrong results."""

import argparse
import asyncio
import compileall
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import tarfile
import time
import traceback
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.programs import family, send

import flowactor as fa
from flowactor.limits import LEVEL
from soaks.ledger import FOLDER, Ledger, Spans, is_in_step, read_ledger

BENCHMARKS = Path(__file__).resolve().parents[1]
RELEASED = FOLDER / "released"
PATIENCE_SECONDS = 300
"""For an order, a command or a recovery. It is long, because other jobs may share the cores."""


def option_parser(description: str, *, rate: float) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=60, help="how long to kill processes")
    parser.add_argument("--rate", type=float, default=rate, help="orders per second")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--calm", type=float, default=30, help="mean seconds between outages")
    parser.add_argument("--upgrade-from", metavar="VERSION", help="the previous release")
    parser.add_argument("--keep", action="store_true", help="always keep the logs and the data")
    return parser


def environment(*, is_old: bool, release: int = 2) -> dict[str, str]:
    code = RELEASED if is_old else BENCHMARKS.parent
    return os.environ | {"PYTHONPATH": str(code), "SOAK_RELEASE": str(release)}


@dataclass
class Server:
    """A Python program that can be started again. Only a node has an ``address``."""

    name: str
    arguments: tuple[str, ...]
    address: str = ""
    is_old: bool = False
    release: int = 2
    cores: int = 1
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        cores = [f"--cores={self.cores}"] if self.cores > 1 else []
        with (FOLDER / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, *self.arguments, *cores],
                cwd=BENCHMARKS,
                env=environment(is_old=self.is_old, release=self.release),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def pids(self) -> list[int]:
        """The command's process, followed by those that it has started."""
        return family(self.process.pid) if self.process and self.process.poll() is None else []

    def kill(self) -> None:
        send(self.pids(), signal.SIGKILL)
        if self.process:
            self.process.wait()
        self.process = None

    async def stop(self, *, signals_all: bool = False) -> None:
        """With ``signals_all``, its child processes get SIGTERM too, as they do under systemd."""
        send(self.pids() if signals_all else self.pids()[:1], signal.SIGTERM)
        process, self.process = self.process, None
        try:
            if code := await asyncio.to_thread(process.wait, PATIENCE_SECONDS):
                raise RuntimeError(f"{self.name} ended with code {code} after SIGTERM")
        finally:
            self.process = process
            self.kill()

    def resident_mib(self) -> float:
        pages = 0
        for pid in self.pids():
            with suppress(OSError):
                pages += int(Path(f"/proc/{pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


def disk_mib(name: str) -> float:
    size = 0
    for folder, _, names in os.walk(FOLDER / name):
        for each in names:
            with suppress(OSError):
                size += Path(folder, each).stat().st_size
    return size / 2**20


class CommandError(RuntimeError):
    def __init__(self, words: list[str], code: int, printed: bytes) -> None:
        super().__init__(f"{words} ended with code {code}: {printed.decode()}")
        self.code = code


async def python(*arguments: object, is_old: bool = False) -> str:
    """Run a program with today's or the released flowactor, and return its output."""
    words = [str(each) for each in arguments]
    options = {"cwd": BENCHMARKS, "env": environment(is_old=is_old), "stderr": subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(
        sys.executable, *words, stdout=subprocess.PIPE, **options
    )
    try:
        printed, errors = await asyncio.wait_for(process.communicate(), 2 * PATIENCE_SECONDS)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if process.returncode:
        raise CommandError(words, process.returncode, printed + errors)
    return printed.decode()


async def insist(request: Callable[[], Awaitable[Any]], *also: type[Exception]) -> Any:
    """Repeat a request while it fails with an error that an outage explains."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            return await request()
        except (fa.Unavailable, fa.DeadlineExceeded, fa.Overloaded, *also):
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(1)


@asynccontextmanager
async def connected(addresses: str) -> AsyncIterator[fa.Client]:
    async with AsyncExitStack() as stack:
        yield await insist(lambda: stack.enter_async_context(fa.connect(addresses)))


class NotYetError(Exception):
    """The cluster is not in the expected state."""


class Soak:
    """The servers, the faults, and everything that went wrong. A subclass adds the load."""

    program = ("-m", "flowactor")
    kinds = ("process", "process", "machine", "worker")
    """The schedule shuffles these faults, and causes all of them before it repeats them."""
    client: fa.Client

    def __init__(self, options: argparse.Namespace) -> None:
        FOLDER.mkdir()
        # Without bytecode, each start of a process costs three times as much CPU time. All servers
        # of a soak share one machine, so a restart would starve the others.
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        if options.upgrade_from:
            path = BENCHMARKS.parent / f"tests/released/flowactor-{options.upgrade_from}.tar.xz"
            with tarfile.open(path) as archive:
                archive.extractall(RELEASED, filter="data")
            compileall.compile_dir(RELEASED, quiet=1)  # or every process would do that at once
        self.options, self.began = options, time.monotonic()
        self.random, self.coming = random.Random(options.seed), []
        self.machines: list[Server] = []
        self.workers: list[Server] = []
        self.servers: list[Server] = []
        self.sales: list[Any] = []
        """The orders, each with an ``id`` and the times ``placed`` and ``finished``."""
        self.outages: Spans = []
        self.events: list[tuple[float, float, str]] = []
        """All faults and restarts, each with its start, its end and its name."""
        self.counts: Counter[str] = Counter()
        self.is_over = asyncio.Event()

    async def run(self) -> None:
        raise NotImplementedError

    def close(self) -> None:
        for server in self.servers:
            server.kill()

    def main(self) -> int:
        """Run the soak, print its summary, and return the exit code."""

        async def run() -> None:
            loop = asyncio.get_running_loop()
            loop.add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
            await self.run()

        self.say(f"logs and data are in {FOLDER}")
        try:
            with self.checking("the soak"):
                asyncio.run(run())
        finally:
            self.close()
        wrong = self.counts.pop("wrong", 0)
        counts = ", ".join(f"{name}: {count}" for name, count in sorted(self.counts.items()))
        seconds = [to - since for since, to in self.outages]
        self.say(f"orders: {len(self.sales)}, {counts}")
        self.say(
            f"outages: {sum(seconds):.0f} s in all, the longest {max(seconds, default=0):.0f} s"
        )
        self.say(f"wrong results: {wrong}")
        if not wrong and not self.options.keep:
            shutil.rmtree(FOLDER)
        return int(wrong > 0)

    async def command(self, *arguments: object, is_old: bool = False) -> str:
        return await python(*self.program, *arguments, is_old=is_old)

    def say(self, text: str) -> None:
        print(f"{time.strftime('%T')} {time.monotonic() - self.began:6.0f} s  {text}", flush=True)

    def wrong(self, text: str) -> None:
        self.counts["wrong"] += 1
        self.say(f"WRONG: {text[:3000]}")

    @contextmanager
    def checking(self, what: str) -> Iterator[None]:
        """Report an exception as a wrong result, and continue after the block."""
        try:
            yield
        except Exception:  # noqa: BLE001
            self.wrong(f"{what}: {traceback.format_exc(limit=-2)}")

    async def pause(self, seconds: float) -> bool:
        """Sleep, and return whether the load continues."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self.is_over.wait(), max(seconds, 0.001))
        return not self.is_over.is_set()

    async def report(self, *folders: str) -> None:
        """Print a line each minute. It shows the size of these folders after the machines' own."""
        reported = set()
        legend = ""
        while await self.pause(60):
            names = [*(each.name for each in self.machines), *folders]
            if (servers := ", ".join(each.name for each in self.servers)) != legend:
                legend = servers
                self.say(f"each minute: MiB in memory ({servers}) and on disk ({', '.join(names)})")
            with self.checking("the report"):
                done = [x for x in self.sales if x.finished < math.inf and x.id not in reported]
                reported.update(x.id for x in done)
                seconds = sorted(x.finished - x.placed for x in done) or [math.inf]
                memory = " ".join(f"{each.resident_mib():.0f}" for each in self.servers)
                disk = " ".join(f"{disk_mib(name):.0f}" for name in names)
                self.say(
                    f"{len(done)} orders done, {len(self.sales) - len(reported)} open, median"
                    f" {seconds[len(seconds) // 2]:.1f} s, slowest {seconds[-1]:.1f} s,"
                    f" memory {memory}, disk {disk}"
                )

    def count_steps(self) -> Ledger:
        ledger = read_ledger()
        self.counts["steps"] = len(ledger)
        for each in (each for executions in ledger.values() for each in executions[:-1]):
            self.counts[
                f"repeated steps that {'' if each.ended < math.inf else 'never '}ended"
            ] += 1
        return ledger

    # -- faults -----------------------------------------------------------------------------------

    async def check_whole(self) -> None:
        """All processes are up, and each group has all its voters and its share of the slots."""
        for server in self.servers:
            if not server.pids():
                if server.process:
                    self.wrong(f"{server.name} ended with code {server.process.returncode}")
                server.start()
        view = await self.client.status()
        is_upgraded = not any(machine.is_old for machine in self.machines)
        processes = sum(machine.cores for machine in self.machines)
        voters = min(3, len(self.machines))
        up = [x for x in view.nodes if (x.state, x.liveness) == ("member", "alive") and x.reachable]
        slots = [group.slots for group in view.placements]
        workers = [worker.name for worker in view.workers.workers] if view.workers else []
        checks = {
            f"{len(up)} of {len(view.nodes)} processes are up, not {processes}": (
                len(up) == len(view.nodes) == processes
            ),
            "a process has no workflows": all(node.workflows for node in up if node.groups),
            f"the level is {view.level}": view.level == LEVEL or not is_upgraded,
            f"the groups are {view.placements}": (
                len(slots) >= max(1, processes // 3)
                and max(slots) <= 2 * min(slots)
                and all(len(x.voters) == voters and x.voters == x.members for x in view.placements)
            ),
            f"slots are moving: {view.moves}": not view.moves,
            f"there are problems: {view.problems}": not view.problems,
            f"the workers are {workers}": len(workers) >= len(self.workers),
        }
        if failed := [text for text, holds in checks.items() if not holds]:
            raise NotYetError("; ".join(failed))

    async def outage(self, what: str, fault: Callable[[], Awaitable[None]]) -> None:
        """Cause a fault, restart what has ended, and wait until the cluster is whole again."""
        since = time.monotonic()
        self.outages.append((since, math.inf))
        self.say(what)
        with self.checking(what):
            await fault()
        with self.checking(f"the recovery from '{what}'"):
            await insist(self.check_whole, NotYetError)
        self.outages[-1] = (since, time.monotonic())
        self.events.append((since, time.monotonic(), what))

    async def kill_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while (calm := self.random.uniform(0.5, 1.5) * self.options.calm) < end - time.monotonic():
            await asyncio.sleep(calm)
            await self.next_fault()
        await asyncio.sleep(end - time.monotonic())

    async def next_fault(self) -> None:
        self.coming = self.coming or self.random.sample(self.kinds, len(self.kinds))
        await self.kill_one(kind := self.coming.pop())
        self.counts[f"faults ({kind})"] += 1

    async def await_step(self, pids: list[int]) -> None:
        """Wait a little for a step in these processes, since a fault is harder to survive then."""
        for _ in range(250):
            if is_in_step(pids):
                break
            await asyncio.sleep(0.02)

    async def kill_one(self, kind: str) -> None:
        server = self.random.choice(self.workers if kind == "worker" else self.machines)
        core, down_seconds = self.random.choice((1, 2)), self.random.choice((0.5, 3, 15))
        await self.await_step(
            server.pids()[core : core + 1] if kind == "process" else server.pids()
        )

        async def fault() -> None:
            if kind == "process":
                os.kill(server.pids()[core], signal.SIGKILL)
            else:
                server.kill()
            await asyncio.sleep(3 if kind == "process" else down_seconds)

        what = f"a process of {server.name}" if kind == "process" else server.name
        await self.outage(f"kill {what}", fault)

    async def freeze_one(self) -> None:
        """Stop all processes of a machine, whose connections stay open. It then either continues
        where it was, or is rebooted.
        """
        machine = self.random.choice(self.machines)
        seconds, wakes = self.random.choice((5, 45, 90)), self.random.random() < 0.5
        await self.await_step(machine.pids())

        async def fault() -> None:
            send(pids := machine.pids(), signal.SIGSTOP)
            await asyncio.sleep(seconds)
            if wakes:
                send(pids, signal.SIGCONT)
            else:
                machine.kill()

        then = "wake" if wakes else "reboot"
        await self.outage(f"freeze {machine.name} for {seconds} s, and then {then} it", fault)

    async def restart(
        self, server: Server, *, signals_all: bool = False, **changes: object
    ) -> None:
        """One step of a rolling restart, as docs/operating/cluster.md describes it."""
        health = ("health", f"--connect={server.address}", f"--wait={PATIENCE_SECONDS}")

        async def fault() -> None:
            if server.address:
                await self.command(*health, "--safe-to-stop")
            try:
                await server.stop(signals_all=signals_all)
            except RuntimeError as error:
                if not server.is_old:
                    raise
                # With many waiting runs, 0.6.0 exits so slowly that its supervisor kills it.
                self.say(f"the released version did not stop cleanly: {error}")
                self.counts["unclean stops of the released version"] += 1
            finally:
                vars(server).update(changes)
            server.start()
            if server.address:
                await self.command(*health, "--ready")

        how = ", signalling all its processes" if signals_all else ""
        await self.outage(f"restart {server.name} with {changes}{how}", fault)
        await asyncio.sleep(self.options.calm / 3)
