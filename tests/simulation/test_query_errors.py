"""A query that fails has no answer to check, so its error must not go unnoticed."""

import pytest

import flowactor as fa
from flowactor.cluster.runs.replay_history import source_of
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import AskQuery, Depth, Scenario, Signal, Start
from simulations.mutants import Mutant
from simulations.mutants.workload import Workload
from simulations.mutation import judge

pytestmark = [pytest.mark.long, pytest.mark.parametrize("depth", Depth, ids=lambda x: x.value)]


@fa.workflow
class Bill:
    @fa.query
    def share(self, people: int) -> float:
        return 60 / people

    async def run(self) -> None:
        pass


@fa.actor
class Tab:
    @fa.signal
    def open(self) -> None:
        pass

    @fa.query
    def share(self, people: int) -> float:
        return 60 / people


def asking(target, people):
    query = AskQuery(2.0, target, "share", (people,))
    acts = (Start(0.5, "Bill", "bill"), Signal(0.5, "Tab/1", "open"), query)
    return Scenario(app=fa.App([Bill, Tab]), seed=1, nodes=1, acts=acts, seconds=3, sockets=False)


def verdict_on(scenario, depth, original=None, wrong=None):
    workload = Workload(draw=lambda _: scenario, depth=depth)
    return judge(Mutant("test", "-", "", original, wrong, workload, seeds=1))


@pytest.mark.parametrize("target", ["bill", "Tab/1"])
def test_a_handler_that_raises_fails_our_simulations(target, depth):
    """A user's handler may reject a query, so a user's simulation still passes."""
    assert verdict_on(asking(target, 2), depth).checker == ""
    assert verdict_on(asking(target, 0), depth).checker == "QueryFailed"
    assert simulate(asking(target, 0), depth).failure is None


def test_a_bug_in_the_engine_fails_every_simulation(depth, monkeypatch):
    """A real node would answer with an error, and keep running."""
    monkeypatch.setattr("flowactor.cluster.service.actors.query_rows", None)
    assert simulate(asking("Tab/1", 2), depth).failure.checker == "TypeError"


def test_a_mutant_that_breaks_queries_by_mistake_is_not_counted_as_caught(depth):
    """It is reported as broken."""

    def wrong(original, run, *rest):
        return original(run, *rest) if run.status.is_open else original()

    verdict = verdict_on(asking("bill", 2), depth, source_of, wrong)
    assert verdict.checker in {"TypeError", "QueryFailed"}
    assert not verdict.as_expected
