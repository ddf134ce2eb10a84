"""What a step writes to disk, and its CPU time, for values of different sizes.

Each run has 5 steps that take the previous result and return a new value of the same size. The
bytes are those that the node passes to ``write`` system calls, which includes the write-ahead logs.
``--before CHECKOUT`` adds a node that runs the flowactor of another checkout. The nodes take turns.

    python benchmarks/bench_writes.py [--before CHECKOUT] [--quick] [--json]
"""

import json
import statistics
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from common import Member, machine, options, progress, spawn

LOADS = {"8 B": (8, 32, 320), "8 B, alone": (8, 1, 60), "1 KB": (1000, 32, 320)}
LOADS |= {"100 KB": (100_000, 4, 24)}
"""The size of a value, the runs at once, and the runs of one round."""


@contextmanager
def started(code: Path | None) -> Iterator[Member]:
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as data:
        script = str(Path(__file__).with_name("writing_node.py"))
        with spawn([sys.executable, script, data], code) as process:
            yield Member(process, "loopback", [])


def main() -> None:
    checkouts: dict[str, Path | None] = {"now": None}
    if "--before" in sys.argv:
        at = sys.argv.index("--before")
        checkouts = {"before": Path(sys.argv[at + 1]).resolve()} | checkouts
        del sys.argv[at : at + 2]
    chosen, rows = options(__doc__ or ""), []
    rounds = 3 if chosen.quick else 9
    for name, load in LOADS.items():
        progress(f"{name} ...")
        with ExitStack() as stack:
            nodes = {
                version: stack.enter_context(started(code)) for version, code in checkouts.items()
            }
            measured = [
                {version: node.ask(load=load) for version, node in nodes.items()}
                for _ in range(1 + rounds)
            ][1:]
        first = next(iter(nodes))
        for version in nodes:
            ratios = [each[version]["cpu_us"] / each[first]["cpu_us"] for each in measured]
            rows.append(
                {
                    "value": name,
                    "version": version,
                    "bytes": round(statistics.mean(each[version]["bytes"] for each in measured)),
                    "cpu_us": round(statistics.median(one[version]["cpu_us"] for one in measured)),
                    "cpu_ratio": round(statistics.median(ratios), 2),
                }
            )
    if chosen.json:
        print(json.dumps({"benchmark": "bench_writes", "machine": machine(), "rows": rows}))
        return
    print(f"{'value':12}{'version':8}{'bytes per step':>16}{'CPU us per step':>17}{'x CPU':>7}")
    for row in rows:
        print("{value:12}{version:8}{bytes:16,}{cpu_us:17,}{cpu_ratio:7}".format(**row))


if __name__ == "__main__":
    main()
