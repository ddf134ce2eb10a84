"""Two operators retry each failed run at the same moment, under different ids.

The runs and their forks are spread over two groups, and a node crashes during the retries. Later,
both operators try again. Each run must then have exactly one fork.

Protects: a retry claims its run, and an interrupted retry can be repeated.
"""

import flowactor as fa
from flowactor.simulation.changes import Join
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.orders import Found, Shift, Tune
from flowactor.simulation.scenario import Fork, Scenario, Start
from flowactor.simulation.world import World
from simulations import forks
from simulations.scenario_test import ScenarioTest

RUNS = tuple(f"ledger{number}" for number in range(4))
FORKS = {name: (f"{name}/left", f"{name}/right") for name in RUNS}


def check_one_fork(world: World) -> None:
    """Exactly one retry of each run has finished its work."""
    for name, ids in FORKS.items():
        if (count := sum(world.results.get(each) == forks.RIGHT for each in ids)) != 1:
            raise CheckFailed("results", f"the work of {name} was finished {count} times")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([forks.Ledger]),
        nodes=1,
        acts=(
            *(Start(0, "Ledger", name) for name in RUNS),
            *(
                Fork(begin + turn / 20, name, new_id=FORKS[name][side], client=1 + 2 * turn + side)
                for begin in (4.0, 12.0)
                for turn, name in enumerate(RUNS)
                for side in (0, 1)
            ),
        ),
        changes=(
            Tune((("automatic", 0), ("balanced", 0)), 0.1),
            Join(2, 1.0),
            Found((2,), 1.5),
            Shift(1, 1.7, every=2),
        ),
        faults=(Crash(2, 4.13, 4.5),),
        seconds=13.0,
        sockets=False,
        invariants=(check_one_fork,),
    ),
)
