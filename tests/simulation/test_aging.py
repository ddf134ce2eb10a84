"""A cluster whose nodes are replaced again and again does not grow with its age."""

import pytest

from flowactor.placement import machine
from simulations import aging


@pytest.mark.long
def test_costs_stay_level_while_nodes_are_replaced(monkeypatch):
    """``python -m simulations.aging`` does the same with 2,000 replacements."""
    monkeypatch.setattr(machine, "DEPARTED_IN_MEMORY_MAX", 2)
    monkeypatch.setattr(aging, "MEASURED_SECONDS", 10)
    young, old = aging.age(6, 18)
    assert old.jobs > young.jobs > 0
    assert list(aging.growths(young, old)) == []
