"""A workload for ``Client.execute``, whose start may be answered with the result of the run.

Several clients execute the same ids, and runs are replaced and terminated while clients wait. The
runs end before, around and after the time for which a node holds back its answer to a start. The
checker I63 judges the outcomes.
"""

from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.limits import START_WAIT_SECONDS_MAX
from flowactor.simulation.scenario import Act, Scenario, Start, Terminate
from simulations.child_runs import moves_near

PREFIX: Final = "executed/"
_DURATIONS: Final = (0, 0, 0.02, START_WAIT_SECONDS_MAX, START_WAIT_SECONDS_MAX + 0.5)


@fa.workflow
class Quotation:
    """Returns something that no other run returns. Some runs fail."""

    async def run(self, seconds: float, fails: bool) -> str:
        await fa.sleep(seconds)
        if fails:
            raise fa.NonRetryableError("there is no price")
        return fa.workflow_info().run_id


WORKFLOWS: Final = (Quotation,)


def with_execute_requests(scenario: Scenario) -> Scenario:
    """Add this workload to a scenario for node depth."""
    rng, acts = Random(f"executions {scenario.seed}"), list[Act]()
    for number in range(4):
        name, begins = f"{PREFIX}{number}", rng.uniform(0, scenario.seconds / 2)
        arguments = (rng.choice(_DURATIONS), rng.random() < 0.2)
        for client in range(1, rng.randint(2, 4)):
            at = round(begins + rng.choice((0, 0.01, 0.3)), 3)
            start = Start(at, "Quotation", name, arguments, client=client, execute=True)
            acts.append(evolve(start, if_closed=rng.choice((None, "replace"))))
        if rng.random() < 0.2:
            acts.append(Terminate(round(begins + 0.1, 3), name, client=4))
    moves = moves_near(rng, acts[:1], scenario.seconds)
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        changes=(*scenario.changes, *moves),
    )
