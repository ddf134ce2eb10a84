"""What large runs cost their interpreter: many waiting conditions, and queries of a large state.

python benchmarks/bench_interpreter.py [--quick] [--json]
"""

import time
from collections.abc import Callable
from functools import partial

from common import Row, options, report, row

import flowactor as fa
from flowactor.codec import encode_arguments
from flowactor.identity import RunId
from flowactor.limits import LEVEL
from flowactor.machine.events import RunStarted, SignalReceived
from flowactor.workflow import Interpreter, RunInfo

ITEMS = 100_000


@fa.workflow
class Crowd:
    def __init__(self) -> None:
        self.called: set[int] = set()
        self.items = list(range(ITEMS))

    async def run(self, waiters: int) -> None:
        async with fa.open_nursery() as nursery:
            for number in range(waiters):
                nursery.start_soon(fa.wait_condition, lambda number=number: number in self.called)

    @fa.signal
    def call(self, number: int) -> None:
        self.called.add(number)

    @fa.query
    def large(self) -> int:
        return sum(self.items)

    @fa.query
    def last(self) -> int:
        return self.items[len(self.items) - 1]


@fa.workflow
class Gates:
    async def run(self, waiters: int) -> None:
        self.gates = [fa.Semaphore(0) for _ in range(waiters)]
        async with fa.open_nursery() as nursery:
            for gate in self.gates:
                nursery.start_soon(gate.acquire)

    @fa.signal
    def call(self, number: int) -> None:
        self.gates[number].release()


def arguments(*numbers: int) -> bytes:
    return encode_arguments(numbers, {"number": int}, "arguments")


def measure(name: str, load: int, times: int, operation: Callable[[int], object]) -> Row:
    seconds = []
    for number in range(times):
        begun = time.process_time()
        operation(number)
        seconds.append(time.process_time() - begun)
    return row(name, load, seconds, sum(seconds), sum(seconds))


def main() -> None:
    chosen = options(__doc__ or "")
    waiters = 1000 if chosen.quick else 3000
    app = fa.App([Crowd, Gates])

    def start(name: str) -> Interpreter:
        run = Interpreter(app.find(name, 1), RunInfo(name, RunId("1"), name, 1, 0))
        run.activate(0, [RunStarted(arguments(waiters), LEVEL)])
        return run

    def signal(run: Interpreter, number: int) -> None:
        run.activate(0, [SignalReceived("call", arguments(number))])

    run, gates = start("Crowd"), start("Gates")
    rows = [
        measure("query of one item", ITEMS, 10, lambda _: run.query("last", arguments())),
        measure("query of a long list", ITEMS, 10, lambda _: run.query("large", arguments())),
        measure("signal that ends one wait", waiters, waiters, partial(signal, run)),
        measure("the same with semaphores", waiters, waiters, partial(signal, gates)),
    ]
    assert run.closed
    assert gates.closed
    report("bench_interpreter", "size", rows, chosen)


if __name__ == "__main__":
    main()
