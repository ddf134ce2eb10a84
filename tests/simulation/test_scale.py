"""The cost model of ``docs/internals/scalability.md``, checked on small clusters.
``simulations.scale`` checks large ones.
"""

import attrs
import pytest

from simulations.scale.measuring import measure
from simulations.scale.model import Shape, costs_of, deviations

SHAPES = (Shape(4, 2, 3), Shape(6, 3, 5), Shape(6, 2, 3, cores=2))


@pytest.mark.long
@pytest.mark.parametrize("shape", SHAPES, ids=str)
def test_a_cluster_costs_what_the_model_says(shape):
    """Messages, syncs and bytes per command, per cluster change and per second, and the size of the
    management state, match the model.
    """
    assert deviations(costs_of(shape), measure(shape)) == {}


def test_a_wrong_model_is_noticed():
    """A cost outside its tolerance is reported with the deviation."""
    predicted = costs_of(SHAPES[0])
    measured = attrs.evolve(
        predicted,
        command_syncs=predicted.command_syncs * 1.5,
        state_bytes=predicted.state_bytes * 1.01,
    )
    assert deviations(predicted, measured) == {"command_syncs": pytest.approx(0.5)}
