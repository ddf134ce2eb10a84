"""Mutants of the values that activations share."""

from hashlib import blake2b
from typing import Final

from attrs import evolve

from flowactor.machine import input_digests, shared_values
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.large_values import with_documents
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload


def _draw(seed: int) -> Scenario:
    return with_documents(evolve(swarm.draw(seed), acts=(), old=(), invariants=()), Depth.CORE)


DOCUMENTS: Final = Workload(_draw)


@mutant(shared_values._locate, rule="shared_values_are_equal", workload=DOCUMENTS)
def similar_values_are_shared(original: Original, value: bytes, data: bytes, start: int) -> int:
    """A value is taken for an earlier one that only begins and ends in the same way."""
    found: int = original(value, data, start)
    return found if found >= 0 else data.find(value[:24], start)


@mutant(input_digests.digest_in_advance, rule="digest_matches_input", workload=DOCUMENTS)
def digest_of_raw_bytes(original: Original, arguments: bytes, level: int) -> bytes:
    """The digest of a large input depends on the order of its dicts."""
    return blake2b(arguments, digest_size=16).digest() if original(arguments, level) else b""
