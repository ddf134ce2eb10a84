"""Three nodes with two workers, retention, encryption and backups, under a steady load for hours.

Every run has five steps with a 1 KB order, of which a worker executes two. Each step waits, queries
SQLite and computes for some milliseconds, and each result is checked.

Closed runs are kept for five minutes, and a backup is made and verified every ten. Each minute, a
line shows the resident memory of each process and the size of one data directory. The exit code is
1 if a result was wrong, a request failed, a process ended, or the cluster reports a problem.

    python benchmarks/bench_soak.py [--minutes 120] [--rate 2]
"""

import argparse
import asyncio
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from system_flowactor import is_complete
from workload import (
    START_SECONDS_MAX,
    WAIT_SECONDS,
    WORK_MILLISECONDS,
    Order,
    free_ports,
    next_order,
    order_of,
    server,
    wait_for_port,
    work_on_rows,
)

import flowactor as fa

FLOWACTOR = (sys.executable, "-m", "flowactor")
BACKUP_MINUTES = 10


@fa.step
async def in_loop(order: Order) -> Order:
    await asyncio.sleep(WAIT_SECONDS)
    work_on_rows(WORK_MILLISECONDS)
    return next_order(order)


def in_thread(order: Order) -> Order:
    time.sleep(WAIT_SECONDS)
    work_on_rows(WORK_MILLISECONDS)
    return next_order(order)


on_node = fa.step(name="on_node")(in_thread)
on_worker = fa.step(name="on_worker", on="soak")(in_thread)


@fa.workflow
async def soak(order: Order) -> Order:
    for step in (on_node, on_worker, in_loop, on_worker, on_node):
        order = await step(order)
    return order


app = fa.App([soak, on_worker], loop="asyncio", retention=fa.Retention(completed=300))


def resident_mib(process: subprocess.Popen[bytes]) -> float:
    if process.poll() is not None:
        raise SystemExit(f"{process.args!r} ended with code {process.returncode}")
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) / 1024


async def command(*arguments: object) -> None:
    process = await asyncio.create_subprocess_exec(
        *FLOWACTOR, *map(str, arguments), stdout=subprocess.DEVNULL
    )
    if await process.wait():
        raise SystemExit(f"flowactor {arguments} failed")


async def back_up(store: Path, peers: str) -> None:
    await command("backup", "create", store, "--keep", 2, "--connect", peers)
    await command("backup", "verify", store)


async def one_run(client: fa.Client, number: int, seconds: list[float]) -> None:
    order, began = order_of(10).model_copy(update={"stage": number}), time.monotonic()
    if await client.execute(soak, order) != order.model_copy(update={"stage": number + 5}):
        raise SystemExit(f"run {number} has a wrong result")
    seconds.append(time.monotonic() - began)


async def drive(
    chosen: argparse.Namespace, folder: Path, peers: str, processes: list[subprocess.Popen[bytes]]
) -> None:
    async with fa.connect(peers) as client, asyncio.TaskGroup() as tasks:
        async with asyncio.timeout(START_SECONDS_MAX):
            while not await is_complete(client, 3):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        print("minute, runs, slowest run (s), MiB of 3 nodes and 2 workers, MiB on disk")
        began, per_minute = time.monotonic(), round(60 * chosen.rate)
        for minute in range(1, chosen.minutes + 1):
            seconds: list[float] = []
            for number in range((minute - 1) * per_minute, minute * per_minute):
                tasks.create_task(one_run(client, number, seconds))
                await asyncio.sleep(began + (number + 1) / chosen.rate - time.monotonic())
            if minute % BACKUP_MINUTES == 0:
                tasks.create_task(back_up(folder / "backups", peers))
            memory = " ".join(f"{resident_mib(each):.1f}" for each in processes)
            disk = sum(each.stat().st_size for each in (folder / "node-0").glob("*.db")) / 2**20
            slowest = max(seconds, default=float("inf"))
            print(f"{minute} {len(seconds)} {slowest:.2f} {memory} {disk:.0f}", flush=True)
        if problems := (await client.status()).problems:
            raise SystemExit(f"the cluster reports: {problems}")


def main(folder: Path) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=int, default=120)
    parser.add_argument("--rate", type=float, default=2, help="runs per second")
    chosen, keys = parser.parse_args(), folder / "keys.json"
    for action in ("add", "use"):
        asyncio.run(command("keys", action, keys, "k1"))
    ports = free_ports(3)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    peers = ",".join(addresses)
    node = ("node", "--bootstrap", f"--peers={peers}", f"--keys={keys}")
    commands = {
        f"node-{number}": (*node, f"--listen={address}", f"--data={folder / f'node-{number}'}")
        for number, address in enumerate(addresses)
    } | {f"worker-{number}": ("worker", f"--connect={peers}") for number in range(2)}
    with ExitStack() as stack:
        processes = [
            stack.enter_context(
                server(
                    [*FLOWACTOR, *arguments, "--app=bench_soak:app"],
                    folder / f"{name}.log",
                    cwd=Path(__file__).parent,
                )
            )
            for name, arguments in commands.items()
        ]
        for port in ports:
            wait_for_port(port)
        asyncio.run(drive(chosen, folder, peers, processes))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as temporary:
        main(Path(temporary))
