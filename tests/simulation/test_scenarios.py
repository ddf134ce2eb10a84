"""The scenarios of ``simulations``: each runs once, and each can fail."""

import re
from functools import partial

import pytest
import trio
from attrs import evolve
from click.testing import CliRunner

import flowactor as fa
from flowactor.errors import ConfigurationError
from flowactor.simulation.changes import Remove, Reshape
from flowactor.simulation.coverage import CHANGING, EXPECTED, RESHAPING, SCENARIOS_ONLY
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.outcome import Failure
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.simulation.world import Effect, World
from simulations.__main__ import main
from simulations.expectations import leader_is_replaced, signals_in_order, term_stays
from simulations.fault_scripts import cut_off, deafen, kill_in_turn, let_lead, mute
from simulations.run_record import Record
from simulations.scenario_test import ScenarioTest, check_known, find_stories, play, play_once
from simulations.workflows import app
from simulations.workloads import INVARIANTS, MIXED, WORKLOADS, registers, workload, workloads

STORIES = find_stories()
EVERY = 12
"""A scenario that strikes every point is tested with one in this many points."""
LONG = {
    "a-loop-that-never-waits",
    "a-long-absence",
    "a-newcomer-at-night",
    "grows-and-shrinks",
    "leader-kill-loop",
    "leader-removed-while-partitioned",
    "lost-disk-as-a-new-node",
    "messages-on-the-move",
    "removed-leader-under-load",
    "rolling-restart",
    "two-joiners",
}
"""Scenarios that change the cluster for minutes. By default ``nodes/test_changes.py`` covers joins,
removals and replaced disks; ``tests/cluster`` long absences and repeated crashes of leaders; and
``tests/processes`` rolling restarts.
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[pytest.mark.long] * (name in LONG)) for name in STORIES],
)
def test_story(name):
    """Each scenario passes and reaches the states it is about."""
    _, story = STORIES[name]
    played = play(story, every=EVERY)
    assert [run.outcome.failure for run in played.failures] == []
    assert story.strike or played.missing == ()


@pytest.mark.parametrize("name", STORIES)
def test_scenario_is_described(name):
    """Every scenario has a short description with the rule it protects, and names existing
    marks.
    """
    text, story = STORIES[name]
    assert "\nProtects: " in text
    assert len(text.splitlines()) >= 5
    assert set(story.coverage) <= {*EXPECTED, *CHANGING, *RESHAPING, *SCENARIOS_ONLY}


@pytest.mark.long
def test_every_workload_succeeds_without_faults():
    """Without faults, every workload finishes with its expected result and effects."""
    ended = {}
    scenario = Scenario(
        app=app,
        acts=workloads(WORKLOADS, every=0.05),
        seconds=5.0,
        invariants=(*INVARIANTS, lambda world: ended.update(world.results)),
    )
    assert simulate(scenario).failure is None
    assert sorted(ended) == sorted(f"{name}/1" for name in WORKLOADS)


def test_mixed_workloads_exist():
    """The short list of workloads is a subset of the long one."""
    assert set(MIXED) <= set(WORKLOADS)


def test_every_write_has_its_own_value():
    """Every write has its own value, as the linearizability checker requires."""
    values = [act.value for act in registers(20) if hasattr(act, "value")]
    assert len(values) == len(set(values)) > 50


@pytest.mark.long
@pytest.mark.parametrize("nodes", [3, 5])
def test_let_lead_decides_the_leader(nodes):
    """The scripted faults make the given node the leader, for every seed."""
    for seed in range(5):
        faults = let_lead(nodes, nodes=nodes)
        scenario = Scenario(app=app, nodes=nodes, seed=seed, faults=faults, seconds=2.0)
        record = Record(simulate(scenario, keep=True).lines)
        assert [led.node for led in record.leaders] == [nodes]
        assert record.leader_at(0.0) == 0


def test_fault_scripts():
    """Fault scripts consist of plain faults."""
    assert cut_off(1, nodes=3, at=1.0, until=2.0).sides == ((1,), (2, 3))
    assert [(b.source, b.target) for b in mute(1, at=1.0)] == [(1, 2), (1, 3)]
    assert [(b.source, b.target) for b in deafen(1, at=1.0)] == [(2, 1), (3, 1)]
    killed = [fault for fault in kill_in_turn((5, 10)) if isinstance(fault, Crash)]
    assert killed == [Crash(1, 5, 7.0), Crash(2, 10, 12.0)]


# -- invariants can fail -------------------------------------------------------------------------


def effect(value, *, step="charge#0", attempt=1, key=""):
    """An entry of a ledger."""
    return Effect(key, value, "r1", step, attempt, 1, 0)


WRONG = [
    ("results", "fibonacci/1 ended with int 54", {"fibonacci/1": 54}, {}),
    ("results", "ping-wrong/1", {"ping-wrong/1": "pong"}, {}),
    ("results", "payment/2 ended with str pay_payment/1", {"payment/2": "pay_payment/1"}, {}),
    ("deeds", "payment/1 added [] to payments", {"payment/1": "pay_payment/1"}, {}),
    ("deeds", "payment/1 added [4200, 4200]", {}, {"payments": [("payment/1", 4200)] * 2}),
    ("deeds", "should add nothing", {}, {"payments": [("ping/1", 1)]}),
    ("deeds", "trip/1 added", {}, {"trips": [("trip/1", "book car"), ("trip/1", "book flight")]}),
    ("ledger stock", "2 times", {}, {"stock": [("x", "a"), ("x", "b")]}),
    ("attempts", "attempt 1 of step charge#0", {}, {"calls": [("x", "charge")] * 2}),
    ("clean-up", "operations: ['take']", {"table/1": "left"}, {"tables": [("table/1", "take")]}),
]


@pytest.mark.parametrize(("checker", "words", "results", "ledgers"), WRONG)
def test_an_invariant_finds_its_violation(checker, words, results, ledgers):
    """Each invariant of the workloads finds its violation, and accepts an empty world."""
    world = World(lambda *_: None)
    for invariant in INVARIANTS:
        invariant(world)
    for workflow_id, outcome in results.items():
        world.ended(workflow_id, outcome)
    for name, values in ledgers.items():
        world.ledger(name).entries.extend(map(effect, values))
    found = []
    for invariant in INVARIANTS:
        try:
            invariant(world)
        except CheckFailed as failed:
            found.append(str(failed))
    assert any(text.startswith(f"{checker}: ") and words in text for text in found), found


# -- scenarios can fail --------------------------------------------------------------------------

QUIET = Scenario(app=app, acts=workload("collect", 1.5), seconds=6.0, faults=let_lead(1))


def failure_of(story):
    """The failure of one run of a scenario."""
    failure = play_once(story, 0).failure
    assert isinstance(failure, Failure)
    return failure


@pytest.mark.long
def test_missing_coverage_fails_a_scenario():
    """A scenario fails if it never reaches its coverage, even if every run passed."""
    played = play(ScenarioTest(scenario=QUIET, coverage=("figure 8",)))
    assert (played.failures, played.missing, played.passed) == ((), ("figure 8",), False)


@pytest.mark.long
def test_coverage_is_not_required_at_the_other_depth():
    """At node depth, coverage is not required."""
    story = ScenarioTest(scenario=evolve(QUIET, sockets=False), coverage=("figure 8",))
    assert play(story, depth=Depth.NODE).passed


def test_a_scenario_with_changes_has_its_own_depth():
    """Voter changes run at core depth and node changes at node depth, whatever depth is
    requested.
    """
    reshaped = ScenarioTest(scenario=evolve(QUIET, changes=(Reshape((1, 2), 2.0),)))
    assert [reshaped.at(depth) for depth in Depth] == [Depth.CORE] * 2
    removed = ScenarioTest(scenario=evolve(QUIET, changes=(Remove(3, 2.0),)))
    assert [removed.at(depth) for depth in Depth] == [Depth.NODE] * 2
    assert [ScenarioTest(scenario=QUIET).at(depth) for depth in Depth] == list(Depth)


@pytest.mark.long
def test_an_open_run_fails_a_scenario():
    """A scenario fails if a run stays open, unless it permits that."""
    waits = evolve(QUIET, acts=(Start(1.5, "Collect", "forgotten", (1,)),))
    assert failure_of(ScenarioTest(scenario=waits)).checker == "ends"
    assert play_once(ScenarioTest(scenario=waits, open_ended=("forgotten",)), 0).failure is None


@pytest.mark.long
def test_expectations_find_violations():
    """Expectations about terms and leaders fail a scenario that violates them."""
    crash = evolve(QUIET, faults=(*let_lead(1), Crash(1, 3.0, 4.0)))
    assert (
        failure_of(ScenarioTest(scenario=crash, expectations=(term_stays(1.5),))).checker == "calm"
    )
    stays = ScenarioTest(scenario=QUIET, expectations=(leader_is_replaced(1, at=3.0, within=2.0),))
    assert failure_of(stays).checker == "hostage"


@pytest.mark.long
def test_lost_and_reordered_signals_are_found():
    """A ledger that misses an acknowledged signal, or has it after a later one, fails."""
    lines = play_once(ScenarioTest(scenario=QUIET), 0).lines
    signals_in_order(Record(lines))
    effects = [line for line in lines if line[2] == "effect"]
    missing = [line for line in lines if line is not effects[3]]
    with pytest.raises(CheckFailed, match="collect/1 lost acknowledged signal 3"):
        signals_in_order(Record(missing))
    first, second = (lines.index(effect) for effect in effects[:2])
    swapped = list(lines)
    swapped[first], swapped[second] = lines[second], lines[first]
    with pytest.raises(CheckFailed, match="handled signal 0 after a later one"):
        signals_in_order(Record(swapped))


def test_unknown_scenario():
    """An unknown scenario is refused with a list of the existing ones."""
    with pytest.raises(ConfigurationError, match=r"no scenario 'figure-9': .*figure-8"):
        check_known(["figure-9"], STORIES)
    result = CliRunner().invoke(main, ["figure-9"])
    assert result.exit_code == 2
    assert "figure-9" in result.output


@pytest.mark.long
def test_command(tmp_path):
    """The command runs the requested scenario and draws its timeline."""
    arguments = ["back-off-is-kept", "--timeline", str(tmp_path)]
    result = CliRunner().invoke(main, arguments, env={"COLUMNS": "200"})
    assert result.exit_code == 0, result.output
    assert [page.name for page in tmp_path.iterdir()] == ["back-off-is-kept.html"]


def test_command_lists_scenarios():
    """The command lists all scenarios."""
    result = CliRunner().invoke(main, ["--list"], env={"COLUMNS": "200"})
    assert result.exit_code == 0
    for name in STORIES:
        assert f"{name}\n" in result.output


async def later(world):
    raise ValueError("never seen")


def returned(check, world):
    return check(world)


@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        ({"seconds": float("nan")}, "seconds=nan is not a duration"),
        ({"healing_seconds": float("inf")}, "healing_seconds=inf"),
        ({"faults": (Crash(1, float("nan"), 2.0),)}, "at=nan is not a finite number"),
        ({"faults": (Crash(1, 1.0, float("inf")),)}, "until=inf is not a finite number"),
        ({"acts": (Start(at=float("nan"), workflow="Greeting", id="a"),)}, "must be finite"),
        ({"invariants": (later,)}, "the invariant later is async"),
        ({"invariants": (lambda: None,)}, "must take the world"),
    ],
)
def test_an_invalid_scenario_is_refused(wrong, text):
    """Invalid times, and invariants that would check nothing, are refused before the run."""
    with pytest.raises(ConfigurationError, match=re.escape(text)):
        Scenario(app=app, **wrong)


@pytest.mark.long
def test_an_invariant_that_returns_an_awaitable_fails_the_run():
    """An invariant that returns an awaitable fails the run, because it has checked nothing."""
    failure = simulate(
        Scenario(app=app, seconds=1.0, invariants=(partial(returned, later),))
    ).failure
    assert failure is not None
    assert "checked nothing" in failure.message


def crashes(world):
    raise TypeError("a bug of its own")


@pytest.mark.long
def test_an_invariant_that_crashes_names_its_line():
    """An exception in an invariant is reported with its line."""
    failure = simulate(Scenario(app=app, seconds=1.0, invariants=(crashes,))).failure
    line = crashes.__code__.co_firstlineno + 1
    assert failure.checker == "TypeError"
    assert failure.message == f"a bug of its own (at {__file__}:{line})"


@fa.step
async def nothing() -> None:
    await trio.lowlevel.checkpoint()


@fa.workflow
class Restless:
    async def run(self) -> None:
        while True:
            await nothing()


@pytest.mark.long
def test_a_run_that_never_rests_is_named():
    """If a run keeps the cluster busy, the failure names it."""
    acts = (Start(at=0.1, workflow="Restless", id="busy-one"),)
    restless = fa.App([Restless])
    failure = simulate(Scenario(app=restless, acts=acts, seconds=0.5, healing_seconds=0.5)).failure
    assert failure is not None
    assert "runs that keep it busy: 'busy-one'" in failure.message
