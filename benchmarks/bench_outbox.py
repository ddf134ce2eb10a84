"""Starts through the outbox of the SQLAlchemy integration, with one node in the same process.

It measures the transaction that a view pays for, the time from its commit until the run executes,
and how fast a backlog is started. Each round has a process of its own. It needs SQLAlchemy.

    python benchmarks/bench_outbox.py [--against COMMIT] [--rounds 5] [--database URL]
"""

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import sqlalchemy as sql
from common import checkout

import flowactor as fa
from flowactor.ext.sqlalchemy import Database

BACKLOG = 1000
SINGLE_STARTS = 30
BEGUN = threading.Semaphore(0)


@fa.step
def ship(order: int) -> None:  # noqa: ARG001
    """Tell the benchmark that a run has begun."""
    BEGUN.release()


def measure(folder: str, url: str) -> dict[str, float]:
    """One round."""
    engine = sql.create_engine(url or f"sqlite:///{folder}/db?timeout=30")
    db = Database(engine, metadata := sql.MetaData())
    metadata.drop_all(engine)
    metadata.create_all(engine)
    cpu = time.process_time()
    with engine.begin() as connection:
        for order in range(BACKLOG):
            db.start(connection, fa.call(ship.run, order), id=f"backlog-{order}")
    figures = {"CPU time of start(), in µs": (time.process_time() - cpu) / BACKLOG * 1e6}
    config = fa.NodeConfig(data=f"{folder}/node", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([ship, db.relay], schedules=[db.schedule]), config) as node:
        node.client.schedules.trigger(db.schedule)
        began, cpu = time.perf_counter(), time.process_time()
        for _ in range(BACKLOG):
            BEGUN.acquire()
        figures["backlog, runs per second"] = BACKLOG / (time.perf_counter() - began)
        figures["backlog, CPU time per run in µs"] = (time.process_time() - cpu) / BACKLOG * 1e6
        delays = []
        for order in range(SINGLE_STARTS):
            time.sleep(random.Random(order).uniform(0, 0.6))  # whole polls of either version
            with engine.begin() as connection:
                db.start(connection, fa.call(ship.run, order), id=f"single-{order}")
            began = time.perf_counter()
            BEGUN.acquire()
            delays.append(time.perf_counter() - began)
    return figures | {"commit to first step, in ms": statistics.mean(delays) * 1000}


def main() -> None:
    """Run alternating rounds, and print the medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", metavar="COMMIT", help="compare with a commit or a checkout")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--database", metavar="URL", default="", help="its outbox is deleted")
    parser.add_argument("--child", help=argparse.SUPPRESS)
    chosen, here = parser.parse_args(), Path(__file__).parents[1]
    if chosen.child:
        print(json.dumps(measure(chosen.child, chosen.database)))
        return
    with checkout(chosen.against or str(here)) as other:
        results: dict[Path, list[dict[str, float]]] = {here.resolve(): [], other: []}
        for _ in range(chosen.rounds):
            for code, rounds in results.items():
                with tempfile.TemporaryDirectory() as folder:
                    command = [sys.executable, __file__, "--child", folder]
                    command += ["--database", chosen.database]
                    environment = {**os.environ, "PYTHONPATH": str(code)}
                    rounds.append(json.loads(subprocess.check_output(command, env=environment)))
    print(f"{'':34}{'this code':>12}{chosen.against or '':>12}")
    for name in results[other][0]:
        medians = (statistics.median(x[name] for x in rounds) for rounds in results.values())
        print(f"{name:34}", *(f"{each:12.0f}" for each in medians), sep="")


if __name__ == "__main__":
    main()
