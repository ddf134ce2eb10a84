"""Hypothesis strategies: everything drawn can run, and failures shrink to what is needed."""

import sys

import pytest
from hypothesis import HealthCheck, Phase, assume, find, given, settings
from hypothesis import strategies as st

import flowactor as fa
from flowactor.simulation.faults import KINDS, Crash, PowerCut, check_faults, kind_of, nodes_of
from flowactor.simulation.generate.scenarios import lost_nodes
from flowactor.simulation.scenario import Scenario, Signal, Start
from flowactor.testing import (
    Depth,
    ScenarioFailed,
    check,
    clusters,
    deviations,
    fault_schedules,
    scenarios,
)
from flowactor.testing.hypothesis_tracer import unexplained
from flowactor.testing.strategies import playable
from tests.testing import shop
from tests.testing.shop import Approval, Careful, Careless, app, each_order_charged_once

SEARCH = settings(
    max_examples=500,
    deadline=None,
    database=None,
    derandomize=True,
    phases=[Phase.generate, Phase.shrink],
    suppress_health_check=list(HealthCheck),
)

# -- schedules ----------------------------------------------------------------------------------


@pytest.mark.long
@given(nodes=st.integers(1, 5), data=st.data())
def test_schedules_can_be_played(nodes, data):
    """Every schedule is in order, has no contradictions, and damages at most a minority of
    disks.
    """
    faults = data.draw(fault_schedules(nodes=nodes, seconds=5))
    check_faults(faults, nodes)
    assert [fault.at for fault in faults] == sorted(fault.at for fault in faults)
    assert all(fault.at <= 5 for fault in faults)
    assert 2 * len(lost_nodes(faults)) < nodes


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_fault_is_drawn(kind):
    """With one kind, the smallest schedule that is not empty has one fault of that kind."""
    [fault] = find(fault_schedules(nodes=3, kinds=(kind,)), bool, settings=SEARCH)
    assert kind_of(fault) == kind
    assert fault.at == 0


def test_schedules_of_no_kind_or_for_nobody_are_empty():
    """Without any kind, or with only network faults for a single node, schedules are empty."""
    empty = [fault_schedules(kinds=()), fault_schedules(nodes=1, kinds=("partition", "loss"))]
    for strategy in empty:
        assert find(strategy, lambda _: True, settings=SEARCH) == ()
    with pytest.raises(fa.ConfigurationError, match="there is no fault 'crsh'"):
        fault_schedules(kinds=("crsh",))


def test_what_no_cluster_can_be_is_refused_in_our_own_words():
    """Invalid sizes are reported. A single text is a list of kinds, as on the command line."""
    with pytest.raises(fa.ConfigurationError, match="of 0 nodes: 1 to 9"):
        fault_schedules(nodes=0)
    with pytest.raises(fa.ConfigurationError, match="sizes is empty"):
        clusters(sizes=())
    with pytest.raises(fa.ConfigurationError, match="of 12 nodes"):
        clusters(sizes=(3, 12))
    [fault] = find(fault_schedules(kinds="crash"), bool, settings=SEARCH)
    assert kind_of(fault) == "crash"


def test_of_two_that_contradict_the_first_stays():
    """A node that is down gets no second fault until it is up again."""
    first, second, third = Crash(1, 1.0, 3.0), PowerCut((1, 2), 2.0, 4.0), Crash(1, 3.0, 5.0)
    assert playable([second, third, first], 3) == (first, third)


@given(shape=clusters(sizes=(1, 3)))
def test_clusters_have_clocks_that_are_wrong_from_the_beginning(shape):
    """Clock faults of a cluster are valid faults of any scenario of its size."""
    check_faults(shape.clocks, shape.nodes)
    assert shape.nodes in (1, 3)
    assert all(fault.at == 0 for fault in shape.clocks)


def test_the_simplest_order_of_tasks_is_first_come_first_served():
    """Deviations shrink to none, then to one. Shuffling all batches is possible too."""
    assert find(deviations(), lambda _: True, settings=SEARCH) == frozenset()
    assert find(deviations(), bool, settings=SEARCH) == frozenset({1})
    assert find(deviations(), lambda drawn: drawn is None, settings=SEARCH) is None


# -- scenarios ----------------------------------------------------------------------------------


@pytest.mark.long
@settings(max_examples=20)
@given(scenario=scenarios(app, Approval, seconds=3, runs=2))
def test_scenarios_start_runs_and_send_them_their_signals(scenario):
    """One or two runs, each with its signal after its start."""
    starts = {act.id: act.at for act in scenario.acts if isinstance(act, Start)}
    signals = {act.id: act.at for act in scenario.acts if isinstance(act, Signal)}
    assert starts.keys() == signals.keys() <= {"run-1", "run-2"}
    assert all(starts[run] <= at for run, at in signals.items())
    assert scenario.deviations is None


def test_arguments_that_do_not_fit_are_refused_as_they_are_drawn():
    """The error contains the parameters of the workflow."""
    with pytest.raises(fa.InvalidInput):
        find(scenarios(app, Careful, (1, 2, 3)), lambda _: True, settings=SEARCH)
    with pytest.raises(fa.UnknownWorkflowType):
        scenarios(app, "Nope")


@pytest.mark.long
@settings(max_examples=5, deadline=None)
@given(scenario=scenarios(app, Careful, ("tea",), runs=1, seconds=2, kinds=("crash", "partition")))
def test_sound_code_passes(scenario):
    """With an idempotency key the effect always happens once, and the outcome is returned."""
    assert check(scenario).failure is None


def careless_orders(nodes):
    return scenarios(
        app,
        Careless,
        ("tea",),
        runs=1,
        seconds=1.5,
        kinds=("crash", "power-cut"),
        shapes=clusters(sizes=(nodes,), wrong_clocks=False),
        invariants=(each_order_charged_once,),
    )


def charges_twice(scenario):
    try:
        check(scenario)
    except ScenarioFailed as error:
        return error.failure.checker == "ledger payments"
    return False


@pytest.mark.long
def test_a_planted_bug_is_found():
    """An effect without an idempotency key fails on a day that is drawn, and the error has the
    script of that day; ``test_stateful.py`` shows by default that bugs shrink.
    """
    first = settings(SEARCH, phases=[Phase.generate])
    found = find(careless_orders(nodes=1), charges_twice, settings=first)
    assert script_of(found) == found


def script_of(scenario):
    """The program that the script in the error prints, which shows the bug."""
    with pytest.raises(ScenarioFailed) as caught:
        check(scenario)
    assert "'tea' happened twice" in str(caught.value)
    written = {}
    exec(str(caught.value).partition("\n\n")[2], written)
    return written["SCENARIO"]


@pytest.mark.long
def test_a_planted_bug_shrinks_to_what_it_needs():
    """An effect without an idempotency key shrinks to one run and one crash during the effect."""
    smallest = find(careless_orders(nodes=3), charges_twice, settings=SEARCH)
    [start] = smallest.acts
    assert (start.workflow, start.arguments, start.client) == ("Careless", ("tea",), 1)
    [crash] = smallest.faults
    assert len(nodes_of(crash)) == 1
    assert crash.until is None
    assert script_of(smallest) == smallest


@pytest.mark.long
def test_at_node_depth_the_order_of_tasks_is_drawn():
    """The order of tasks is drawn only for node depth."""
    drawn = scenarios(app, Careful, ("tea",), depth=Depth.NODE)
    found = find(drawn, lambda scenario: bool(scenario.deviations), settings=SEARCH)
    assert found.deviations == frozenset({1})


@pytest.mark.long
def test_an_app_that_cannot_be_found_is_called_by_a_stand_in():
    """The script then has a placeholder for the app's name."""
    hidden = fa.App([shop.Hanging])
    scenario = Scenario(
        app=hidden, acts=(Start(0.0, "Hanging", "a"),), seconds=1, healing_seconds=2
    )
    with pytest.raises(ScenarioFailed, match="from your_module import app"):
        check(scenario)


def test_only_the_tracer_of_hypothesis_is_kept_out():
    """The tracer would make simulations fifty times slower. Coverage is still measured."""
    seen = []

    def look_on(frame, event, argument):
        seen.append(frame.f_code.co_name)

    class Explaining:
        __module__ = "hypothesis.internal.scrutineer"

        def explain(self, frame, event, argument):
            return look_on(frame, event, argument)

    def line():
        """Is seen by whoever traces."""

    before = sys.gettrace()
    for tracer, is_seen in ((Explaining().explain, False), (look_on, True)):
        seen.clear()
        sys.settrace(tracer)
        try:
            with unexplained():
                line()
            assert sys.gettrace() == tracer
        finally:
            sys.settrace(before)
        assert ("line" in seen) is is_seen


@pytest.mark.long
def test_nothing_is_drawn_while_a_run_goes_on():
    """A scenario is a value: it can be filtered, stored and run later."""
    kept = []

    @settings(max_examples=5)
    @given(scenario=scenarios(app, Careful, ("tea",)))
    def keep(scenario):
        assume(scenario.faults)
        kept.append(scenario)

    keep()
    assert kept
