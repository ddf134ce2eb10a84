"""Mutants of the descriptions of values."""

from typing import Final

from attrs import evolve

from flowactor.codec.changes import envelope as description_envelope
from flowactor.codec.payloads import context as payload_context
from flowactor.limits import LEVEL
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.wallets import with_wallets

WALLETS: Final = Workload(
    lambda seed: with_wallets(evolve(swarm.draw(seed), acts=(), old=(1,), invariants=()))
)


@mutant(description_envelope.without_descriptions, rule="old_nodes_read_values", workload=WALLETS)
def step_results_keep_their_description(original: Original, data: bytes, nesting: int = 0) -> bytes:
    """What a step has produced enters the log of a group with old nodes as it is."""
    return data


@mutant(payload_context.level_in_effect, rule="old_nodes_read_values", workload=WALLETS)
def old_runs_describe_values(original: Original, _otherwise: int) -> int:
    """Workflow code ignores the level at which its run started."""
    return LEVEL
