"""What the metrics cost a node that is busy with workflows, and what a scrape takes.

Every function that counts something is timed while 32 runs at once execute steps. What the timing
itself takes is measured before, and subtracted.

    python benchmarks/bench_metrics.py [--quick] [--json]
"""

import tempfile
import time
from functools import wraps
from pathlib import Path

import trio
from common import Row, options, report, row

import flowactor as fa
from flowactor.metrics.group_metrics import GroupMetrics
from flowactor.metrics.node_metrics import NodeMetrics
from flowactor.metrics.step_metrics import StepTotals

COUNTING = (
    (GroupMetrics, "stepped"),
    (GroupMetrics, "applied"),
    (NodeMetrics, "observe"),
    (StepTotals, "count"),
)
AT_ONCE = 32
CALIBRATING_CALLS = 100_000


@fa.step
async def add(left: int, right: int) -> int:
    return left + right


@fa.workflow(version=1)
class Sum:
    async def run(self, steps: int) -> int:
        total = 0
        for number in range(steps):
            total = await add(total, number)
        return total


class Timing:
    """Processor time spent in functions of the metrics. Calls inside of others count once."""

    def __init__(self) -> None:
        self.seconds, self.calls, self._depth = 0.0, 0, 0
        nothing = self._timed(lambda: None)
        for _ in range(CALIBRATING_CALLS):
            nothing()
        self._overhead = self.seconds / CALIBRATING_CALLS
        for owner, name in COUNTING:
            setattr(owner, name, self._timed(getattr(owner, name)))

    @property
    def net_seconds(self) -> float:
        return self.seconds - self.calls * self._overhead

    def _timed(self, function):
        @wraps(function)
        def timed(*args, **options):
            self._depth += 1
            begun = time.thread_time()
            try:
                return function(*args, **options)
            finally:
                self._depth -= 1
                if not self._depth:
                    self.seconds += time.thread_time() - begun
                    self.calls += 1

        return timed


async def measure(seconds: float) -> tuple[Row, Row]:
    timing = Timing()
    with tempfile.TemporaryDirectory() as folder:
        config = fa.NodeConfig(listen="127.0.0.1:0", data=Path(folder), bootstrap=True)
        async with fa.Node(fa.App([Sum]), config, embedded=False) as node:
            await node.client.execute(Sum.run, 10)
            timing.seconds = timing.calls = steps = 0
            begun, cpu = time.perf_counter(), time.process_time()

            async def work() -> None:
                nonlocal steps
                while time.perf_counter() < begun + seconds:
                    await node.client.execute(Sum.run, 20)
                    steps += 20

            async with trio.open_nursery() as nursery:
                for _ in range(AT_ONCE):
                    nursery.start_soon(work)
            elapsed = time.perf_counter() - begun
            share = timing.net_seconds / elapsed
            of_node = timing.net_seconds / (time.process_time() - cpu)
            name = f"counting: {share:.2%} of a core, {of_node:.2%} of the node's CPU"
            counting = Row(name, AT_ONCE, steps / elapsed, 0, 0, timing.net_seconds / steps * 1e6)
            times, cpu = [], time.process_time()
            for _ in range(100):
                start = time.perf_counter()
                node.metrics.text(await node.metrics.read())
                times.append(time.perf_counter() - start)
            cpu = time.process_time() - cpu
    return counting, row("scrape", 1, times, sum(times), cpu)


if __name__ == "__main__":
    chosen = options(__doc__)
    rows = trio.run(measure, 3 if chosen.quick else 15)
    report("the metrics of one node; operations are steps", "at once", rows, chosen)
