"""Builds a scenario that runs a single step."""

import flowactor as fa
from flowactor.simulation.scenario import Scenario, Start

LOG = []


def scenario_of(step, *, lifespan=None, nodes=1, loop="trio", others=(), **options):
    """One run of a workflow that calls the step, on a small cluster."""

    @fa.workflow
    async def main() -> object:
        return await step()

    app = fa.App([main, *others], lifespan=lifespan, loop=loop)
    options = {"setup": LOG.clear, "seconds": 1.0, "acts": (Start(0.0, "main", "m"),)} | options
    return Scenario(app=app, nodes=nodes, real_steps=True, deviations=frozenset(), **options)
