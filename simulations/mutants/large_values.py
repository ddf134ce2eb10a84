"""Mutants of the values that activations share."""

from hashlib import blake2b
from typing import Any, Final

from attrs import evolve

from flowactor.machine.forks.plan_values import PlanValues
from flowactor.machine.values import input_digests, repeated_values, shared_values
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.large_values import with_large_values
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload


def _draw(seed: int) -> Scenario:
    return with_large_values(
        evolve(swarm.draw(seed), acts=(), old=(), invariants=()), Depth.CORE, share=1
    )


LARGE_VALUES: Final = Workload(_draw)


@mutant(shared_values.part_of, rule="shared_values_are_equal", workload=LARGE_VALUES)
def base_is_taken_from_the_start(original: Original, pieces: Any, offset: int, size: int) -> Any:
    """A reference to a base points at the start of a delta, not at the base that follows it."""
    pieces = list(pieces)
    is_end = offset + size == sum(piece[2] for piece in pieces)
    return original(pieces, 0 if is_end else offset, size)


@mutant(shared_values.outlives_base, rule="bases_outlive_deltas", workload=LARGE_VALUES)
def row_refers_to_earlier_block(original: Original, data: bytes, row: int) -> bool:
    """An actor deletes a block of history rows that later rows still refer to."""
    return False


@mutant(
    repeated_values.outlives_history, rule="outliving_values_have_no_base", workload=LARGE_VALUES
)
def result_carries_its_base(original: Original, holder: object) -> bool:
    """A run's result and next input are deltas, and keep the data of an earlier value."""
    return False


@mutant(PlanValues.row, rule="shared_values_are_equal", workload=LARGE_VALUES)
def fork_refers_to_the_wrong_row(
    original: Original, values: PlanValues, fact: Any, number: int
) -> Any:
    """The rows of a fork look for their bases one row too early."""
    return original(values, fact, number - 1)


@mutant(input_digests.digest_in_advance, rule="digest_matches_input", workload=LARGE_VALUES)
def digest_of_raw_bytes(original: Original, arguments: bytes, level: int) -> bytes:
    """The digest of a large input depends on the order of its dicts."""
    return blake2b(arguments, digest_size=16).digest() if original(arguments, level) else b""
