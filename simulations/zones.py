"""Tests clusters that grow by machines and by processes, while whole machines and zones fail."""

from random import Random
from typing import Final

from attrs import evolve

from flowactor.simulation.changes import MACHINES_MAX, Join
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario

ZONES: Final = "abc"


def with_machines_and_zones(scenario: Scenario) -> Scenario:
    """Replace the nodes, changes and faults of a scenario. Its workloads stay."""
    rng, seconds = Random(f"zones {scenario.seed}"), scenario.seconds
    founders = rng.choice((1, 3, 3))
    machine_of = {number: number for number in range(1, founders + 1)}
    zone_of = {number: ZONES[number - 1] for number in machine_of}
    joins = []
    for number in range(founders + 1, rng.randint(founders + 2, MACHINES_MAX) + 1):
        at = round(rng.uniform(0, seconds / 2), 3)
        machine = rng.choice(sorted(set(machine_of.values())))
        if rng.random() < 0.4:
            machine_of[number], zone_of[number] = number, rng.choice(ZONES)
            joins.append(Join(number, at))
        else:
            core = sum(each == machine for each in machine_of.values())
            machine_of[number], zone_of[number] = machine, zone_of[machine]
            joins.append(Join(number, at, (machine,), core, retires=rng.random() < 0.3))
    faults: list[Crash] = []
    at = rng.uniform(0.5, seconds / 2)
    while (until := at + rng.uniform(0.3, 3.0)) < seconds:
        victim, domain_of = rng.choice(sorted(machine_of)), rng.choice((machine_of, zone_of))
        struck = [number for number in sorted(domain_of) if domain_of[number] == domain_of[victim]]
        faults += [Crash(number, round(at, 3), round(until, 3)) for number in struck]
        at = until + rng.uniform(0.1, 3.0)
    return evolve(
        scenario,
        nodes=founders,
        zones=tuple(zone_of.values()),
        changes=tuple(sorted(joins, key=lambda join: join.at)),
        faults=tuple(faults),
        core=(),
        old=(),
    )
