"""What a call costs from each kind of program, and a request to FastAPI with a node inside.

All programs call the same node, one call at a time, and take turns. The last column compares with a
call in the event loop of the node. The web application is that of ``docs/guides/embedding.md``,
under uvicorn; there, the last column compares with a request that does nothing.

    python benchmarks/bench_doors.py [--quick] [--json]
"""

import asyncio
import http.client
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path

import attrs
import trio
from common import Row, free_addresses, options, progress, report, row

import flowactor as fa
from flowactor.client.connection.request_sender import RequestSender

PROGRAMS = Path(__file__).parents[1] / "docs/examples/embedding"
NUMBERS = count()
Latencies = list[float]


async def timed(call: Callable[[], Awaitable[object]], seconds: float) -> Latencies:
    """The latency of each call, in whichever event loop awaits this."""
    latencies, end = [], time.perf_counter() + seconds
    while (start := time.perf_counter()) < end:
        await call()
        latencies.append(time.perf_counter() - start)
    return latencies


def timed_blocking(call: Callable[[], object], seconds: float) -> Latencies:
    latencies, end = [], time.perf_counter() + seconds
    while (start := time.perf_counter()) < end:
        call()
        latencies.append(time.perf_counter() - start)
    return latencies


def doors(node: fa.sync.Node) -> dict[str, Callable[[float], Latencies]]:
    """Each measures for some seconds."""
    client = node._node.client  # noqa: SLF001  # the async client of the same node
    read = client.variable("probe", int).read  # one request that costs the node very little

    async def inside(_: RequestSender, seconds: float) -> Latencies:
        return await timed(read, seconds)

    run_inside = client._sender.run_blocking  # noqa: SLF001  # users need no such thing
    return {
        "in the loop of the node": partial(run_inside, inside),
        "Trio": partial(trio.run, timed, read),
        "asyncio": lambda seconds: asyncio.run(timed(read, seconds)),
        "no event loop": partial(timed_blocking, node.client.variable("probe", int).read),
    }


@contextmanager
def web_application(folder: str) -> Iterator[http.client.HTTPConnection]:
    """A process that answers HTTP, and a connection to it."""
    web, node = free_addresses(2)
    host, port = web.split(":")
    command = ["uvicorn", "fastapi_node:web", "--host", host, "--port", port, "--no-access-log"]
    environment = os.environ | {"PYTHONPATH": str(PROGRAMS), "NODE": node}
    with subprocess.Popen(
        [sys.executable, "-m", *command], cwd=folder, env=environment, stderr=subprocess.DEVNULL
    ) as process:
        try:
            connection = http.client.HTTPConnection(web)
            while True:
                try:
                    connection.connect()
                    break
                except ConnectionRefusedError:
                    time.sleep(0.1)
            yield connection
        finally:
            process.send_signal(signal.SIGTERM)


def requests(connection: http.client.HTTPConnection) -> dict[str, Callable[[float], Latencies]]:
    def ask(method: str, path: str) -> None:
        connection.request(method, path)
        answer = connection.getresponse()
        answer.read()
        assert answer.status in {200, 404}, answer.status

    def start() -> str:
        name = f"/orders/tea-{next(NUMBERS)}"
        ask("POST", f"{name}?cents=450")
        return name

    routes = {
        "FastAPI: nothing": partial(ask, "GET", "/nothing"),
        "FastAPI: start a run": start,
        "FastAPI: start a run and wait for it": lambda: ask("GET", start()),
    }
    return {name: partial(timed_blocking, route) for name, route in routes.items()}


def compared(
    variants: dict[str, Callable[[float], Latencies]], rounds: int, seconds: float
) -> list[Row]:
    """Medians of all rounds, each compared with the first variant."""
    found: dict[str, list[Row]] = {name: [] for name in variants}
    for number in range(rounds):
        progress(f"round {number + 1} of {rounds} ...")
        for name, measure in variants.items():
            latencies = measure(seconds)
            found[name].append(row(name, 1, latencies, sum(latencies), None))
    base = next(iter(found.values()))
    rows = []
    for measured in found.values():
        middle = {
            name: statistics.median(getattr(one, name) for one in measured)
            for name in ("per_second", "p50_ms", "p99_ms")
        }
        added = [one.p50_ms - other.p50_ms for one, other in zip(measured, base, strict=True)]
        rows.append(attrs.evolve(measured[0], **middle, ratio=statistics.median(added)))
    return rows


def main() -> None:
    chosen = options(__doc__ or "")
    rounds, seconds = (3, 0.5) if chosen.quick else (15, 1.0)
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder:
        config = fa.NodeConfig(data=Path(folder), listen="127.0.0.1:0", bootstrap=True)
        with fa.sync.Node(fa.App([]), config) as node:
            rows = compared(doors(node), rounds, seconds)
    with (
        tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder,
        web_application(folder) as connection,
    ):
        rows += compared(requests(connection), rounds, seconds)
    report("bench_doors", "outstanding", rows, chosen, "ms added")


if __name__ == "__main__":
    main()
