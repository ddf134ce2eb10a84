"""Simulations take the fast paths that production takes."""

from collections import Counter

import pytest

from flowactor.client.connection.request_sender import DirectChange
from flowactor.cluster.attempts.direct_attempt import DirectAttempt
from flowactor.cluster.attempts.step_reports import StepReports
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.cluster.runs.variable_actors import UpdateTurns
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start, Terminate
from flowactor.steps.jobs import Job
from flowactor.transport.websocket import WebSocketConnection
from simulations.workflows import app
from simulations.workloads import registers, updates, workloads

STEP_PATHS = (
    RunActor._activate_at_once,
    DirectAttempt._ended,
    DirectAttempt._clean_up,
    DirectAttempt._record,
    StepReports.execute,
    Job.settle,
    Job.give_up,
)
NODE_PATHS = (DirectChange._done, UpdateTurns.admit, WebSocketConnection.send_now)


def count_calls(monkeypatch, methods) -> Counter:
    calls = Counter()

    def counting(method):
        def counted(*arguments, **options):
            calls[method.__qualname__] += 1
            return method(*arguments, **options)

        return counted

    for method in methods:
        owner, name = method.__qualname__.split(".")
        monkeypatch.setattr(globals()[owner], name, counting(method))
    return calls


@pytest.mark.long
@pytest.mark.parametrize("depth", list(Depth))
def test_simulations_take_the_fast_paths(monkeypatch, depth):
    """Steps need no task at either depth, and neither do the writes and frames of whole nodes."""
    paths = STEP_PATHS + (NODE_PATHS if depth is Depth.NODE else ())
    calls = count_calls(monkeypatch, paths)
    acts = (
        *workloads(("trip",), begin=0.5),
        Start(0.5, "Recital", "recital", (0.001,)),
        Start(2.5, "Table", "cut off"),
        *registers(2.0, begin=1.0),
        *updates(2.0, first_value=1),
        Terminate(2.6, "cut off"),
    )
    acts = tuple(sorted(acts, key=lambda act: act.at))
    for seed in range(4 if depth is Depth.CORE else 1):  # some core seeds avoid the fast path
        assert simulate(Scenario(app=app, seed=seed, acts=acts, seconds=3.0), depth).failure is None
    assert sorted(calls) == sorted(path.__qualname__ for path in paths)
