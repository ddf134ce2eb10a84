"""Single simplification steps for numbers, faults, client requests and clusters.

Each function yields candidates, the simplest first. All are lower in a well-founded order: fewer
cut links before fewer nodes on the sides, no end before an end, fewer decimals before smaller
numbers.

The shrinker tries these steps to reduce a failing simulation to a small example. A candidate may be
invalid, in which case the shrinker skips it. The *sides* of a partition are the sets of nodes that
can still reach each other.
"""

from collections.abc import Iterator
from itertools import combinations
from typing import Any, Final

from attrs import evolve, fields_dict

from flowactor.simulation.faults import (
    Crash,
    Disaster,
    Fault,
    Partition,
    PowerCut,
    SyncError,
    Wipe,
    WorkerPartition,
    nodes_of,
)
from flowactor.simulation.scenario import Act, Scenario

DECIMALS_MAX: Final = 6
SHRINKING: Final = (0.5, 0.75, 0.9)

Sides = tuple[tuple[int, ...], ...]


# -- numbers ------------------------------------------------------------------------------------


def rounder(value: float) -> Iterator[float]:
    """Numbers with fewer decimals, or with the same number of decimals and closer to 0."""
    digits = _decimals(value)
    candidates = [0.0]
    for fewer in range(digits):
        nearest = round(value, fewer)
        unit = 10.0**-fewer
        # Round in both directions: 1.26 gives 1 and 2, and then 1.3 and 1.2.
        opposite = nearest + unit if nearest < value else nearest - unit
        candidates += [nearest, round(opposite, fewer)]
    candidates += [round(value * share, digits) for share in SHRINKING]
    if not digits and abs(value) <= 10:
        candidates.append(value - 1 if value > 0 else value + 1)
    for candidate in dict.fromkeys(candidates):
        if (_decimals(candidate), abs(candidate)) < (digits, abs(value)):
            yield candidate


def _decimals(value: float) -> int:
    for digits in range(DECIMALS_MAX):
        if round(value, digits) == value:
            return digits
    return DECIMALS_MAX


# -- faults and acts ----------------------------------------------------------------------------


def simpler_faults(fault: Fault) -> Iterator[Fault]:
    """Simpler faults with a similar effect."""
    yield from _plainer(fault)
    until: float | None = getattr(fault, "until", None)
    if until is not None:
        yield _changed(fault, until=None)
    for at in rounder(fault.at):
        moved = {"at": at} if until is None else {"at": at, "until": _add(until, at - fault.at)}
        yield _changed(fault, **moved)
    if until is not None:
        for duration in rounder(_add(until, -fault.at)):
            yield _changed(fault, until=_add(fault.at, duration))
    for name in ("seconds", "odds", "rate", "place"):
        if name in fields_dict(type(fault)):
            for value in rounder(getattr(fault, name)):
                yield _changed(fault, **{name: value})


def _plainer(fault: Fault) -> Iterator[Fault]:
    """A simpler kind of fault, or the same kind with fewer targets."""
    match fault:
        case PowerCut(nodes=(node,)):
            yield Crash(node, fault.at, fault.until)
        case PowerCut(nodes=nodes):
            for node in nodes:
                yield evolve(fault, nodes=tuple(other for other in nodes if other != node))
        case Wipe(node=node):
            yield Crash(node, fault.at, fault.until)
        case WorkerPartition(nodes=nodes) if nodes:
            yield evolve(fault, nodes=())
        case SyncError(lasting=True):
            yield SyncError(fault.node, fault.at)
        case Partition(sides=sides):
            for simpler in _simpler_sides(sides):
                yield evolve(fault, sides=simpler)


def simpler_acts(act: Act) -> Iterator[Act]:
    """The same request by client 1, or at a rounder or earlier time."""
    if act.client != 1:
        yield evolve(act, client=1)
    for at in rounder(act.at):
        yield evolve(act, at=at)


def _changed(fault: Fault, **changes: Any) -> Fault:
    changed: Fault = evolve(fault, **changes)
    return changed


def _add(seconds: float, more: float) -> float:
    """Sum without floating-point noise."""
    return round(seconds + more, DECIMALS_MAX)


# -- partitions ---------------------------------------------------------------------------------


def _simpler_sides(sides: Sides) -> Iterator[Sides]:
    """Isolate one node, or merge two sides, if that cuts fewer links or names fewer nodes. Every
    node stays on some side.
    """
    everyone = tuple(sorted({node for side in sides for node in side}))
    candidates: list[Sides] = [
        ((node,), tuple(other for other in everyone if other != node)) for node in everyone
    ]
    for one, other in combinations(range(len(sides)), 2):
        rest = [side for index, side in enumerate(sides) if index not in (one, other)]
        candidates.append((*rest, tuple(sorted({*sides[one], *sides[other]}))))
    for candidate in candidates:
        if _cut_links(candidate) > 0 and _size(candidate) < _size(sides):
            yield candidate


def _size(sides: Sides) -> tuple[int, int]:
    return _cut_links(sides), sum(map(len, sides))


def _cut_links(sides: Sides) -> int:
    everyone = sorted({node for side in sides for node in side})
    return sum(
        not any(one in side and other in side for side in sides)
        for one, other in combinations(everyone, 2)
    )


# -- scenarios ----------------------------------------------------------------------------------


def without_later(scenario: Scenario, seconds: float) -> dict[str, Any]:
    """Fields to change so that the scenario ends at this moment."""
    faults = [fault for fault in scenario.faults if fault.at <= seconds]
    # A fault without an ``until`` stays unchanged. A later end is replaced by None, which is
    # simpler and means the end of the fault phase.
    keeps_end = [(getattr(fault, "until", None) or 0.0) <= seconds for fault in faults]
    return {
        "faults": tuple(
            fault if ended else _changed(fault, until=None)
            for fault, ended in zip(faults, keeps_end, strict=True)
        ),
        "acts": tuple(act for act in scenario.acts if act.at <= seconds),
    }


def without_nodes(scenario: Scenario, gone: tuple[int, ...]) -> dict[str, Any]:
    """Fields to change so that these nodes do not exist. The remaining nodes are renumbered, and
    faults that only concern removed nodes are dropped.
    """
    stay = [node for node in range(1, scenario.nodes + 1) if node not in gone]
    numbers = {node: number for number, node in enumerate(stay, 1)}
    faults = [_renumbered(fault, numbers) for fault in scenario.faults]
    return {
        "nodes": len(stay),
        "faults": tuple(fault for fault in faults if fault is not None),
        # ``core`` lists the nodes that are healed, and ``old`` the nodes with an older version.
        "core": tuple(numbers[node] for node in scenario.core if node in numbers),
        "old": tuple(numbers[node] for node in scenario.old if node in numbers),
    }


def _renumbered(fault: Fault, numbers: dict[int, int]) -> Fault | None:
    """Map the fault's nodes from old to new ``numbers``. Return None if it has no target left."""
    match fault:
        case PowerCut(nodes=nodes):
            remaining = tuple(numbers[node] for node in nodes if node in numbers)
            return evolve(fault, nodes=remaining) if remaining else None
        case Partition(sides=sides):
            renumbered_sides = (
                tuple(numbers[node] for node in side if node in numbers) for side in sides
            )
            distinct_sides = tuple(dict.fromkeys(side for side in renumbered_sides if side))
            return evolve(fault, sides=distinct_sides) if _cut_links(distinct_sides) else None
        # An empty ``nodes`` means all nodes, so a fault that loses its last node must be dropped.
        case WorkerPartition(nodes=nodes):
            remaining = tuple(numbers[node] for node in nodes if node in numbers)
            return evolve(fault, nodes=remaining) if remaining or not nodes else None
        # ``through`` lists the nodes that backups connect to.
        case Disaster(through=through):
            return evolve(fault, through=tuple(numbers[n] for n in through if n in numbers))
    if any(node not in numbers for node in nodes_of(fault)):
        return None
    names = [name for name in ("node", "source", "target") if hasattr(fault, name)]
    return _changed(fault, **{name: numbers[getattr(fault, name)] for name in names})
