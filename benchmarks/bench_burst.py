"""Bursts of large values, and of many small starts, against a cluster of real processes.

Each burst gets a new cluster. The table shows the highest peak memory of a node, the longest time
for which the event loop of a node was blocked, the slowest ``status`` request, the number of
elections, and how much each node wrote to its log, as a multiple of the input.

    python benchmarks/bench_burst.py [BURST ...] [--nodes N] [--count N] [--clients N] [--json]
"""

import argparse
import json
import logging
import os
import signal
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import trio
from common import Member, free_addresses, machine, progress, spawn, versions
from rich.console import Console
from rich.table import Table

import flowactor as fa

SIZE = 4_000_000
SMALL_STARTS = 3000
LOOK_SECONDS = 0.01
TIMEOUT_SECONDS = 120
later = fa.Queue("later", concurrency=1)


@fa.step
async def measure(document: bytes) -> int:
    return len(document)


@fa.step
async def download(size: int) -> bytes:
    return os.urandom(size)


@fa.workflow
async def upload(document: bytes) -> int:
    return await measure(document)


@fa.workflow
async def fetch(size: int) -> int:
    return len(await download(size))


@fa.workflow
async def count(numbers: list[int]) -> int:
    return len(numbers)


@fa.workflow
async def keep(document: bytes) -> int:
    await fa.sleep(3600)
    return len(document)


@fa.workflow
class Receiver:
    def __init__(self) -> None:
        self.size = 0

    @fa.signal
    def send(self, document: bytes) -> None:
        self.size += len(document)

    @fa.update
    def add(self, document: bytes) -> int:
        return len(document)

    async def run(self) -> None:
        await fa.sleep(3600)


app = fa.App([upload, fetch, count, keep, Receiver], queues=[later], release=1)

Send = Callable[[fa.Client, int, bytes], Awaitable[object]]
BURSTS: dict[str, Send] = {
    "starts": lambda client, _, data: client.execute(upload, data),
    "embedded": lambda client, _, data: client.execute(upload, data),
    "catch-up": lambda client, _, data: client.execute(upload, data),
    "lists": lambda client, _, data: client.execute(count, list(data[: len(data) // 4])),
    "queued": lambda client, _, data: client.start(keep, data, queue=later),
    "signals": lambda client, _, data: client.get_handle("r").signal(Receiver.send, data),
    "updates": lambda client, _, data: client.get_handle("r").update(Receiver.add, data),
    "results": lambda client, _, data: client.execute(fetch, len(data)),
    "variables": lambda client, number, data: client.variable(f"v{number}", bytes).set(data),
    "small": lambda client, _, __: client.execute(upload, b""),
}
"""``embedded`` is sent by the first node's process. During ``catch-up`` a follower is frozen."""


async def send_all(name: str, clients: list[fa.Client], number: int) -> dict[str, int]:
    """Send a burst, and count its outcomes."""
    outcomes: Counter[str] = Counter()
    data = os.urandom(SIZE)

    async def send(index: int) -> None:
        try:
            await BURSTS[name](clients[index % len(clients)], index, data)
            outcomes["ok"] += 1
        except fa.FlowactorError as error:
            outcomes[type(error).__name__] += 1

    async with trio.open_nursery() as nursery:
        for index in range(number):
            nursery.start_soon(send, index)
    return dict(outcomes)


# -- a node ---------------------------------------------------------------------------------------


async def serve(address: str, peers: str, data: str) -> None:
    """Run a node, and answer one line of JSON for each order."""
    stall = {"seconds": 0.0, "cpu_seconds": 0.0}

    async def watch_loop() -> None:
        while True:
            before, cpu = time.monotonic(), time.process_time()
            await trio.sleep(LOOK_SECONDS)
            stall["seconds"] = max(stall["seconds"], time.monotonic() - before - LOOK_SECONDS)
            stall["cpu_seconds"] = max(stall["cpu_seconds"], time.process_time() - cpu)

    config = fa.NodeConfig(
        data=Path(data),
        listen=address,
        peers=tuple(peers.split(",")),
        bootstrap=True,
        metrics="127.0.0.1:0",
    )
    async with fa.Node(app, config) as node:
        await node.client.variable("ready", bool).set(True)
        node.client._sender._home.start_soon(watch_loop)  # noqa: SLF001  # the engine's loop
        print(json.dumps({"ready": True}), flush=True)
        while line := await trio.to_thread.run_sync(sys.stdin.readline):
            order = json.loads(line)
            if order["order"] == "send":
                answer: dict[str, Any] = await send_all("embedded", [node.client], order["count"])
            else:
                answer = {**stall, "metrics": node.metrics_address}
                stall.update(seconds=0.0, cpu_seconds=0.0)
            print(json.dumps(answer), flush=True)
        os._exit(0)


# -- the driver -----------------------------------------------------------------------------------


def read(member: Member) -> dict[str, float]:
    """Return the figures of a node. Reading them resets the longest stall."""
    answer = member.ask(order="read")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{answer.pop('metrics')}/metrics", timeout=60) as page:
        lines = page.read().decode().splitlines()

    def total(metric: str) -> float:
        return sum(float(line.split()[-1]) for line in lines if line.startswith(metric))

    status = Path(f"/proc/{member.process.pid}/status").read_text()
    return answer | {
        "peak_mb": int(status.split("VmHWM:")[1].split()[0]) / 1024,
        "elections": total("flowactor_elections_total"),
        "written": total("flowactor_log_written_bytes_total"),
        "leads": total('flowactor_group_is_leader{group="1"}'),
    }


async def watch_status(client: fa.Client, seconds: list[float]) -> None:
    while True:
        before = time.monotonic()
        await client.cluster.view(everywhere=True)
        seconds.append(time.monotonic() - before)
        await trio.sleep(0.25)


async def burst(name: str, members: list[Member], chosen: argparse.Namespace) -> dict[str, Any]:
    """Send one burst, spread over all nodes, and return its row of the table."""
    number, status_seconds = SMALL_STARTS if name == "small" else chosen.count, [0.0]
    before = [read(member) for member in members]
    frozen = None
    if name == "catch-up" and len(members) > 1:
        frozen = next(m for m, seen in zip(members, before, strict=True) if not seen["leads"])
        frozen.process.send_signal(signal.SIGSTOP)
    addresses = [member.address for member in members if member is not frozen]
    async with AsyncExitStack() as stack:
        clients = []
        for index in range(chosen.clients):
            client = fa.connect(addresses[index % len(addresses)], request_timeout=TIMEOUT_SECONDS)
            clients.append(await stack.enter_async_context(client))
        await clients[0].start(Receiver.run, id="r")
        began = time.monotonic()
        async with trio.open_nursery() as watchers:
            watchers.start_soon(watch_status, clients[0], status_seconds)
            if name == "embedded":
                members[0].send(order="send", count=number)
                outcomes = await trio.to_thread.run_sync(members[0].answer)
            else:
                outcomes = await send_all(name, clients, number)
            watchers.cancel_scope.cancel()
    seconds = time.monotonic() - began
    if frozen is not None:
        frozen.process.send_signal(signal.SIGCONT)
        await trio.sleep(0.1)
        read(frozen)  # being frozen is not a stall
    for member in members:  # a read waits until the node has caught up
        async with fa.connect(member.address, request_timeout=TIMEOUT_SECONDS) as client:
            await client.get_handle("r").describe()
    after = [read(member) for member in members]
    return {
        "burst": name,
        "outcomes": outcomes,
        "seconds": round(seconds, 1),
        "peak MB": round(max(seen["peak_mb"] for seen in after)),
        "stall ms": round(1000 * max(seen["seconds"] for seen in after)),
        "stall CPU ms": round(1000 * max(seen["cpu_seconds"] for seen in after)),
        "status ms": round(1000 * max(status_seconds)),
        "elections": round(
            sum(a["elections"] - b["elections"] for a, b in zip(after, before, strict=True))
        ),
        "log / input": None
        if name == "small"
        else round(max(s["written"] for s in after) / number / SIZE, 1),
    }


def in_new_cluster(name: str, chosen: argparse.Namespace) -> dict[str, Any]:
    addresses, members = free_addresses(chosen.nodes), []
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as data:
        try:
            for index, address in enumerate(addresses):
                words = ["--member", address, ",".join(addresses), f"{data}/{index}"]
                command = [sys.executable, __file__, *words]
                members.append(Member(spawn(command), address, command))
            for member in members:
                member.answer()
            row = trio.run(burst, name, members, chosen)
            progress(json.dumps(row))
            return row
        finally:
            for member in members:
                member.process.kill()
                member.process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bursts", nargs="*", metavar="BURST", help=f"of: {', '.join(BURSTS)}")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--count", type=int, default=48, help="values of 4 MB in each burst")
    parser.add_argument("--clients", type=int, default=6, help="spread over all nodes")
    parser.add_argument("--quick", action="store_true", help="only a small burst of starts")
    parser.add_argument("--json", action="store_true", help="one JSON object instead of a table")
    chosen = parser.parse_args()
    if unknown := [name for name in chosen.bursts if name not in BURSTS]:
        parser.error(f"unknown burst {unknown[0]!r}: choose from {', '.join(BURSTS)}")
    if chosen.quick:
        chosen.bursts, chosen.count = chosen.bursts or ["starts"], 6
    rows = [in_new_cluster(name, chosen) for name in chosen.bursts or BURSTS]
    if chosen.json:
        facts = {"benchmark": "bench_burst", "machine": machine(), "versions": versions()}
        print(json.dumps(facts | {"rows": rows}))
        return
    table = Table(*rows[0], title="bench_burst")
    for row in rows:
        table.add_row(*("" if value is None else str(value) for value in row.values()))
    Console(width=None if sys.stdout.isatty() else 140).print(table)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--member"]:
        logging.getLogger("flowactor").setLevel(logging.ERROR)
        trio.run(serve, *sys.argv[2:])
    else:
        main()
