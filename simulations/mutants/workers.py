"""Mutants of workers: what they adopt, their slots and leases, and the offers that they get."""

import math
from random import Random
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.workers.connected import WorkerPool
from flowactor.cluster.workers.offers import Offers
from flowactor.machine.interaction.heartbeats import StepProgress
from flowactor.simulation.faults import Crash, WorkerPartition
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.steps import TakenSlots
from flowactor.worker import bodies
from flowactor.worker.bodies import WorkerBody
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.workers import PREFIX, check_workers, studio, with_workers


def _only_films(scenario: Scenario, depth: Depth) -> Scenario:
    return with_workers(evolve(scenario, acts=(), invariants=()), depth)


def _one_film(seed: int, frames: int = 3, **settings: Any) -> Scenario:
    start = Start(0.5, "Film", f"{PREFIX}0-{frames}", (frames,))
    return Scenario(app=studio, seed=seed, acts=(start,), invariants=(check_workers,), **settings)


def _owner_crashes(seed: int) -> Scenario:
    at = round(Random(seed).uniform(1, 2), 3)
    return _one_film(seed, nodes=1, seconds=3.0, faults=(Crash(1, at, at + 0.1),))


def _workers_are_cut_off(seed: int) -> Scenario:
    faults = tuple(WorkerPartition(worker, at=2.0) for worker in ("gpu-1", "gpu-2"))
    return _one_film(seed, 20, nodes=1, faults=faults, worker_lease_seconds=1.0)


def _show_loses_its_owner(seed: int) -> Scenario:
    """The node is away for longer than the worker's lease."""
    return Scenario(
        app=studio,
        seed=seed,
        nodes=1,
        seconds=6.0,
        acts=(Start(0.5, "Show", "show"),),
        faults=(Crash(1, 2.0, 5.0),),
        invariants=(check_workers,),
        worker_lease_seconds=0.5,
    )


WORKERS: Final = Workload(lambda seed: _only_films(swarm.draw(seed), Depth.CORE))
MOVING_WORKERS: Final = Workload(
    lambda seed: _only_films(Scenario(app=studio, seed=seed, seconds=6.0), Depth.NODE), Depth.NODE
)
BUSY_WORKER: Final = Workload(lambda seed: _one_film(seed, nodes=1, seconds=1.0, worker_slots=1))


@mutant(bodies.is_adoptable, rule="adopts_only_whole_bodies", workload=WORKERS)
def worker_adopts_a_cancelled_body(original: Original, body: WorkerBody) -> bool:
    """The next attempt takes over a body that has timed out and is still cleaning up."""
    return not (body.has_failed or body.has_streamed)


@mutant(bodies.is_adoptable, rule="adopts_only_whole_bodies", workload=Workload(_owner_crashes))
def worker_adopts_a_body_that_streamed(original: Original, body: WorkerBody) -> bool:
    """A new owner takes over a body whose stream values may have died with the old owner."""
    return not (body.has_failed or body.is_cancelled)


@mutant(
    StepProgress.await_adoption, rule="single_attempt", workload=Workload(_show_loses_its_owner)
)
def lost_single_attempt_starts_again(
    original: Original, runner: Any, run_id: Any, step: Any
) -> None:
    """A new owner starts the body of a single attempt again if it cannot adopt it."""


@mutant(WorkerPool._on_beat, rule="only_the_holder_adopts", workload=Workload(_owner_crashes))
def any_worker_adopts(original: Original, pool: Any, link: Any, beat: Any) -> None:
    """Every worker claims every step, and the node believes it."""
    for remote in pool._repeated.values():
        remote.holder = None
    original(pool, link, evolve(beat, keys=tuple(pool._repeated)))


@mutant(bodies.lease_end, rule="body_ends_with_its_lease", workload=Workload(_workers_are_cut_off))
def unclaimed_body_runs_forever(original: Original, claimant: Any, lease: float) -> float:
    """A worker that has lost its nodes waits for a new owner without a time limit."""
    return math.inf


@mutant(bodies.Bodies.begin, rule="worker_keeps_its_slots", workload=BUSY_WORKER)
def worker_assigns_busy_slots(
    original: Original, all_bodies: Any, claimant: Any, begin: Any, taken: TakenSlots | None
) -> None:
    """A worker counts the slots of a body as free as soon as the body has begun."""
    if taken is not None:
        taken.keep(0)
    original(all_bodies, claimant, begin, taken)


@mutant(Offers.refill, rule="idle_worker_gets_work", workload=BUSY_WORKER, without=(Offers.widen,))
def waiting_steps_are_not_offered_again(
    original: Original, offers: Any, taker: Any, now: float
) -> None:
    """A step that finds all workers busy is never offered to them later."""
