"""How long a caller waits for ``enqueue`` and ``aenqueue``, with and without Django.

The node is another process. Each task is delayed by an hour, so that none runs meanwhile. The
outboxes are in SQLite, in WAL mode. Every call is synced to disk, by the node or by SQLite. The CPU
time is the caller's. This needs Django 6 and SQLAlchemy.

    python benchmarks/bench_enqueue.py [--calls 200] [--rounds 3]
"""

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from support.programs import free_ports

import flowactor as fa

PAUSE_SECONDS = 0.5
"""Lets the relay deliver the rows of one case before the next begins."""


def cases(site: Any) -> dict[str, Callable[[], Any]]:
    from sqlalchemy.orm import Session

    later = datetime.now(UTC) + timedelta(hours=1)
    django_task = site.django_task.using(run_after=later)
    plain, with_database = (
        x.using(delay=later) for x in (site.plain_task, site.task_with_database)
    )

    def in_session() -> None:
        with Session(site.engine) as session, session.begin():
            with_database.using(session=session).enqueue("ada")

    return {
        "Django, `enqueue`": lambda: django_task.enqueue("ada"),
        "Django, `aenqueue`": lambda: django_task.aenqueue("ada"),
        "`enqueue`": lambda: plain.enqueue("ada"),
        "`aenqueue`": lambda: plain.aenqueue("ada"),
        "`enqueue`, in an app with a database": lambda: with_database.enqueue("ada"),
        "`aenqueue`, in an app with a database": lambda: with_database.aenqueue("ada"),
        "`enqueue` with a session, and its commit": in_session,
    }


def time_calls(function: Callable[[], Any], count: int) -> list[float]:
    times = []
    for _ in range(count):
        began = time.perf_counter()
        function()
        times.append(time.perf_counter() - began)
    return times


async def time_async_calls(function: Callable[[], Awaitable[Any]], count: int) -> list[float]:
    times = []
    for _ in range(count):
        began = time.perf_counter()
        await function()
        times.append(time.perf_counter() - began)
    return times


def measure(site: Any, calls: int, rounds: int) -> None:
    """Print the median of the rounds. An additional first round warms up."""
    results = defaultdict(list)
    for _ in range(rounds + 1):
        for name, function in cases(site).items():
            cpu = time.process_time()
            if "aenqueue" in name:
                times = asyncio.run(time_async_calls(function, calls))
            else:
                times = time_calls(function, calls)
            results[name].append((statistics.median(times), (time.process_time() - cpu) / calls))
            time.sleep(PAUSE_SECONDS)
    print("| call | median in ms | CPU time in ms |\n| --- | --- | --- |")
    for name, figures in results.items():
        waited, cpu = (1000 * statistics.median(each) for each in zip(*figures[1:], strict=True))
        print(f"| {name} | {waited:.2f} | {cpu:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--calls", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=3)
    chosen = parser.parse_args()
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with tempfile.TemporaryDirectory() as folder:
        os.environ |= {"FOLDER": folder, "FLOWACTOR_CONNECT": address}
        from apps import enqueue_site as site
        from django.core.management import call_command

        call_command("migrate", verbosity=0)
        with site.engine.connect() as connection:
            connection.exec_driver_sql("PRAGMA journal_mode=WAL")
        site.metadata.create_all(site.engine)
        command = [sys.executable, "-m", "flowactor", "node", "--app=apps.enqueue_site:app"]
        command += ["--bootstrap", f"--data={folder}/node", f"--listen={address}"]
        with subprocess.Popen(command, cwd=Path(__file__).parent, stdout=sys.stderr) as node:
            try:
                with fa.sync.connect(address, connect_timeout=60) as client:
                    client.status()
                measure(site, chosen.calls, chosen.rounds)
            finally:
                node.terminate()


if __name__ == "__main__":
    main()
