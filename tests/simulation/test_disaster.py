"""The ``Disaster`` fault, and the checker of a backup's cut."""

import pytest

from flowactor.errors import ConfigurationError
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth
from simulations.mutants import backups
from simulations.restored_keys import draw_restored_keys
from simulations.restores import draw_restore


def test_disaster_needs_node_depth():
    """At core depth the fault is refused rather than ignored."""
    with pytest.raises(ConfigurationError, match="needs whole nodes"):
        simulate(draw_restore(0), Depth.CORE)


@pytest.mark.long
def test_inconsistent_cut_is_found():
    """A backup without a hold has a message that was handled, but never sent."""
    mutant = backups.cut_without_a_pause
    with mutant.applied():
        outcomes = (simulate(mutant.workload.draw(n), Depth.NODE) for n in range(mutant.seeds))
        failure = next(outcome.failure for outcome in outcomes if outcome.failure)
    assert "at the cut of a backup" in failure.message


@pytest.mark.long
def test_keys_survive_a_restore():
    """Calls that a restored cluster repeats in another order keep their keys."""
    assert simulate(draw_restored_keys(0), Depth.NODE).failure is None
