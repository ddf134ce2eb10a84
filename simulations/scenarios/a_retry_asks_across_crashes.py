"""A retry is parked three times at a doubtful call, and a node crashes between the decisions.

The calls have equal arguments, so the retry cannot tell which item an earlier result belongs to.

Protects: each decision applies to the call that it names, also after the run has been replayed.
"""

import flowactor as fa
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Fork, Scenario, Start
from simulations.forks import BoxOffice, decisions
from simulations.scenario_test import ScenarioTest
from simulations.scenarios.a_saga_is_retried import check_retry

STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([BoxOffice]),
        acts=(
            Start(0, "BoxOffice", "office"),
            Fork(3.0, "office", new_id="retry"),
            *(act for at in (4.0, 8.0, 12.0) for act in decisions("retry", at)),
        ),
        faults=(Crash(1, 4.2, 5.0), Crash(2, 8.2, 9.0)),
        seconds=14.0,
        invariants=(check_retry,),
    ),
)
