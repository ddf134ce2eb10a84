"""The simulations that have to catch mutants, one scenario for each seed."""

from collections.abc import Callable
from random import Random
from typing import Final

from attrs import evolve, frozen

from flowactor.simulation.faults import (
    KINDS,
    BitFlip,
    Crash,
    DiskFull,
    DiskSlow,
    Fault,
    PowerCut,
    SyncError,
    end_of,
)
from flowactor.simulation.generate.client_load import draw_acts
from flowactor.simulation.generate.leader_churn import draw_traffic
from flowactor.simulation.generate.scenarios import draw_deviations, draw_fault_plan, draw_scenario
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.membership import (
    MembershipPlan,
    draw_changes,
    draw_orders,
    draw_shapes,
)
from simulations.mutants.errand_workflow import APP, PARTS, check_receipts, check_retry_waits
from simulations.scenario_test import ScenarioTest
from simulations.split_membership import NODES, draw_split_membership
from simulations.zones import with_machines_and_zones

SECONDS: Final = 6.0
CLUSTERS: Final = ((1, 2), (3, 0), (3, 0), (3, 1), (3, 2), (4, 1))
"""Founders and later joiners of ``CHANGING_CLUSTER``."""
SIZES: Final = (3, 3, 3, 3, 3, 5, 4, 2, 1)
"""Cluster sizes by frequency. Even and very small clusters have bugs of their own."""


@frozen
class Workload:
    """The simulations in which a mutant must be caught.

    Attributes:
        draw: returns the scenario for a seed.
        depth: the depth at which the scenario is simulated.
    """

    draw: Callable[[int], Scenario]
    depth: Depth = Depth.CORE


def scripted(test: ScenarioTest) -> Workload:
    """The scenario of a scenario test, with other seeds. For bugs that need a sequence of events
    which is too rare among generated ones.
    """
    return Workload(lambda seed: evolve(test.scenario, seed=seed), test.depth)


def _fixed_voters(seed: int) -> Scenario:
    scenario = draw_scenario(
        APP,
        seed,
        workflow="Errand",
        arguments=(PARTS,),
        nodes=Random(f"nodes {seed}").choice(SIZES),
        seconds=SECONDS,
        cancels=True,
        upgrades=True,
        invariants=(check_receipts,),
    )
    if not scenario.faults:
        return evolve(scenario, invariants=(check_receipts, check_retry_waits))
    return scenario


def _changing_voters(seed: int) -> Scenario:
    rng = Random(f"shapes {seed}")
    nodes = rng.choice((3, 4, 4, 5))
    scenario = draw_scenario(
        APP,
        seed,
        workflow="Errand",
        arguments=(PARTS,),
        nodes=nodes,
        upgrades=True,
        seconds=SECONDS,
        invariants=(check_receipts,),
    )
    return evolve(scenario, changes=draw_shapes(rng, nodes, SECONDS))


def _split_membership(seed: int) -> Scenario:
    plan = draw_split_membership(Random(f"quarrel {seed}"))
    return Scenario(
        app=APP,
        nodes=NODES,
        seed=seed,
        acts=plan.acts,
        faults=plan.faults,
        changes=plan.shapes,
        seconds=plan.seconds,
    )


def _changing_cluster(seed: int) -> Scenario:
    rng = Random(f"changing {seed}")
    plan = MembershipPlan(*rng.choice(CLUSTERS))
    kinds = tuple(KINDS) if rng.random() < 0.7 else ()
    faults = draw_fault_plan(seed, nodes=plan.machines, kinds=kinds, seconds=SECONDS)
    acts = draw_acts(Random(f"acts {seed}"), APP.get("Errand"), (PARTS,), seconds=SECONDS)
    changes = draw_changes(rng, plan, faults.faults, SECONDS)
    return Scenario(
        app=APP,
        nodes=plan.nodes,
        seed=seed,
        acts=faults.beside(acts),
        faults=faults.faults,
        changes=(*changes, *draw_orders(rng, plan, SECONDS)),
        seconds=SECONDS,
        sockets=False,
        deviations=draw_deviations(Random(f"deviations {seed}")),
        invariants=(check_receipts,),
    )


def _machines_and_zones(seed: int) -> Scenario:
    acts = draw_acts(Random(f"acts {seed}"), APP.get("Errand"), (PARTS,), seconds=SECONDS)
    plain = Scenario(app=APP, seed=seed, acts=acts, seconds=SECONDS, sockets=False)
    return with_machines_and_zones(evolve(plain, invariants=(check_receipts,)))


def _failing_disks(seed: int) -> Scenario:
    rng = Random(f"disks {seed}")
    faults: list[Fault] = []
    at, damaged = rng.uniform(0.5, 1.5), rng.randint(1, 3)
    while at < SECONDS - 1.5:
        at = round(at, 3)
        failure = _disk_failure(rng, damaged, at)
        damaged = 0 if any(isinstance(fault, BitFlip) for fault in failure) else damaged
        faults += failure
        at = max(end_of(fault, SECONDS) for fault in failure) + rng.uniform(0.1, 1.0)
    acts = draw_acts(Random(f"acts {seed}"), APP.get("Errand"), (PARTS,), seconds=SECONDS)
    writes = draw_traffic(rng, tuple(faults), SECONDS)
    return Scenario(
        app=APP,
        seed=seed,
        acts=tuple(sorted((*acts, *writes), key=lambda act: act.at)),
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
        seconds=max(SECONDS, *(fault.at for fault in faults)),
        sockets=False,
        deviations=draw_deviations(Random(f"deviations {seed}")),
        invariants=(check_receipts,),
    )


def _disk_failure(rng: Random, damaged: int, at: float) -> list[Fault]:
    """A disk fails on one node, and processes or machines restart soon after. Only the disk of node
    ``damaged`` may lose a bit; 0 stands for none.
    """
    node = rng.randint(1, 3)
    soon = round(at + rng.uniform(0.1, 1.0), 3)
    restarted = rng.choice(((node,), (1, 2, 3)))
    power = PowerCut(restarted, soon, round(soon + 0.3, 3))
    match rng.choice(("sync", "sync", "sync", "full", "power", "rot", "rot")):
        case "sync":  # the process is started again after a second, and then the power fails
            late = round(soon + 1.0, 3)
            return [SyncError(node, at), PowerCut(restarted, late, round(late + 0.3, 3))]
        case "full":
            return [DiskFull(node, at, soon), power]
        case "rot" if damaged:
            crash = Crash(damaged, soon, round(soon + 0.3, 3))
            fraction = rng.uniform(*rng.choice(((0, 1), (0.7, 1))))  # the newest data comes last
            return [BitFlip(damaged, round(fraction * 0.999, 3), at), crash]
        case _:  # with slow disks the power usually fails during a write
            return [*(DiskSlow(one, 0.1, at, soon) for one in restarted), power]


FIXED_VOTERS: Final = Workload(_fixed_voters)
"""1 to 5 nodes whose configuration never changes."""
CHANGING_VOTERS: Final = Workload(_changing_voters)
"""3 to 5 nodes; the voters change."""
SPLIT_MEMBERSHIP: Final = Workload(_split_membership)
"""Two leaders remove a voter each, without knowing of the other."""
SWARM: Final = Workload(swarm.draw)
"""The scenarios of ``simulations.swarm``. Their workflows wait for signals without a timeout."""
LATE_CODE: Final = Workload(lambda seed: evolve(swarm.draw_reshaping(seed), late_code=True))
"""Like ``SWARM``, but workflow code answers late, and some scenarios change the voters."""
CHANGING_CLUSTER: Final = Workload(_changing_cluster, Depth.NODE)
"""Whole nodes that join and leave, with groups that split and slots that move."""
MACHINES_AND_ZONES: Final = Workload(_machines_and_zones, Depth.NODE)
"""Machines with several processes join, while whole machines and zones fail."""
FAILING_DISKS: Final = Workload(_failing_disks, Depth.NODE)
"""Three whole nodes whose disks fail, fill up and lose bits, with power cuts."""
