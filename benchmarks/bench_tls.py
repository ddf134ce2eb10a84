"""What TLS costs: two clusters of 3 processes, one plain and one with certificates.

A client in this process loads them in turns, so that both meet the same noise. With TLS its role is
checked, too. Processor time is that of the nodes and the client together.

    python benchmarks/bench_tls.py [--quick] [--json]
"""

import sys
import tempfile
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import attrs
import trio
from common import Member, Row, leader_of, members, options, progress, report, row
from member import member_main, timed_loop

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.security.authority import Authority

TURN_SECONDS = 0.5


@fa.step
async def double(number: int) -> int:
    return 2 * number


@fa.workflow
class Doubles:
    async def run(self) -> list[int]:
        return [await double(number) for number in range(5)]


async def write(size: int, client: fa.Client, number: int) -> None:
    await client.variable(f"v{number}", bytes).set(bytes(size))


async def execute(client: fa.Client, _: int) -> None:
    await client.execute(Doubles.run)


LOADS = (
    ("writes", 1, partial(write, 8)),
    ("writes", 64, partial(write, 8)),
    ("runs of 5 steps", 32, execute),
    ("writes of 64 KiB", 8, partial(write, 65_536)),
)


@attrs.define
class Side:
    """One of the clusters, and what its turns have added up to."""

    nodes: Sequence[Member]
    client: fa.Client
    latencies: list[float] = attrs.Factory(list)
    elapsed: float = 0.0
    cpu: float = 0.0

    def _cpu_seconds(self) -> float:
        return time.process_time() + sum(node.cpu_seconds() for node in self.nodes)

    async def turn(self, load: int, operation) -> None:
        before = self._cpu_seconds()
        done = await timed_loop(load, TURN_SECONDS, partial(operation, self.client))
        self.cpu += self._cpu_seconds() - before
        self.latencies += done["latencies"]
        self.elapsed += done["elapsed"]

    def row(self, name: str, load: int) -> Row:
        return row(name, load, self.latencies, self.elapsed, self.cpu)


async def measure(plain, secure, certificate: Path, turns: int) -> list[Row]:
    rows = []
    async with (
        fa.connect(leader_of(plain).address) as first,
        fa.connect(leader_of(secure).address, tls=certificate) as second,
    ):
        for client in (first, second):
            await timed_loop(4, TURN_SECONDS, partial(execute, client))
        for name, load, operation in LOADS:
            progress(f"{name}, {load} at once ...")
            sides = Side(plain, first), Side(secure, second)
            for turn in range(turns):
                for side in reversed(sides) if turn % 2 else sides:
                    await side.turn(load, operation)
            base, tls = sides[0].row(f"{name}, plain", load), sides[1].row(f"{name}, TLS", load)
            rows += [base, attrs.evolve(tls, ratio=tls.per_second / base.per_second)]
    return rows


def main() -> None:
    chosen = options(__doc__)
    with tempfile.TemporaryDirectory() as name:
        folder, now_ns = Path(name), time.time_ns()
        authority = Authority.create(folder / "ca", "benchmark", 365, now_ns)
        for role in (Role.NODE, Role.OPERATOR):
            authority.issue(folder / role.value, Account("it", role), days=99, now_ns=now_ns)
        with members(__file__, 3) as plain, members(__file__, 3, [f"{name}/node"]) as secure:
            rows = trio.run(measure, plain, secure, folder / "operator", 4 if chosen.quick else 16)
    report("3 nodes and a client, without and with TLS", "at once", rows, chosen, "x plain")


if __name__ == "__main__":
    if "--member" in sys.argv:
        certificates = Path(sys.argv[5]) if sys.argv[5:] else None
        member_main(fa.App([Doubles]), {}, settings={"tls": certificates}, embedded=False)
    else:
        main()
