"""``simulate``: the entry point of the simulator, for both depths."""

from functools import partial
from typing import assert_never

from flowactor.errors import ConfigurationError
from flowactor.simulation.core.run import simulate_core
from flowactor.simulation.fakes import faked
from flowactor.simulation.faults import Disaster
from flowactor.simulation.nodes.run import simulate_nodes
from flowactor.simulation.outcome import Outcome
from flowactor.simulation.real_steps.run import References, simulate_real
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.simulation.strike import Strike

__all__ = ["simulate"]


def simulate(
    scenario: Scenario,
    depth: Depth = Depth.CORE,
    *,
    keep: bool = False,
    strike: Strike | None = None,
    references: References | None = None,
) -> Outcome:
    """Run ``scenario`` once. Equal arguments give an equal outcome in every process.

    Args:
        scenario: what to simulate.
        depth: how much of flowactor takes part.
        keep: keep the whole trace in ``Outcome.lines``, for a timeline.
        strike: one extra fault at one exact point (see ``strike``).
        references: an empty dict that several runs with the same app, depth, ``setup`` and
            ``state`` share, so that they need not repeat the runs without faults.

    Raises:
        ConfigurationError: the scenario cannot run at this depth, or its setup function, state
            function or real lifespan failed.
        RuntimeError: called from inside another simulation.
    """
    run = partial(_simulate, depth=depth, keep=keep, strike=strike)
    with faked(scenario.app, scenario.fakes, scenario.worker_app):
        if not scenario.real_steps:
            return run(scenario)
        run_plainly = partial(_simulate, depth=depth, keep=False, strike=None)
        return simulate_real(scenario, run, run_plainly, {} if references is None else references)


def _simulate(scenario: Scenario, *, depth: Depth, keep: bool, strike: Strike | None) -> Outcome:
    match depth:
        case Depth.CORE:
            if any(isinstance(fault, Disaster) for fault in scenario.faults):
                raise ConfigurationError("a Disaster needs whole nodes: simulate it at node depth")
            return simulate_core(scenario, keep=keep, strike=strike)
        case Depth.NODE:
            return simulate_nodes(scenario, keep=keep, strike=strike)
        case _:
            assert_never(depth)
