"""What the clients of a node simulation report to the linearizability checker."""

from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import CompareAndSet, Depth, Read, Scenario, Write
from simulations.restored_keys import APP


def test_compare_and_set_after_a_delete():
    """It expects version 0, but the version that it creates continues from before the delete."""
    acts = (
        Write(0.1, "x", 1),
        Write(0.3, "x", None),
        CompareAndSet(0.5, "x", 2, client=3),
        Read(0.7, "x", client=3),
    )
    scenario = Scenario(app=APP, nodes=1, acts=acts, seconds=1)
    assert simulate(scenario, Depth.NODE).failure is None
