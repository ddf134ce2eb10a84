"""Generated steps on one node, beside a thread pool that runs as many of them at once.

Each seed gives a mix of computing, sleeps, and the locks and pools of real libraries
(apps/mixed_steps.py). The node should reach at least two thirds of the pool's throughput, repeat no
step, and keep answering. Its time includes recording the steps, which the pool does not do.

    pip install cachetools django sqlalchemy
    python benchmarks/bench_pacing.py [SEED ...] [--rounds 3]
"""

import argparse
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, wait

from apps.mixed_steps import Mix
from support.common import describe_machine
from support.tables import print_row, print_table

import flowactor as fa

EXECUTIONS: list[int] = []


@fa.step(start_to_close=60)
def work(seed: int) -> None:
    EXECUTIONS.append(seed)
    Mix.of(seed).work()


@fa.workflow
async def load(seed: int, at_once: int, rounds: int) -> None:
    async def one_after_another() -> None:
        for _ in range(rounds):
            await work(seed)

    await fa.gather(*(one_after_another() for _ in range(at_once)))


def in_pool(mix: Mix) -> float:
    began = time.monotonic()
    with ThreadPoolExecutor(mix.at_once) as pool:
        list(pool.map(Mix.work, [mix] * (mix.at_once * mix.rounds)))
    return time.monotonic() - began


def on_node(seed: int, mix: Mix, status_seconds: list[float]) -> float:
    """Return the duration of the load, and note how long each status request takes meanwhile."""
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder:
        config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True)
        with fa.sync.Node(fa.App([load]), config) as node, ThreadPoolExecutor(1) as caller:
            node.client.execute(load, seed, 0, 0)
            began = time.monotonic()
            run = caller.submit(node.client.execute, load, seed, mix.at_once, mix.rounds)
            while wait([run], timeout=0.5).not_done:
                asked = time.monotonic()
                node.client.status()
                status_seconds.append(time.monotonic() - asked)
            run.result()
            return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", nargs="*", type=int, default=range(16), metavar="SEED")
    parser.add_argument("--rounds", type=int, default=1, help="the table has their median")
    chosen = parser.parse_args()
    print(describe_machine())
    headings = ["seed", "steps", "share of the pool's throughput", "repeated steps"]
    print_table("Generated steps", [*headings, "slowest status (s)"])
    for seed in chosen.seeds:
        mix = Mix.of(seed)
        mix.work()
        EXECUTIONS.clear()
        status_seconds = [0.0]
        share = statistics.median(
            in_pool(mix) / on_node(seed, mix, status_seconds) for _ in range(chosen.rounds)
        )
        repeated = len(EXECUTIONS) - chosen.rounds * mix.at_once * mix.rounds
        slowest = max(status_seconds)
        print_row(seed, mix, f"{share:.2f}", repeated, f"{slowest:.2f}")


if __name__ == "__main__":
    main()
