"""Random faults of workers. They have their own stream of randomness, so the faults that a seed
draws for the nodes do not depend on whether the app has workers.
"""

import math
from collections.abc import Iterable, Sequence
from random import Random
from typing import Final

from flowactor.simulation.faults import (
    WORKER_KINDS,
    WorkerFault,
    WorkerPartition,
    overlap_on_a_worker,
)

COUNTS: Final = (0, 1, 1, 2, 3, 6)
SHORTEST_SECONDS: Final = 0.2


def draw_worker_faults(
    seed: int, workers: Sequence[str], *, nodes: int, kinds: Iterable[str], seconds: float
) -> tuple[WorkerFault, ...]:
    """Draw crashes, pauses and partitions of workers, sorted by time.

    Args:
        seed: source of randomness.
        workers: the names of the workers.
        nodes: number of nodes.
        kinds: permitted kinds of fault. Kinds that cannot strike a worker are ignored.
        seconds: length of the fault phase, in virtual time.
    """
    chance = Random(f"worker faults {seed}")
    classes = [WORKER_KINDS[kind] for kind in kinds if kind in WORKER_KINDS]
    faults: list[WorkerFault] = []
    for _ in range(chance.choice(COUNTS) if workers and classes else 0):
        cls, worker = chance.choice(classes), chance.choice(workers)
        at = min(round(chance.uniform(0, seconds), 3), seconds)
        until = round(at + SHORTEST_SECONDS * math.pow(50, chance.random()), 3)
        fault = cls(worker, at, until if until < seconds else None)
        if isinstance(fault, WorkerPartition) and nodes > 1 and chance.random() < 0.5:
            some = chance.sample(range(1, nodes + 1), chance.randint(1, nodes - 1))
            fault = WorkerPartition(worker, at, fault.until, tuple(sorted(some)))
        if not any(overlap_on_a_worker(fault, other) for other in faults):
            faults.append(fault)
    return tuple(sorted(faults, key=lambda fault: fault.at))
