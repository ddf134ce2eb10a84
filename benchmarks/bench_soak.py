"""Kill the processes of a cluster under a steady load, and check a ledger outside the cluster.

Three machines with two processes each and two workers run the shop of ``soak_shop.py``, with a SQL
outbox, limits for each key, encryption and retention. A seeded schedule kills single processes,
whole machines and workers. Backups are taken and verified meanwhile, and the last one is restored.

With ``--upgrade-from``, the cluster starts on that release with one process for each machine. Three
rolling restarts under load then bring today's version, ``--cores 2`` and release 2 of the app.

Each minute, a line shows the memory and the disk space in use. A wrong result is printed at once,
and the soak continues. The exit code is then 1, and the logs and the data are kept.

    python benchmarks/bench_soak.py [--minutes 60] [--rate 0.5] [--upgrade-from a28ed90b]
"""

import argparse
import asyncio
import itertools
import math
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import flowactor as fa
from flowactor.limits import LEVEL

HERE = Path(__file__).resolve().parent
FLOWACTOR = (sys.executable, "-m", "flowactor")
PATIENCE_SECONDS = 300
"""For an order, a command or a recovery. It is long, because other jobs may share the cores."""
BURST = 3
"""A tenant places this many orders at once, which is more than its limit."""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="how long to kill processes")
    parser.add_argument("--rate", type=float, default=0.5, help="orders per second")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--calm", type=float, default=30, help="mean seconds between outages")
    parser.add_argument("--backups", type=float, default=180, help="seconds between backups")
    parser.add_argument("--upgrade-from", metavar="COMMIT", help="a release in tests/released")
    parser.add_argument("--at-once", action="store_true", help="upgrade in one rolling restart")
    parser.add_argument("--keep", action="store_true", help="always keep the logs and the data")
    return parser.parse_args()


OPTIONS = parse_options()
FOLDER = Path(tempfile.mkdtemp(prefix="flowactor-soak-"))
KEYS, BACKUPS, RELEASED = FOLDER / "keys.json", FOLDER / "backups", FOLDER / "released"
os.environ["SOAK_FOLDER"] = str(FOLDER)

import soak_shop as shop  # noqa: E402  # it opens its database in that folder


def free_addresses(count: int) -> list[str]:
    """Each is followed by a free port. Linux gives no port in this range to a connection, so none
    is taken while its process is down.
    """
    for first in random.sample(range(30_000, 32_700, 20), 100):
        with suppress(OSError), ExitStack() as bound:
            for port in range(first, first + 2 * count):
                bound.enter_context(socket.create_server(("127.0.0.1", port)))
            return [f"127.0.0.1:{first + 2 * number}" for number in range(count)]
    raise OSError("no free ports")


def environment(*, is_old: bool, release: int = 2) -> dict[str, str]:
    code = RELEASED if is_old else HERE.parent
    return os.environ | {"PYTHONPATH": str(code), "SOAK_RELEASE": str(release)}


@dataclass
class Server:
    """A ``flowactor node`` or ``flowactor worker`` command, which can be started again."""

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
                [*FLOWACTOR, *self.arguments, *cores, "--app=soak_shop:app"],
                cwd=HERE,
                env=environment(is_old=self.is_old, release=self.release),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def pids(self) -> list[int]:
        """The command's process, followed by those that it has started."""
        if self.process is None or self.process.poll() is not None:
            return []
        pids = [self.process.pid]
        for path in Path(f"/proc/{pids[0]}/task").glob("*/children"):
            with suppress(OSError):
                pids += map(int, path.read_text().split())
        return pids

    def kill(self) -> None:
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        if self.process:
            self.process.wait()
        self.process = None

    async def stop(self) -> None:
        process, self.process = self.process, None
        process.terminate()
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

    def disk_mib(self) -> float:
        size = 0
        for folder, _, names in os.walk(FOLDER / self.name):
            for name in names:
                with suppress(OSError):
                    size += Path(folder, name).stat().st_size
        return size / 2**20


async def command(*arguments: object, is_old: bool = False) -> None:
    words = [str(each) for each in arguments]
    options = {"cwd": HERE, "env": environment(is_old=is_old), "stderr": subprocess.STDOUT}
    process = await asyncio.create_subprocess_exec(
        *FLOWACTOR, *words, stdout=subprocess.PIPE, **options
    )
    try:
        printed, _ = await asyncio.wait_for(process.communicate(), 2 * PATIENCE_SECONDS)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if process.returncode:
        raise RuntimeError(f"{words} ended with code {process.returncode}: {printed.decode()}")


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


def expect_once(what: str, found: list[str], sales: list[shop.Sale]) -> None:
    counts, wanted = Counter(found), Counter(sale.id for sale in sales)
    if surplus := counts - wanted:
        raise RuntimeError(f"{what} has a surplus of {[*surplus]}")
    if missing := wanted - counts:
        raise NotYetError(f"{what} lacks {[*missing]}")


class Soak:
    """The servers, the load, the faults, and everything that went wrong."""

    def __init__(self) -> None:
        *addresses, spare = free_addresses(4)
        self.peers, is_old = ",".join(addresses), bool(OPTIONS.upgrade_from)
        shape = {"is_old": is_old, "release": 1 if is_old else 2}
        self.machines = [
            self.node(f"machine-{n}", address, f"--peers={self.peers}", cores=2 - is_old, **shape)
            for n, address in enumerate(addresses, start=1)
        ]
        self.workers = [
            Server(f"worker-{n}", ("worker", f"--connect={self.peers}"), **shape) for n in (1, 2)
        ]
        self.restored = self.node("restored", spare, "--label=soak")
        self.servers = [*self.machines, *self.workers]
        self.random, self.began = random.Random(OPTIONS.seed), time.monotonic()
        self.sales: list[shop.Sale] = []
        self.outages: list[tuple[float, float]] = []
        self.counts: Counter[str] = Counter()
        self.is_limited = False
        self.is_over = asyncio.Event()

    @staticmethod
    def node(name: str, address: str, option: str, **shape: Any) -> Server:
        options = (f"--listen={address}", f"--data={FOLDER / name}", f"--keys={KEYS}", option)
        return Server(name, ("node", *options), address, **shape)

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

    # -- load -------------------------------------------------------------------------------------

    async def sell(self, tasks: asyncio.TaskGroup) -> None:
        began, tenants = time.monotonic(), math.ceil(5 * OPTIONS.rate)
        for burst in itertools.count():
            if not await self.pause(began + burst * BURST / OPTIONS.rate - time.monotonic()):
                return
            for number in range(burst * BURST, (burst + 1) * BURST):
                sale = shop.Sale(f"order-{number}", f"tenant-{burst % tenants}", self.is_limited)
                self.sales.append(sale)
                tasks.create_task(self.follow(sale, by_outbox=number % 2 == 0))

    async def follow(self, sale: shop.Sale, *, by_outbox: bool) -> None:
        arguments = (shop.Fulfil.run, sale.order(), sale.is_limited)
        options = {"id": sale.id, "queue": shop.ORDERS, "key": sale.tenant}
        with self.checking(sale.id):
            if not by_outbox:
                await insist(lambda: self.client.start(*arguments, **options))
            await asyncio.to_thread(shop.commit, sale, starts=by_outbox)
            await self.check_result(self.client, sale, *([fa.NotFound] if by_outbox else []))
            sale.finished = time.monotonic()

    async def check_result(self, client: fa.Client, sale: shop.Sale, *also: type) -> None:
        run = client.get_handle(sale.id, workflow=shop.Fulfil.run)
        async with asyncio.timeout(PATIENCE_SECONDS + 10):
            result = await insist(run.result, *also)
        if result != sale.result():
            self.wrong(f"{sale.id} returned {result[1:]} and {result[0]}")

    async def back_up(self, *, is_old: bool = False) -> None:
        """A backup may fail during an outage, and is then repeated."""
        create = ("backup", "create", BACKUPS, "--keep=2", f"--connect={self.peers}")
        for attempt in range(5):
            began = time.monotonic()
            try:
                await command(*create, is_old=is_old)
                break
            except RuntimeError as error:
                if attempt == 4 or all(to < began for _, to in self.outages):
                    raise
                self.say(f"a backup failed during an outage: {error}")
                await asyncio.sleep(5)
        await command("backup", "verify", BACKUPS, f"--keys={KEYS}")
        self.counts["verified backups"] += 1

    async def keep_backing_up(self) -> None:
        while await self.pause(OPTIONS.backups):
            with self.checking("a backup"):
                await self.back_up()

    async def report(self) -> None:
        self.say("each minute: orders done, slowest, MiB in memory, MiB on disk")
        since = time.monotonic()
        while await self.pause(60):
            with self.checking("the report"):
                done = [x.finished - x.placed for x in self.sales if since < x.finished < math.inf]
                memory = " ".join(f"{each.resident_mib():.0f}" for each in self.servers)
                disk = " ".join(f"{each.disk_mib():.0f}" for each in self.machines)
                self.say(
                    f"{len(done)} orders, slowest {max(done, default=math.inf):.1f} s,"
                    f" memory {memory}, disk {disk}"
                )
                since = time.monotonic()

    # -- faults -----------------------------------------------------------------------------------

    async def check_whole(self) -> None:
        """All processes are up, and each group has three voters and its share of the slots."""
        for server in self.servers:
            if not server.pids():
                if server.process:
                    self.wrong(f"{server.name} ended with code {server.process.returncode}")
                server.start()
        view = await self.client.status()
        is_upgraded = not any(machine.is_old for machine in self.machines)
        processes = sum(machine.cores for machine in self.machines) if is_upgraded else 3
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
                and all(len(x.voters) == 3 and x.voters == x.members for x in view.placements)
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

    async def kill_for(self, seconds: float) -> None:
        end, kinds = time.monotonic() + seconds, []
        while (calm := self.random.uniform(0.5, 1.5) * OPTIONS.calm) < end - time.monotonic():
            await asyncio.sleep(calm)
            kinds = kinds or self.random.sample(["process", "process", "machine", "worker"], 4)
            await self.kill_one(kinds.pop())
        await asyncio.sleep(end - time.monotonic())

    async def kill_one(self, kind: str) -> None:
        server = self.random.choice(self.workers if kind == "worker" else self.machines)
        core, down_seconds = self.random.choice((1, 2)), self.random.choice((0.5, 3, 15))
        victims = server.pids()[core : core + 1] if kind == "process" else server.pids()
        for _ in range(250):  # a kill in the middle of a step is the harder case
            if shop.is_in_step(victims):
                break
            await asyncio.sleep(0.02)

        async def fault() -> None:
            if kind == "process":
                os.kill(server.pids()[core], signal.SIGKILL)
            else:
                server.kill()
            self.counts[f"{kind} kills"] += 1
            await asyncio.sleep(3 if kind == "process" else down_seconds)

        what = f"a process of {server.name}" if kind == "process" else server.name
        await self.outage(f"kill {what}", fault)

    async def restart(self, server: Server, **changes: object) -> None:
        """One step of a rolling restart, as docs/operating/cluster.md describes it."""
        health = ("health", f"--connect={server.address}", f"--wait={PATIENCE_SECONDS}")

        async def fault() -> None:
            if server.address:
                await command(*health, "--safe-to-stop")
            vars(server).update(changes)
            await server.stop()
            server.start()
            if server.address:
                await command(*health, "--ready")

        await self.outage(f"restart {server.name} with {changes}", fault)
        await asyncio.sleep(OPTIONS.calm / 3)

    async def upgrade(self) -> None:
        rounds = [{"is_old": False}, {"cores": 2}, {"release": 2}]
        if OPTIONS.at_once:
            rounds = [rounds[0] | rounds[1] | rounds[2]]
        await asyncio.sleep(OPTIONS.calm / 3)
        for changes in rounds:
            for machine in self.random.sample(self.machines, 3):
                await self.restart(machine, **changes)
                if old := sum(each.is_old for each in self.machines):
                    with self.checking("a backup of a mixed cluster"):
                        await self.back_up(is_old=old == 2)
        for worker in self.workers:
            await self.restart(worker, is_old=False, release=2)

    # -- the whole soak ---------------------------------------------------------------------------

    async def run(self) -> None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
        for action in ("add", "use"):
            await command("keys", action, KEYS, "k1", is_old=bool(OPTIONS.upgrade_from))
        for server in self.servers:
            server.start()
        async with connected(self.peers) as self.client:
            await insist(self.check_whole, NotYetError)
            async with asyncio.TaskGroup() as tasks:
                for task in (self.sell(tasks), self.keep_backing_up(), self.report()):
                    tasks.create_task(task)
                if OPTIONS.upgrade_from:
                    await self.upgrade()
                limit = {"key": shop.PREMIUM, "per_key": shop.PUSHES_OF_PREMIUM}
                await insist(lambda: self.client.queues.change(shop.CRM, **limit), fa.NotFound)
                self.is_limited = True
                await self.kill_for(60 * OPTIONS.minutes)
                self.is_over.set()
                with self.checking("the last backup"):
                    await self.back_up()
            await self.check_effects(self.client)
            with self.checking("the cluster at the end"):
                await insist(self.check_whole, NotYetError)
            with self.checking("retention"):
                await self.check_retention()
        for server in self.servers:
            server.kill()
        with self.checking("the ledger"):
            self.check_ledger()
        with self.checking("the restore"):
            await self.restore()

    async def check_effects(self, client: fa.Client) -> None:
        async def check() -> None:
            expect_once("charges", shop.charged(), self.sales)
            for tenant in sorted({sale.tenant for sale in self.sales}):
                credited = await client.get_actor(shop.Account, tenant).query(shop.Account.content)
                expect_once(tenant, credited, [x for x in self.sales if x.tenant == tenant])

        with self.checking("the effects of the outbox and of `once`"):
            await insist(check, NotYetError)

    async def check_retention(self) -> None:
        expired = time.monotonic() - shop.RETENTION_SECONDS - 20
        for sale in [sale for sale in self.sales if sale.finished < expired][::10]:
            try:
                await insist(self.client.get_handle(sale.id).describe)
                self.wrong(f"{sale.id} has outlived its retention period")
            except fa.NotFound:
                self.counts["sampled orders that had expired"] += 1

    def check_ledger(self) -> None:
        ledger = shop.read_ledger()
        self.counts["steps"] = len(ledger)
        for each in (each for executions in ledger.values() for each in executions[:-1]):
            self.counts[
                f"repeated steps that {'' if each.ended < math.inf else 'never '}ended"
            ] += 1
        for text in shop.wrong_steps(ledger, self.sales, self.outages):
            self.wrong(text)
        for name, peak, bound in shop.peaks(ledger, self.sales):
            (self.wrong if peak > bound else self.say)(f"{name}: {peak}, at most {bound}")

    async def restore(self) -> None:
        """The last backup has open runs. They finish again, and no effect is doubled."""
        node = self.restored
        where = (f"--data={FOLDER / node.name}", f"--listen={node.address}")
        await command("backup", "restore", BACKUPS, *where)
        node.start()
        async with connected(node.address) as client:
            for sale in reversed(self.sales):
                if sale.placed > time.monotonic() - shop.RETENTION_SECONDS + 60:
                    await self.check_result(client, sale, fa.NotFound)
                    self.counts["results read from the restored backup"] += 1
            await self.check_effects(client)


def main() -> int:
    if OPTIONS.upgrade_from:
        path = HERE.parent / f"tests/released/flowactor-{OPTIONS.upgrade_from}.tar.xz"
        with tarfile.open(path) as archive:
            archive.extractall(RELEASED, filter="data")
    with shop.ENGINE.begin() as connection:
        connection.exec_driver_sql("PRAGMA journal_mode = WAL")
        shop.METADATA.create_all(connection)
    soak = Soak()
    soak.say(f"logs and data are in {FOLDER}")
    try:
        with soak.checking("the soak"):
            asyncio.run(soak.run())
    finally:
        for server in (*soak.servers, soak.restored):
            server.kill()
    wrong = soak.counts.pop("wrong", 0)
    counts = ", ".join(f"{name}: {count}" for name, count in sorted(soak.counts.items()))
    seconds = [to - since for since, to in soak.outages]
    soak.say(f"orders: {len(soak.sales)}, {counts}")
    soak.say(f"outages: {sum(seconds):.0f} s in all, the longest {max(seconds, default=0):.0f} s")
    soak.say(f"wrong results: {wrong}")
    if not wrong and not OPTIONS.keep:
        shutil.rmtree(FOLDER)
    return int(wrong > 0)


if __name__ == "__main__":
    sys.exit(main())
