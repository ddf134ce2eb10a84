"""Three nodes under load, each limited to a quarter of a core.

The limit works as in a container: a process runs for 25 ms of every 100 ms. The table shows the
rate and the latency of runs with five steps. The line above it shows how often the cluster failed
over, how long its nodes were starved, and what they logged.

    python benchmarks/bench_cpu_limit.py [--quick] [--json]
"""

import re
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import trio
from common import Member, leader_of, members, options, progress, report, row
from member import member_main, timed_loop

import flowactor as fa

SHARE = 0.25
PERIOD_SECONDS = 0.1
COUNTERS = ("leader_changes", "step_retries", "cpu_starved_seconds", "problems")


@fa.step
async def add(number: int) -> int:
    return number + 1


@fa.workflow
class Five:
    async def run(self, number: int) -> int:
        for _ in range(5):
            number = await add(number)
        return number


async def counters(node: fa.Node, _: dict[str, Any]) -> dict[str, Any]:
    totals: Counter[str] = Counter()
    pattern = rf"^flowactor_({'|'.join(COUNTERS)})_total\S* (\S+)$"
    for name, value in re.findall(pattern, node.metrics.text({}), re.MULTILINE):
        totals[name] += float(value)
    return totals


def totals_of(cluster: list[Member]) -> Counter[str]:
    return sum((Counter(member.ask(order="counters")) for member in cluster), Counter())


@contextmanager
def limited(cluster: list[Member]) -> Iterator[None]:
    """Each process has periods of its own, as it would on another machine."""
    done = threading.Event()

    def limit(member: Member, phase: float) -> None:
        time.sleep(phase * PERIOD_SECONDS)
        while not done.is_set():
            member.process.send_signal(signal.SIGSTOP)
            time.sleep((1 - SHARE) * PERIOD_SECONDS)
            member.process.send_signal(signal.SIGCONT)
            time.sleep(SHARE * PERIOD_SECONDS)

    threads = [
        threading.Thread(target=limit, args=(member, number / len(cluster)))
        for number, member in enumerate(cluster)
    ]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        done.set()
        for thread in threads:
            thread.join()


async def load(addresses: list[str], runs: int, seconds: float) -> dict[str, Any]:
    async with fa.connect(",".join(addresses), request_timeout=90) as client:

        async def execute(number: int) -> None:
            assert await client.execute(Five.run, number) == number + 5

        return await timed_loop(runs, seconds, execute)


def main() -> None:
    chosen = options(__doc__ or "")
    rows = []
    with members(__file__, 3) as cluster:
        leader_of(cluster)
        addresses = [member.address for member in cluster]
        trio.run(load, addresses, 1, 1)
        for runs in (50, 1000):
            before = totals_of(cluster)
            with limited(cluster):
                result = trio.run(load, addresses, runs, 12 if chosen.quick else 60)
            changes = totals_of(cluster) - before
            progress(", ".join(f"{name}: {changes[name]:.0f}" for name in COUNTERS))
            rows.append(row("runs of 5 steps", runs, result["latencies"], result["elapsed"], None))
    report("Three nodes with a quarter of a core each", "runs at once", rows, chosen)


if __name__ == "__main__":
    if "--member" in sys.argv:
        member_main(fa.App([Five]), {"counters": counters}, embedded=False)
    else:
        main()
