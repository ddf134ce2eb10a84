"""Bursts of ordinary steps against a cluster of real processes, at a usual size and ten times that.

Each step waits 0.1 s, queries SQLite, and works on the rows for some milliseconds. Each load gets
a new cluster with default settings. The table shows how long the load took, how long a pool of 32
threads takes for the same bodies, how many steps ran again, the slowest ``status`` request to any
node, and the number of elections. Only a killed node may cause repeated steps and elections. It
also shows the CPU time that the bodies needed, as a multiple of the time in one thread without a
node, and the longest wait of a thread of the program for a lock that the steps also use.

    python benchmarks/bench_load.py [LOAD ...] [--nodes 3] [--scales 1 10] [--against COMMIT]
"""

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import attrs
from apps import load_app
from comparison.system_flowactor import is_complete
from comparison.workload import START_SECONDS_MAX, server, work_on_rows
from support.common import checkout, describe_machine, free_addresses
from support.tables import print_row, print_table

import flowactor as fa

WEB_THREADS = 8
CALLS_MAX = 200
"""Requests that the client has in progress."""


class Cluster:
    """Nodes, and what the loads do to them."""

    def __init__(self, stack: ExitStack, folder: Path, size: int, code: Path, web: bool) -> None:
        self.addresses = free_addresses(size)
        self.peers, self.began = ",".join(self.addresses), time.monotonic()
        self.stopped: set[int] = set()
        self._stack, self._folder, self._web = stack, folder, web
        self._environment = os.environ | {"LEDGERS": str(folder), "PYTHONPATH": str(code)}
        self.nodes = [self.start_node(number) for number in range(size)]

    def start_node(self, number: int) -> subprocess.Popen[bytes]:
        address, data = self.addresses[number], self._folder / f"node-{number}"
        if self._web:
            return self._start(data.name, __file__, "--embedded", address, self.peers, str(data))
        options = (f"--listen={address}", f"--peers={self.peers}", f"--data={data}", "--bootstrap")
        return self._start(
            data.name, "-m", "flowactor", "node", "--app=apps.load_app:app", *options
        )

    def start_worker(self) -> None:
        options = ("--app=apps.load_app:app", f"--connect={self.peers}", "--slots=1000")
        self._start("worker", "-m", "flowactor", "worker", *options)

    def _start(self, name: str, *arguments: str) -> subprocess.Popen[bytes]:
        command, log = [sys.executable, *arguments], self._folder / f"{name}.log"
        return self._stack.enter_context(
            server(command, log, cwd=Path(__file__).parent, env=self._environment)
        )

    def kill(self, number: int) -> None:
        self.stopped.add(number)
        self.nodes[number].kill()
        self.nodes[number].wait()

    def ledger(self, name: str) -> list[str]:
        path = self._folder / name
        return path.read_text().split() if path.exists() else []


def embedded_node(listen: str, peers: str, data: str) -> None:
    """A node beside threads that handle one request after another, as a busy web server does."""
    config = fa.NodeConfig(listen=listen, peers=peers.split(","), data=data, bootstrap=True)
    with fa.sync.Node(load_app.app, config):
        if listen != peers.partition(",")[0]:
            threading.Event().wait()
        serve_requests(threading.Event())


def serve_requests(stop: threading.Event) -> None:
    def serve() -> None:
        while not stop.wait(0.005):
            work_on_rows(5)

    with ThreadPoolExecutor(WEB_THREADS) as threads:
        for _ in range(WEB_THREADS):
            threads.submit(serve)
        stop.wait()


# -- the loads ------------------------------------------------------------------------------------

Drive = Callable[[Cluster, fa.Client, int, int], Awaitable[object]]


async def call_all(calls: Iterable[Callable[[], Awaitable[object]]]) -> list:
    limit = asyncio.Semaphore(CALLS_MAX)

    async def call(one: Callable[[], Awaitable[object]]) -> object:
        async with limit:
            return await one()

    return await asyncio.gather(*map(call, calls))


def gathered(step: str) -> Drive:
    return lambda _, client, *size: client.execute(load_app.gather_steps, step, *size)


async def children(_: Cluster, client: fa.Client, count: int, milliseconds: int) -> None:
    await client.execute(load_app.gather_children, count, milliseconds)


async def signals(_: Cluster, client: fa.Client, count: int, milliseconds: int) -> None:
    run = await client.start(load_app.Inbox.run, count)
    await call_all(
        partial(run.signal, load_app.Inbox.handle, str(n), milliseconds) for n in range(count)
    )
    await run.result()


async def due_together(cluster: Cluster, client: fa.Client, count: int, milliseconds: int) -> list:
    """Start runs that sleep until the same moment. The load begins then."""
    seconds = 2 + count / 800
    due, cluster.began = time.time() + seconds, time.monotonic() + seconds
    return await call_all(
        partial(client.start, load_app.job, str(n), milliseconds, due) for n in range(count)
    )


async def timers(cluster: Cluster, client: fa.Client, *size: int) -> None:
    await call_all(run.result for run in await due_together(cluster, client, *size))


def interrupted(*, restarts: bool) -> Drive:
    """The owner of all runs is killed when the first step has begun."""

    async def drive(cluster: Cluster, client: fa.Client, *size: int) -> None:
        runs = await due_together(cluster, client, *size)
        while not cluster.ledger("steps"):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        killed = range(len(cluster.nodes) if restarts else 1)
        for number in killed:
            cluster.kill(number)
        for number in killed if restarts else ():
            cluster.nodes[number] = cluster.start_node(number)
        async with fa.connect(cluster.peers, connect_timeout=START_SECONDS_MAX) as other:
            await other.status()
            cluster.stopped.difference_update(killed if restarts else ())
            await call_all(other.get_handle(run.id).result for run in runs)

    return drive


@attrs.frozen
class Load:
    drive: Drive
    count: int
    milliseconds: int
    has_pool: bool = False
    """Compare it with a pool of threads."""


LOADS = {
    "plain": Load(gathered("plain"), 400, 20, has_pool=True),
    "short": Load(gathered("plain"), 1500, 3, has_pool=True),
    "timeouts": Load(gathered("limited"), 400, 20),
    "together": Load(gathered("together"), 500, 20),
    "asyncio": Load(gathered("in_asyncio"), 400, 5),
    "trio": Load(gathered("in_trio"), 400, 5),
    "process": Load(gathered("in_process"), 400, 5),
    "worker": Load(gathered("on_worker"), 400, 20),
    "web": Load(gathered("plain"), 400, 5, has_pool=True),
    "children": Load(children, 1000, 3),
    "timers": Load(timers, 1000, 3),
    "signals": Load(signals, 1000, 3),
    "failover": Load(interrupted(restarts=False), 1000, 3),
    "restart": Load(interrupted(restarts=True), 1000, 3),
}
"""In ``web``, the first node is embedded beside 8 busy threads, and so is the pool."""


# -- measuring ------------------------------------------------------------------------------------


async def ask_status(cluster: Cluster, number: int, seconds: list[float], terms: dict) -> None:
    """Request the status from one node again and again, while that node is running."""
    while True:
        await asyncio.sleep(0.2)
        with suppress(fa.Unavailable):
            async with fa.connect(cluster.addresses[number]) as client:
                while number not in cluster.stopped:
                    began, process = time.monotonic(), cluster.nodes[number]
                    try:
                        groups = (await client.status()).groups
                    finally:
                        if process.poll() is None:  # otherwise the time includes its restart
                            seconds.append(time.monotonic() - began)
                    for group in groups:
                        terms.setdefault(group.group, set()).add(group.term)
                    await asyncio.sleep(0.4)


async def measure(cluster: Cluster, load: Load, count: int, patience: float) -> list[str]:
    status_seconds, terms = [0.0], dict[int, set[int]]()
    async with fa.connect(cluster.addresses[0], connect_timeout=START_SECONDS_MAX) as client:
        async with asyncio.timeout(START_SECONDS_MAX):
            while not await is_complete(client, len(cluster.nodes)):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        await asyncio.sleep(1)
        watchers = [
            asyncio.create_task(ask_status(cluster, number, status_seconds, terms))
            for number in range(len(cluster.nodes))
        ]
        cluster.began = time.monotonic()
        try:
            async with asyncio.timeout(patience):
                await load.drive(cluster, client, count, load.milliseconds)
            duration = f"{time.monotonic() - cluster.began:.1f}"
        except (TimeoutError, fa.FlowactorError) as error:
            duration = f"{type(error).__name__} after {time.monotonic() - cluster.began:.0f}"
        for watcher in watchers:
            watcher.cancel()
        await asyncio.wait(watchers)
    executions = cluster.ledger("steps")
    elections = sum(max(seen) - min(seen) for seen in terms.values())
    repeated = len(executions) - len(set(executions))
    return [duration, str(repeated), f"{max(status_seconds):.2f}", str(elections)]


def cpu_seconds_alone(milliseconds: int) -> float:
    """The CPU time of one body's work in this process, which has no node."""
    began, count = time.thread_time(), 500 // milliseconds
    for _ in range(count):
        load_app.use_cache()
        work_on_rows(milliseconds)
    return (time.thread_time() - began) / count


def pool_seconds(count: int, milliseconds: int, *, web: bool) -> float:
    stop = threading.Event()
    if web:
        threading.Thread(target=serve_requests, args=(stop,)).start()
    began = time.monotonic()
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda number: load_app.body(str(number), milliseconds), range(count)))
    stop.set()
    return time.monotonic() - began


def run_load(name: str, scale: int, code: Path, chosen: argparse.Namespace) -> list[str]:
    load, web = LOADS[name], name == "web"
    count = load.count * scale
    alone = cpu_seconds_alone(load.milliseconds)
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder:
        with ExitStack() as stack:
            cluster = Cluster(stack, Path(folder), chosen.nodes, code, web)
            if name == "worker":
                cluster.start_worker()
            duration, *others = asyncio.run(measure(cluster, load, count, chosen.patience))
        alone = (alone + cpu_seconds_alone(load.milliseconds)) / 2
        cpu = statistics.mean(map(float, cluster.ledger("cpu") or ["nan"])) / alone
        lock = max(map(float, cluster.ledger("lock")), default=0)
        os.environ["LEDGERS"], has_pool = folder, load.has_pool and not chosen.no_pool
        load_app.FIRST_CALL.acquire(blocking=False)  # the pool needs no thread that uses the lock
        pool = f"{pool_seconds(count, load.milliseconds, web=web):.1f}" if has_pool else ""
    size = f"{count:,} of {load.milliseconds} ms"
    return [name, size, duration, pool, *others, f"{cpu:.2f}", f"{lock:.2f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("loads", nargs="*", metavar="LOAD", help=", ".join(LOADS))
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--scales", type=int, nargs="+", default=[1, 10])
    parser.add_argument("--patience", type=float, default=300, help="seconds for one load")
    parser.add_argument("--no-pool", action="store_true", help="skip the pool of threads")
    parser.add_argument("--against", help="measure this commit or checkout instead")
    chosen = parser.parse_args()
    if unknown := set(chosen.loads) - LOADS.keys():
        parser.error(f"unknown load {unknown.pop()!r}. The loads are: {', '.join(LOADS)}")
    print(describe_machine())
    headings = ["load", "steps", "seconds", "pool", "repeated steps", "slowest status (s)"]
    headings += ["elections", "CPU time of bodies", "longest wait for a lock (s)"]
    print_table("Bursts", headings)
    with checkout(chosen.against or str(Path(__file__).parents[1])) as code:
        for name in chosen.loads or LOADS:
            for scale in chosen.scales if name != "failover" or chosen.nodes > 2 else ():
                print_row(*run_load(name, scale, code, chosen))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--embedded"]:
        embedded_node(*sys.argv[2:])
    else:
        main()
