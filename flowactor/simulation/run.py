"""``simulate``: the entry point of the simulator, for both depths."""

from typing import assert_never

from flowactor.errors import ConfigurationError
from flowactor.simulation.core.run import simulate_core
from flowactor.simulation.faults import Disaster
from flowactor.simulation.nodes.run import simulate_nodes
from flowactor.simulation.outcome import Outcome
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.simulation.strike import Strike

__all__ = ["simulate"]


def simulate(
    scenario: Scenario,
    depth: Depth = Depth.CORE,
    *,
    keep: bool = False,
    strike: Strike | None = None,
) -> Outcome:
    """Run ``scenario`` once. Equal arguments give an equal outcome in every process.

    Args:
        scenario: what to simulate.
        depth: how much of flowactor takes part.
        keep: keep the whole trace in ``Outcome.lines``, for a timeline.
        strike: one extra fault at one exact point (see ``strike``).

    Raises:
        ConfigurationError: the scenario cannot run at this depth.
        RuntimeError: called from inside another simulation.
    """
    match depth:
        case Depth.CORE:
            if any(isinstance(fault, Disaster) for fault in scenario.faults):
                raise ConfigurationError("a Disaster needs whole nodes: simulate it at node depth")
            return simulate_core(scenario, keep=keep, strike=strike)
        case Depth.NODE:
            return simulate_nodes(scenario, keep=keep, strike=strike)
        case _:
            assert_never(depth)
