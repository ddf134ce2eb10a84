"""Mutants of the descriptions of values."""

from typing import Final

from attrs import asdict, evolve, frozen

import flowactor as fa
from flowactor.codec.changes import envelope as description_envelope
from flowactor.codec.payloads import context as payload_context
from flowactor.codec.payloads import decoder
from flowactor.levels import DESCRIBED_VALUES
from flowactor.limits import LEVEL
from flowactor.simulation.scenario import Scenario, Start
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.scenarios import dicts_in_any_order
from simulations.type_descriptions import RUNS, Saving, Wallet, with_type_descriptions


@frozen(kw_only=True)
class _BeforeDescriptions(Scenario):
    """A scenario whose old nodes start at the last level that cannot read descriptions.

    Ordinary old nodes are at most three levels behind ``LEVEL``, which is too recent for that.
    """

    def level_of(self, node: int, life: int) -> int:
        is_old = super().level_of(node, life) < LEVEL
        return DESCRIBED_VALUES - 1 if is_old else LEVEL


@fa.workflow
class FixedSaving:
    """Takes no arguments, so that the first described value from outside the run is a step's.

    Otherwise, the checker would catch a mutant at the start request, before any step has run.
    """

    async def run(self) -> Wallet:
        return await Saving().run(RUNS)


def _wallets(seed: int) -> Scenario:
    scenario = with_type_descriptions(evolve(swarm.draw(seed), acts=(), old=(1,), invariants=()))
    starts = tuple(
        Start(act.at, "FixedSaving", f"wallet/{number}") for number, act in enumerate(scenario.acts)
    )
    scenario = evolve(scenario, app=fa.App([FixedSaving]), acts=starts)
    return _BeforeDescriptions(**asdict(scenario, recurse=False))


TYPE_DESCRIPTIONS: Final = Workload(_wallets)


@mutant(
    description_envelope.without_descriptions,
    rule="old_nodes_read_values",
    workload=TYPE_DESCRIPTIONS,
)
def step_results_keep_their_description(original: Original, data: bytes, nesting: int = 0) -> bytes:
    """What a step has produced enters the log of a group with old nodes as it is."""
    return data


@mutant(payload_context.level_in_effect, rule="old_nodes_read_values", workload=TYPE_DESCRIPTIONS)
def old_runs_describe_values(original: Original, _otherwise: int) -> int:
    """Workflow code ignores the level at which its run started."""
    return LEVEL


@mutant(
    decoder.takes_any_order,
    rule="dict_fits_in_any_order",
    workload=scripted(dicts_in_any_order.STORY),
)
def only_sorted_dicts_fit(_original: Original) -> bool:
    """A dict for a class is dropped unless its keys are sorted."""
    return False
