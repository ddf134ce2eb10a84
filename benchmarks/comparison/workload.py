"""The program that ``bench_steps.py`` and ``bench_peers.py`` measure, independent of any engine.

A run passes one value through five steps. Each step returns a copy with one change, and the caller
checks the result. The ``system_*.py`` scripts implement this on one engine each. They run in
processes of their own, and take orders from ``rounds.py`` as JSON lines.
"""

import asyncio
import copy
import json
import os
import socket
import sqlite3
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pydantic

from comparison import shapes

STEPS = 5
WAIT_SECONDS = 0.005
WORK_MILLISECONDS = 3
COPIES_PER_MILLISECOND = 24
WARM_UP_SECONDS = 0.4
FIRST_WARM_UP_RUNS = 50
"""Engines fill caches and pools during their first runs, and flowactor checks them more closely."""
FIRST_WARM_UP_SECONDS_MAX = 1.5
START_SECONDS_MAX = 120
SETTLE_SECONDS_MAX = 10
SETTLED_CORES = 0.3
"""A system has finished starting when it uses less than this share of a core."""


class Line(pydantic.BaseModel):
    sku: str
    title: str
    quantity: int
    cents: int


class Order(pydantic.BaseModel):
    id: str
    customer: str
    stage: int
    lines: list[Line]


def order_of(lines: int) -> Order:
    """An order with about 100 bytes of JSON per line."""
    return Order(
        id="order-000001",
        customer="ada@example.com",
        stage=0,
        lines=[
            Line(
                sku=f"SKU-{n:06}", title=f"Arabica coffee beans, bag {n:06}", quantity=n, cents=950
            )
            for n in range(lines)
        ],
    )


def rows_of(count: int) -> list[dict[str, Any]]:
    return order_of(count).model_dump()["lines"]


def work_on_rows(milliseconds: int) -> int:
    """Query some rows, and work on them in Python for about this long on an idle core."""
    query = "with recursive n(i) as (select 1 union select i + 1 from n limit 10) select i from n"
    with closing(sqlite3.connect(":memory:")) as database:
        numbers = [number for (number,) in database.execute(query)]
    rows = [{"id": number, "tags": ["a", "b"], "owner": {"id": number}} for number in numbers]
    return sum(len(copy.deepcopy(rows)) for _ in range(COPIES_PER_MILLISECOND * milliseconds))


def next_integer(number: int) -> int:
    return number + 1


def next_order(order: Order) -> Order:
    return order.model_copy(update={"stage": order.stage + 1})


def next_dict(order: dict[str, Any]) -> dict[str, Any]:
    return order | {"stage": order["stage"] + 1}


def next_rows(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return rows[1:] + rows[:1]


def next_bytes(data: bytes) -> bytes:
    return data[1:] + data[:1]


@dataclass(frozen=True)
class Value:
    """A kind of value: how to make one, and the body of the steps that pass it on."""

    title: str
    make: Callable[[], Any]
    advance: Callable[[Any], Any]
    is_large: bool = False
    does_work: bool = False
    """The steps also wait for a server, query some rows, and work on them."""
    merge: Callable[[Any, Any], Any] | None = None
    """If set, the value never leaves the run. Its first step makes it, and the run merges the
    result of each further step into it. Only flowactor's nodes and DBOS run these.
    """

    @property
    def hint(self) -> Any:
        return next(iter(self.advance.__annotations__.values()))


def replaced(_value: Any, result: Any) -> Any:
    return result


def summary(value: Any) -> str:
    return repr(value[-1] if isinstance(value, list) else value["items"][-1])


VALUES = {
    "integer": Value("integer", int, next_integer),
    "model": Value("1 KB model", lambda: order_of(10), next_order),
    "work": Value("1 KB model, real work", lambda: order_of(10), next_order, does_work=True),
    "dict": Value("1 KB dict", lambda: order_of(10).model_dump(), next_dict),
    "bytes": Value("100 KB of bytes", lambda: os.urandom(100_000), next_bytes, is_large=True),
    "rows": Value("1,000 rows (100 KB)", lambda: rows_of(1000), next_rows, is_large=True),
    "large-model": Value("100 KB model", lambda: order_of(1000), next_order, is_large=True),
    "bytes-1mb": Value("1 MB of bytes", lambda: os.urandom(10**6), next_bytes, is_large=True),
    "rows-1mb": Value("10,000 rows (1 MB)", lambda: rows_of(10_000), next_rows, is_large=True),
    "chat": Value(
        "chat", shapes.conversation, shapes.reply, is_large=True, merge=lambda x, y: [*x, y]
    ),
    "api": Value("api", shapes.response, shapes.rescore, is_large=True, merge=replaced),
    "records": Value("records", shapes.invoices, shapes.remind, is_large=True, merge=replaced),
    "query": Value("query", shapes.query_result, shapes.count, is_large=True, merge=lambda x, _: x),
}
PASSED = {name: value for name, value in VALUES.items() if not value.merge}
"""The values that are the argument and the result of a run."""
STYLES = ("async", "plain")
"""Whether steps are declared with ``async def`` or ``def``."""


def declared(function: Any, name: str, hint: Any) -> Any:
    """Give a function of one ``value`` the name and the type hints of a hand-written one."""
    function.__name__ = function.__qualname__ = name.replace("-", "_")
    function.__annotations__ = {"value": hint, "return": hint}
    return function


def step_function(name: str, style: str) -> Any:
    """The undecorated step for a kind of value."""
    advance, does_work = VALUES[name].advance, VALUES[name].does_work

    async def asynchronous(value):
        if does_work:
            await asyncio.sleep(WAIT_SECONDS)
            work_on_rows(WORK_MILLISECONDS)
        return advance(value)

    def plain(value):
        if does_work:
            time.sleep(WAIT_SECONDS)
            work_on_rows(WORK_MILLISECONDS)
        return advance(value)

    function = plain if style == "plain" else asynchronous
    declared(function, f"{name}_{style}_step", VALUES[name].hint)
    function.__annotations__["return"] = advance.__annotations__["return"]
    return function


def first_step_function(name: str, style: str) -> Any:
    """The undecorated step that makes a value which has ``merge``."""

    async def asynchronous(value):  # noqa: ARG001
        return VALUES[name].make()

    def plain(value):  # noqa: ARG001
        return VALUES[name].make()

    function = declared(plain if style == "plain" else asynchronous, f"{name}_{style}_first", str)
    function.__annotations__["return"] = VALUES[name].hint
    return function


Execute = Callable[[str, str, Any], Awaitable[Any]]
"""Executes one run, given the name of its value, the style of its steps and its input."""


async def serve(execute: Execute) -> None:
    """Measure each case that arrives on standard input, until the input ends."""
    await settle()
    print(json.dumps({"ready": True}), flush=True)
    warm = set()
    while line := await asyncio.to_thread(sys.stdin.readline):
        order = json.loads(line)
        name, style, load = order["value"], order["style"], order["load"]
        run = checked_run(execute, name, style)
        is_large = VALUES[name].is_large
        if (name, style) not in warm and not is_large:
            warm.add((name, style))
            await repeat(run, 8, FIRST_WARM_UP_SECONDS_MAX, FIRST_WARM_UP_RUNS)
        await repeat(run, 1 if is_large else load, min(WARM_UP_SECONDS, order["seconds"]))
        print(json.dumps(await measure(run, load, order["seconds"])), flush=True)


async def settle() -> None:
    """Wait for the background work that servers do after they have begun to answer."""
    pause = 0.4
    for _ in range(round(SETTLE_SECONDS_MAX / pause)):
        before = sum(process_tree().values())
        await asyncio.sleep(pause)
        if sum(process_tree().values()) - before < SETTLED_CORES * pause:
            return


def checked_run(execute: Execute, name: str, style: str) -> Callable[[], Awaitable[None]]:
    kind = VALUES[name]
    value = expected = kind.make()
    for _ in range(STEPS - bool(kind.merge)):
        expected = (kind.merge or replaced)(expected, kind.advance(expected))
    if kind.merge:
        value, expected = "", summary(expected)

    async def run() -> None:
        result = await execute(name, style, value)
        if type(result) is not type(expected) or result != expected:
            raise RuntimeError(f"wrong result for {name} with {style} steps: {result!r:.200}")

    return run


async def repeat(
    run: Callable[[], Awaitable[None]], load: int, seconds: float, runs_max: int = sys.maxsize
) -> list[float]:
    """Keep ``load`` runs in progress for ``seconds``, and return the duration of each run."""
    durations: list[float] = []
    end = time.perf_counter() + seconds

    async def caller() -> None:
        while (start := time.perf_counter()) < end and len(durations) < runs_max:
            await run()
            durations.append(time.perf_counter() - start)

    await asyncio.gather(*(caller() for _ in range(load)))
    return durations


async def measure(
    run: Callable[[], Awaitable[None]], load: int, seconds: float
) -> dict[str, float]:
    """CPU time and memory are those of this process and all the servers that it has started."""
    reset_peak_memory()
    cpu_before, start = sum(process_tree().values()), time.perf_counter()
    durations = await repeat(run, load, seconds)
    elapsed, tree = time.perf_counter() - start, process_tree()
    steps = len(durations) * STEPS
    return {
        "steps_per_second": steps / elapsed,
        "cpu_ms_per_step": (sum(tree.values()) - cpu_before) * 1000 / steps,
        "run_ms": statistics.median(durations) * 1000,
        "peak_mb": sum(map(peak_megabytes, tree)),
    }


def process_tree() -> dict[int, float]:
    """The CPU seconds of this process and of each descendant, with their finished children."""
    children, seconds = defaultdict(list), {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            fields = (path / "stat").read_text().rpartition(")")[2].split()
            children[int(fields[1])].append(int(path.name))
            seconds[int(path.name)] = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    tree = [os.getpid()]
    for pid in tree:
        tree += children[pid]
    return {pid: seconds[pid] for pid in tree}


def reset_peak_memory() -> None:
    for pid in process_tree():
        with suppress(OSError):
            Path(f"/proc/{pid}/clear_refs").write_text("5")


def peak_megabytes(pid: int) -> float:
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1000
    return 0.0


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


@contextmanager
def server(
    command: list[str], log: Path, stop_signal: int = 9, **options: Any
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a server during the block. If the block fails, show the end of the server's log."""
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options
        )
    try:
        yield process
    except Exception:
        print(f"{log.name}:", log.read_text(errors="replace")[-1500:], file=sys.stderr)
        raise
    finally:
        process.send_signal(stop_signal)
        process.wait()


def wait_until(what: str, attempt: Callable[[], object]) -> None:
    """Repeat ``attempt`` until it raises no ``OSError``."""
    deadline = time.monotonic() + START_SECONDS_MAX
    while True:
        try:
            attempt()
        except OSError as error:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{what} was not ready after {START_SECONDS_MAX} s") from error
            time.sleep(0.1)
        else:
            return


def wait_for_port(port: int) -> None:
    wait_until(f"port {port}", lambda: socket.create_connection(("127.0.0.1", port)).close())
