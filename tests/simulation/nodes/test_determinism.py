"""I41: equal scenarios give byte-identical runs in any process, whatever ran before."""

import subprocess
import sys
from os import environ
from pathlib import Path

import pytest

from flowactor.simulation.nodes.run import simulate_nodes
from tests.simulation.fault_scenarios import FAULTS, scenario

ROOT = Path(__file__).parents[3]
MIXED = (*FAULTS["crash"], *FAULTS["loss"], *FAULTS["reset"], *FAULTS["clock-jump"])
SCRIPT = """
from tests.simulation.nodes.test_determinism import digests
print(*digests())
"""


def digests() -> list[str]:
    """Digests of runs with and without sockets, with all batches shuffled and with none."""
    power_cut = FAULTS["power-cut"]
    return [
        simulate_nodes(each).digest
        for each in (
            scenario(*MIXED, seed=5, sockets=True),
            scenario(*power_cut, seed=6, deviations=frozenset()),
            scenario(*FAULTS["pause"], seed=7, deviations=frozenset({3, 40, 41, 900})),
        )
    ]


def elsewhere(hash_seed: str) -> list[str]:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT],
        env={**environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
        timeout=50,
    )
    return done.stdout.split()


@pytest.mark.long  # by default ``simulation/test_determinism.py`` covers both depths
def test_processes_agree():
    """Digests are equal in this process, whatever it ran before, and in a new one with another hash
    seed.
    """
    here = digests()
    assert len(set(here)) == len(here)
    assert here == elsewhere("77")


@pytest.mark.long
def test_keeping_the_record_changes_nothing():
    """Keeping the trace for a timeline does not change the run."""
    assert simulate_nodes(scenario()).digest == simulate_nodes(scenario(), keep=True).digest


@pytest.mark.long
def test_each_seed_is_a_run_of_its_own():
    """Different seeds give different delays, timeouts and task orders."""
    found = {simulate_nodes(scenario(seed=seed, acts=(), invariants=())).digest for seed in (1, 2)}
    assert len(found) == 2
