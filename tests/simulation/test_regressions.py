"""Simulations that failed once pass, and a run that fails can be added to them."""

import runpy

import pytest
from attrs import evolve
from click.testing import CliRunner

from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.simulation.strike import Strike
from simulations import regressions
from simulations.__main__ import main
from simulations.regressions import Regression
from simulations.workflows import app
from simulations.workloads import INVARIANTS, workload

KNOWN = regressions.find_regressions()


@pytest.mark.long
@pytest.mark.parametrize("name", KNOWN)
def test_regression_passes(name):
    """The fault that the simulation once found has not come back."""
    assert regressions.replay(KNOWN[name]).failure is None


def test_every_regression_has_a_story():
    """A story says what went wrong, and what prevents it."""
    assert len(KNOWN) >= 22
    for name, regression in KNOWN.items():
        assert regression.story.count(".") >= 2, name


class Refuse:
    """A check that every run fails, and that no script can import."""

    def __call__(self, world):
        raise CheckFailed("taste", f"nobody likes {len(world.ledgers)} ledgers")


FAILING = Scenario(
    app=app,
    seed=5,
    acts=workload("payment", 1.5),
    faults=(Crash(1, 2.0, 3.0),),
    seconds=3.0,
    invariants=(*INVARIANTS, Refuse()),
)


@pytest.mark.long
def test_a_script_is_a_regression(tmp_path, monkeypatch):
    """A failed run is written as a script, which is found like any other regression. An existing
    file is never overwritten.
    """
    failure = simulate(FAILING).failure
    strike = Strike("owner-crash", 3)
    path = regressions.add_script(tmp_path, "bad-taste", FAILING, Depth.CORE, failure, strike)
    text = path.read_text()
    assert max(map(len, text.splitlines())) <= 100
    assert runpy.run_path(str(path))["SCENARIO"] == evolve(FAILING, invariants=INVARIANTS)
    monkeypatch.setattr(regressions, "__path__", [str(tmp_path)])
    ((name, found),) = regressions.find_regressions().items()
    assert name == "bad-taste"
    assert "nobody likes" in found.story
    assert found.scenario == evolve(FAILING, invariants=INVARIANTS)
    assert (found.depth, found.strike) == (Depth.CORE, strike)
    with pytest.raises(FileExistsError):
        regressions.add_script(tmp_path, "bad-taste", FAILING, Depth.CORE, failure)


@pytest.mark.long
def test_a_regression_that_fails_is_reported(monkeypatch):
    """The command names it, and ends with code 1."""
    again = Regression(story="Bad taste.", scenario=evolve(FAILING, faults=()))
    monkeypatch.setattr(regressions, "find_regressions", lambda: {"bad-taste": again})
    result = CliRunner().invoke(main, ["--seeds-only"], env={"COLUMNS": "200"})
    assert result.exit_code == 1
    assert "bad-taste, seed 5: taste at" in result.output
    assert "nobody likes" in result.output
