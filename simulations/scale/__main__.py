"""``python -m simulations.scale``: simulates clusters, counts their messages, bytes and syncs, and
compares these with the cost model. Exits with 1 if the model is wrong.
"""

import argparse
import sys
from collections.abc import Sequence

import attrs
from rich.console import Console
from rich.table import Table

from simulations.scale.measuring import measure
from simulations.scale.model import Costs, Shape, costs_of, deviations

SHAPES = (
    Shape(5, 3, 3),
    Shape(10, 6, 3),
    Shape(25, 15, 3),
    Shape(25, 15, 5),
    Shape(50, 30, 3),
    Shape(20, 4, 5, cores=4),
    Shape(80, 16, 5, cores=16),
)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m simulations.scale", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--nodes",
        type=int,
        default=max(shape.nodes for shape in SHAPES),
        help="skip larger clusters",
    )
    chosen = parser.parse_args()
    shapes = [shape for shape in SHAPES if shape.nodes <= chosen.nodes]
    found: list[Costs] = []
    wrong: list[str] = []
    for shape in shapes:
        print(f"{shape} ...", file=sys.stderr)
        found.append(measure(shape, chosen.seed))
        off = deviations(costs_of(shape), found[-1])
        wrong += [f"{shape}: {cost} is off by {share:+.1%}" for cost, share in off.items()]
    Console(width=160).print(_table(shapes, found))
    for complaint in wrong:
        print(complaint)
    return 1 if wrong else 0


def _table(shapes: Sequence[Shape], found: Sequence[Costs]) -> Table:
    """One row for each cost, one column for each shape."""
    table = Table(title="measured / predicted")
    table.add_column("nodes, groups x replicas", no_wrap=True)
    for shape in shapes:
        heading = f"{shape.nodes}, {shape.groups} x {shape.replicas}"
        table.add_column(heading, justify="right")
    predicted = [costs_of(shape) for shape in shapes]
    for field in attrs.fields(Costs):
        pairs = [
            (getattr(measured, field.name), getattr(expected, field.name))
            for measured, expected in zip(found, predicted, strict=True)
        ]
        cells = [f"{measured:,.5g} / {expected:,.5g}" for measured, expected in pairs]
        table.add_row(field.name.replace("_", " "), *cells)
    return table


if __name__ == "__main__":
    sys.exit(main())
