"""How fast the dashboard answers on a node with many runs, and how much it delays steps meanwhile.

Of the finished runs, 5% have failed. Of the waiting runs, 80% wait in a queue, 15% have a step that
waits in another queue, and 5% retry a failed step. Half of those in a queue belong to one tenant.
Filling takes a few minutes, so the data directory is kept and used again.

The node is a process of its own. While a page is loaded again and again, a client executes runs of
one step, one after another. A step is delayed if their time exceeds that in the first row.

    python benchmarks/bench_pages.py DIRECTORY [--finished 200000] [--waiting 20000]
"""

import argparse
import logging
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from hashlib import blake2b
from http.client import HTTPConnection
from pathlib import Path

import trio
from comparison.rounds import positive
from support.common import describe_machine, free_addresses, progress
from support.past import past
from support.tables import print_table

import flowactor as fa
from flowactor.cluster.group.compaction import Compaction
from flowactor.identity import RunId
from flowactor.machine.retention.attributes import Filing, encode_attributes

PAGES = (
    "/overview",
    "/overview?period=30d",
    "/",
    "/?status=running",
    "/?status=failing",
    "/?status=failed",
    "/?status=failed&q=@repaired=false",
    "/?q=tenant=t7",
    "/?q=file-19",
    "/?q=@error_type=KeyError",
    "/?q=queue=files",
    "/?q=@waiting_in=files",
    "/?q=@waiting_in=files+@key=big",
    "/?q=@running_in=files+@key=big",
    "/?q=@waiting_in=calls+@key=t7",
    "/?q=@running_in=calls",
    "/apply?action=cancel&q=@waiting_in=files+@key=big",
    "/run?id=file-1",
    "/run?id=open-1",
    "/run?id=open-22",
    "/run?id=flowactor.Queue/files",
    "/queues",
    "/queues?key=t1",
    "/schedules",
    "/actors",
    "/versions",
    "/workers",
    "/cluster",
)
LOADS = 5
TENANTS = 2000

files = fa.Queue("files", concurrency=12, per_key=2)
calls = fa.Queue("calls", rate=fa.Rate(1, per=86_400))


@fa.step
async def fetch() -> None:
    pass


@fa.step(retry=fa.RetryPolicy(initial_interval=86_400, maximum_interval=86_400))
async def clean() -> None:
    raise KeyError("amount")


@fa.workflow
async def load() -> None:
    pass


@fa.workflow
async def reject() -> None:
    raise KeyError("amount")


@fa.workflow
async def ingest(kind: str, key: str) -> None:
    if kind == "failing":
        await clean()
    elif kind == "step":
        await fetch.options(queue=calls, key=key)()
    await fa.sleep(1e8)


APP = fa.App([load, reject, ingest, fetch], queues=[files, calls])


def fill(config: fa.NodeConfig, directory: Path, finished: int, waiting: int) -> None:
    async def start(client: fa.Client, numbers: range) -> None:
        for number in numbers:
            kind = ("failing", "step", "step", "step", *["run"] * 16)[(number - 1) % 20]
            key = "big" if number % 2 else f"t{number // 2 % TENANTS}"
            place = {"queue": files, "key": key} if kind == "run" else {}
            await client.start(ingest, kind, key, id=f"open-{number}", **place)

    async def start_all(count: int) -> None:
        async with fa.Node(APP, config) as node, trio.open_nursery() as nursery:
            await node.client.execute(load, queue=files)
            for first in range(100):
                nursery.start_soon(start, node.client, range(first, count, 100))

    logging.disable(logging.WARNING)
    trio.run(start_all, 0)
    progress("finished runs ...")
    with past(directory, Compaction()) as written:
        for number in range(finished):
            name = f"file-{number}"
            run_id = RunId(blake2b(name.encode(), digest_size=16).hexdigest())
            filing = Filing(encode_attributes({"tenant": f"t{number % TENANTS}"}))
            written.start_run(name, run_id, APP.get("load" if number % 20 else "reject", 1), filing)
    progress("waiting runs ...")
    trio.run(start_all, waiting)


@contextmanager
def node(directory: Path, address: str, web: str) -> Iterator[None]:
    command = [sys.executable, "-m", "flowactor", "node", "--app", "bench_pages:APP", "--bootstrap"]
    command += ["--data", str(directory), "--listen", address, "--web", web]
    here, nowhere = Path(__file__).parent, subprocess.DEVNULL
    with subprocess.Popen(command, cwd=here, stdout=nowhere, stderr=nowhere) as process:
        try:
            while process.poll() is None:
                with suppress(OSError):
                    get(web, "/cluster")
                    break
                time.sleep(0.5)
            yield
        finally:
            process.terminate()


def get(web: str, page: str) -> None:
    connection = HTTPConnection(web, timeout=60)
    connection.request("GET", page)
    answer = connection.getresponse()
    answer.read()
    connection.close()
    if answer.status != 200:
        raise SystemExit(f"{page} has answered with the status {answer.status}")


def timed(work: Callable[..., object], *args: object) -> float:
    before = time.perf_counter()
    work(*args)
    return time.perf_counter() - before


def measure(client: fa.sync.Client, visit: Callable[..., object], *args: object) -> list[str]:
    """The median and the longest time of a visit, and of the runs meanwhile, in milliseconds."""
    with ThreadPoolExecutor(1) as pool:
        visits = pool.submit(lambda: [timed(visit, *args) for _ in range(LOADS)])
        runs = [timed(client.execute, fetch.run)]
        while not visits.done():
            time.sleep(0.01)
            runs.append(timed(client.execute, fetch.run))
    figures = (statistics.median, max)
    return [f"{figure(each) * 1000:.0f}" for each in (visits.result(), runs) for figure in figures]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="the node's data, which is filled if missing")
    parser.add_argument("--finished", type=positive, default=200_000)
    parser.add_argument("--waiting", type=positive, default=20_000)
    parser.add_argument("--page", action="append", help="measure only this page")
    options = parser.parse_args()
    directory, (address, web) = options.directory.resolve(), free_addresses(2)
    if not directory.exists():
        config = fa.NodeConfig(data=directory, listen=address, bootstrap=True)
        fill(config, directory, options.finished, options.waiting)
    print(describe_machine())
    with node(directory, address, web), fa.sync.connect(address) as client:
        for _ in range(100):  # the node first has to take over its open runs
            client.execute(fetch.run)
        rows = [["none", "", "", *measure(client, time.sleep, 0.5)[2:]]]
        rows += [[f"`{page}`", *measure(client, get, web, page)] for page in options.page or PAGES]
    headings = ["page", "median, ms", "longest, ms", "run: median, ms", "run: longest, ms"]
    print_table("Pages", headings, rows)


if __name__ == "__main__":
    main()
