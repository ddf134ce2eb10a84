"""The state machine skips its sweeps only when they would do nothing."""

import pytest

from flowactor.machine.execution.timers import Deadlines
from flowactor.simulation.scenario import Depth
from simulations.swarm import run


@pytest.mark.long
@pytest.mark.parametrize("seed", range(16))
def test_sweeping_in_every_entry_changes_nothing(monkeypatch, seed):
    """A feature that is missing from ``Deadlines`` would make the two simulations differ."""
    skipping = run(Depth.CORE, seed)
    monkeypatch.setattr(Deadlines, "is_due", lambda self, now_ns: True)
    monkeypatch.setattr(Deadlines, "needs_entry", lambda self: True)
    assert run(Depth.CORE, seed).digest == skipping.digest
