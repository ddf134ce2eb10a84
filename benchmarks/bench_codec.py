"""CPU time to write a value and read it back, compared with pickle, and its growth with the size.

    python benchmarks/bench_codec.py [--quick] [--json]

"Steps" is the form of the arguments and results of steps. "Inputs" is the form of everything else.
The growth is the cost per byte at 1 MB divided by the cost per byte at 100 KB, so 1 is linear.
"""

import dataclasses
import datetime as dt
import json
import pickle
import time
import tracemalloc
from collections.abc import Callable
from typing import Any

import pydantic
from common import machine, options, versions
from rich.console import Console
from rich.table import Table

from flowactor.codec import decode_payload, encode_payload


class Line(pydantic.BaseModel):
    sku: str
    title: str
    quantity: int
    cents: int


class Order(pydantic.BaseModel):
    id: str
    lines: list[Line]


@dataclasses.dataclass
class Item:
    sku: str
    title: str
    quantity: int
    cents: int


def rows(count: int) -> list[dict[str, Any]]:
    """Each row takes about 90 bytes."""
    return [
        {
            "sku": f"SKU-{n:06}",
            "title": f"Green tea, loose leaves, box {n}",
            "quantity": n,
            "cents": 450,
        }
        for n in range(count)
    ]


NOON = dt.datetime(2027, 1, 1, 12, tzinfo=dt.UTC)
KINDS: dict[str, tuple[Any, Callable[[int], Any]]] = {
    "Pydantic models": (Order, lambda n: Order(id="1", lines=[Line(**row) for row in rows(n)])),
    "dataclasses": (list[Item], lambda n: [Item(**row) for row in rows(n)]),
    "JSON trees": (dict, lambda n: {"id": "1", "lines": rows(n)}),
    "floats": (list[float], lambda n: [x / 7 for x in range(10 * n)]),
    "tuples, times and unions": (
        list[tuple[dt.datetime, int | str]],
        lambda n: [(NOON + dt.timedelta(x), x if x % 2 else "none") for x in range(3 * n)],
    ),
}
SIZES = {"1 KB": 11, "100 KB": 1100, "1 MB": 11_000}


def best_seconds(functions: list[Callable[[], object]], rounds: int) -> list[float]:
    """The lowest CPU time of each function, in alternating rounds."""
    best = [float("inf")] * len(functions)
    for _ in range(rounds):
        for index, function in enumerate(functions):
            began, calls = time.process_time(), 0
            while (spent := time.process_time() - began) < 0.02:
                function()
                calls += 1
            best[index] = min(best[index], spent / calls)
    return best


def measure(value: Any, hint: Any, rounds: int) -> dict[str, float]:
    def round_trip(*, compact: bool = True) -> object:
        return decode_payload(encode_payload(value, hint, "x", compact=compact), hint, "x")

    assert round_trip() == round_trip(compact=False) == value
    steps, inputs, pickled = best_seconds(
        [round_trip, lambda: round_trip(compact=False), lambda: pickle.loads(pickle.dumps(value))],  # noqa: S301
        rounds,
    )
    tracemalloc.start()
    round_trip()
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return {
        "bytes": len(encode_payload(value, hint, "x")),
        "microseconds": steps * 1e6,
        "steps_to_pickle": steps / pickled,
        "inputs_to_pickle": inputs / pickled,
        "peak_bytes": peak,
    }


def main() -> None:
    chosen = options(__doc__)
    table = Table(
        "values", "1 KB, us", "steps / pickle", "inputs / pickle", "time growth", "memory growth",
        caption="Ratios to pickle are for 1 KB, 100 KB and 1 MB.",
    )  # fmt: skip
    results = {}
    for name, (hint, make) in KINDS.items():
        rounds = 2 if chosen.quick else 7
        results[name] = {size: measure(make(n), hint, rounds) for size, n in SIZES.items()}
        small, medium, large = found = results[name].values()
        table.add_row(
            name,
            f"{small['microseconds']:.0f}",
            *(
                ", ".join(f"{each[key]:.1f}" for each in found)
                for key in ("steps_to_pickle", "inputs_to_pickle")
            ),
            *(
                f"{large[key] / large['bytes'] / (medium[key] / medium['bytes']):.2f}"
                for key in ("microseconds", "peak_bytes")
            ),
        )
    if chosen.json:
        print(json.dumps({"machine": machine(), "versions": versions(), "rows": results}))
    else:
        Console().print(table)


if __name__ == "__main__":
    main()
