"""Mutants of idempotency keys."""

from typing import Any, Final

from attrs import evolve

from flowactor.machine.interaction.signal_ids import SignalIds
from flowactor.machine.interaction.updates import Updates
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.tills import with_tills


def _draw(seed: int, depth: Depth) -> Scenario:
    return with_tills(evolve(swarm.draw(seed), acts=(), old=(), invariants=()), depth)


TILLS: Final = Workload(lambda seed: _draw(seed, Depth.CORE))
MOVING_TILLS: Final = Workload(lambda seed: _draw(seed, Depth.NODE), Depth.NODE)


@mutant(SignalIds.find_start, rule="key_names_one_request", workload=TILLS)
def start_keys_are_forgotten(
    original: Original, ids: SignalIds, workflow_id: str, key: str, now_ns: int
) -> None:
    """A repeated start replaces the run that it has started."""


@mutant(SignalIds.add, rule="key_names_one_request", workload=TILLS)
def signal_forgets_its_fingerprint(
    original: Original,
    ids: SignalIds,
    run: Any,
    key: str,
    name: str,
    now_ns: int,
    fingerprint: bytes,
    uses: int,
) -> None:
    """A signal with a known key and other arguments is acknowledged, and never delivered."""
    original(ids, run, key, name, now_ns, b"", uses)


@mutant(Updates.answer_of, rule="key_names_one_request", workload=TILLS)
def answer_forgets_its_fingerprint(
    original: Original, updates: Updates, run_id: str, key: str
) -> Any:
    """An update with a known key and other arguments gets the answer to the first update."""
    answer = original(updates, run_id, key)
    return answer and evolve(answer, fingerprint=b"")
