"""Scenarios drawn from seeds: always valid, always recoverable, and varied."""

import subprocess
import sys
from itertools import combinations
from random import Random

import pytest

import flowactor as fa
from flowactor.errors import ConfigurationError, UnknownWorkflowType
from flowactor.simulation.faults import (
    KINDS,
    BitFlip,
    MisdirectedWrite,
    PowerCut,
    SyncError,
    Wipe,
    check_faults,
    end_of,
    kind_of,
)
from flowactor.simulation.generate.client_load import draw_acts, made_up_arguments
from flowactor.simulation.generate.impairments import draw_impairment, draw_wrong_clock
from flowactor.simulation.generate.scenarios import (
    draw_fault_plan,
    draw_faults,
    draw_partition,
    draw_scenario,
)
from flowactor.simulation.scenario import (
    AskQuery,
    Cancel,
    CompareAndSet,
    Read,
    Signal,
    Start,
    Terminate,
    Write,
)
from flowactor.simulation.strike import STRIKES, Strike

SEEDS = 1000
ALL = tuple(KINDS)


@fa.workflow
class Sum:
    """Has handlers whose arguments can be generated, and one whose arguments cannot."""

    def __init__(self) -> None:
        self.total = 0

    async def run(self, start: int = 0) -> int:
        self.total += start
        await fa.wait_condition(lambda: self.total > 3)
        return self.total

    @fa.signal
    def add(self, amount: int) -> None:
        self.total += amount

    @fa.signal
    def add_all(self, amounts: bytes) -> None:
        self.total += sum(amounts)

    @fa.query
    def so_far(self) -> int:
        return self.total


@fa.workflow
class Plain:
    async def run(self) -> None:
        await fa.sleep(1)


app = fa.App([Sum, Plain])


def drawn(seed, **options):
    options = {"workflow": "Sum", "arguments": (1,)} | options
    return draw_scenario(app, seed, **options)


def tempered(seed, *, nodes=3, kinds=ALL):
    return draw_faults(Random(f"faults {seed}"), nodes=nodes, kinds=kinds, seconds=10.0)


def lost_for_good(faults):
    """Computed from the faults alone, independently of the code under test."""
    return {
        fault.node
        for fault in faults
        if isinstance(fault, Wipe | BitFlip | MisdirectedWrite)
        or (isinstance(fault, SyncError) and fault.lasting)
    }


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2, 3, 4, 5, 7, 9])
def test_every_schedule_can_be_played(nodes):
    """Every drawn schedule is valid and sorted by time."""
    for seed in range(SEEDS // 5):
        plan = draw_fault_plan(seed, nodes=nodes, kinds=ALL, seconds=10.0)
        check_faults(plan.faults, nodes)
        assert [fault.at for fault in plan.faults] == sorted(fault.at for fault in plan.faults)


@pytest.mark.long
@pytest.mark.parametrize("seconds", [0.0004, 0.01, 1.0, 3600.0])
def test_any_length_of_run_will_do(seconds):
    """Very short and very long runs get schedules that begin within them."""
    for seed in range(SEEDS // 10):
        assert all(fault.at <= seconds for fault in drawn(seed, seconds=seconds).faults)


@pytest.mark.long
def test_a_majority_can_always_be_healed():
    """At most a minority of disks loses synced data, and none of those in ``core``."""
    seen = set()
    for seed in range(SEEDS // 3):
        nodes = 1 + seed % 7
        plan = draw_fault_plan(seed, nodes=nodes, kinds=ALL, seconds=10.0)
        lost = lost_for_good(plan.faults)
        assert 2 * len(lost) < nodes
        assert not lost & set(plan.core)
        assert len(plan.core) in (0, nodes // 2 + 1)
        seen.add((bool(lost), bool(plan.core)))
    assert len(seen) == 4


@pytest.mark.long
def test_all_schedules_occur():
    """Random faults, leader churn and handovers all occur, the last two with writes. Where churn is
    impossible, the faults are random.
    """

    def schedules(**options):
        told = {"nodes": 3, "kinds": ALL, "seconds": 6.0} | options
        plans = [draw_fault_plan(seed, **told) for seed in range(100)]
        assert all(bool(plan.acts) == (plan.schedule != "mixed") for plan in plans)
        return {plan.schedule for plan in plans}

    assert schedules() == {"mixed", "churn", "handovers"}
    assert schedules(nodes=1) == schedules(kinds=("crash",)) == {"mixed", "churn"}
    assert schedules(seconds=3.0) == {"mixed", "churn"}
    assert schedules(kinds=("wipe",)) == schedules(kinds=()) == {"mixed"}


def test_some_runs_have_a_lasting_impairment():
    """Opposed one-way blocks and slow disks on all nodes both occur, within the permitted kinds,
    and last long enough for an election.
    """

    def drawn_kinds(**options):
        told = {"nodes": 3, "kinds": ALL, "seconds": 6.0} | options
        plans = [draw_impairment(Random(seed), **told) for seed in range(300)]
        for faults in filter(None, plans):
            assert all(end_of(fault, 6.0) - fault.at >= 3.0 for fault in faults)
        return {tuple(map(kind_of, faults)) for faults in plans}

    cuts, slow = ("block",) * 2, ("disk-slow",) * 3
    assert drawn_kinds() == {(), cuts, slow}
    assert drawn_kinds(kinds=("disk-slow",)) == {(), slow}
    assert drawn_kinds(nodes=1) == {(), ("disk-slow",)}
    assert drawn_kinds(seconds=3.0) == {()}


def test_some_clocks_are_wrong_for_good():
    """In some runs one wall clock is wrong by minutes to days, in either direction; never if that
    is a majority.
    """

    def drawn(**options):
        told = {"nodes": 3, "kinds": ALL, "seconds": 6.0} | options
        return [draw_wrong_clock(Random(seed), **told) for seed in range(300)]

    off = [fault.seconds for faults in drawn() for fault in faults]
    assert 30 < len(off) < 120
    assert min(off) < -86_400
    assert max(off) > 86_400
    assert not any(drawn(nodes=2))
    assert not any(drawn(kinds=("block",)))


@pytest.mark.long
def test_some_handovers_find_a_disk_that_is_late():
    """In some handovers the old leader returns before its disk has completed its writes."""
    plans = [draw_fault_plan(seed, nodes=3, kinds=ALL, seconds=6.0) for seed in range(200)]
    handovers = [plan for plan in plans if plan.schedule == "handovers"]
    late = [plan for plan in handovers if "disk-slow" in map(kind_of, plan.faults)]
    assert 5 < len(late) < len(handovers) / 2


@pytest.mark.long
def test_what_is_written_on_a_bad_day_is_written_once():
    """No two clients write the same value, because the checkers identify writes by value."""
    for seed in range(100):
        values = [act.value for act in drawn(seed).acts if isinstance(act, Write | CompareAndSet)]
        kept = [value for value in values if value is not None]
        assert len(set(kept)) == len(kept)


@pytest.mark.long
def test_only_the_wanted_kinds_happen():
    """A schedule for two kinds of fault contains exactly these."""
    kinds = {kind_of(f) for seed in range(200) for f in drawn(seed, kinds=("crash", "loss")).faults}
    assert kinds == {"crash", "loss"}
    assert all(drawn(seed, kinds=()).faults == () for seed in range(50))


@pytest.mark.long
def test_tempers_differ():
    """Some runs have no faults, some a single kind, and some very many kinds."""
    kinds = [{kind_of(fault) for fault in tempered(seed)} for seed in range(SEEDS)]
    counts = list(map(len, kinds))
    assert 0.05 < counts.count(0) / SEEDS < 0.25
    assert counts.count(1) / SEEDS > 0.2
    assert max(counts) >= 10
    assert set().union(*kinds) == set(KINDS)


@pytest.mark.long
def test_the_whole_cluster_loses_power_at_times():
    """Power cuts of one machine, of several, and of all at once are drawn."""
    sizes = {
        len(fault.nodes)
        for seed in range(SEEDS // 3)
        for fault in tempered(seed, nodes=5, kinds=("power-cut",))
        if isinstance(fault, PowerCut)
    }
    assert sizes == {1, 2, 3, 4, 5}


@pytest.mark.long
def test_a_scenario_is_a_function_of_its_seed():
    """A seed determines its scenario, also in a process with another hash seed."""
    assert drawn(7) == drawn(7)
    assert drawn(7) != drawn(8)
    code = (
        "import flowactor as fa\n"
        "from flowactor.simulation.generate.scenarios import draw_scenario\n"
        "class Plain:\n async def run(self): pass\n"
        "app = fa.App([fa.workflow(Plain)])\n"
        "for seed in range(40):\n"
        " drawn = draw_scenario(app, seed, workflow='Plain', nodes=5)\n"
        " print(drawn.faults, drawn.acts, drawn.core, sorted(drawn.deviations or ()))"
    )
    said = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={"PYTHONHASHSEED": number},
            capture_output=True,
            check=True,
        ).stdout
        for number in ("1", "77")
    }
    assert len(said) == 1


def test_faults_do_not_depend_on_what_clients_do():
    """Faults do not depend on the workflow."""
    assert drawn(3).faults == drawn(3, workflow="Plain", arguments=()).faults


# -- partitions ---------------------------------------------------------------------------------


def connected(sides, one, other):
    return any(one in side and other in side for side in sides)


@pytest.mark.parametrize("nodes", range(2, 10))
def test_a_partition_cuts_and_names_everybody(nodes):
    """Each shape separates at least one pair of nodes and puts every node on some side."""
    everyone = range(1, nodes + 1)
    for seed in range(300):
        sides = draw_partition(Random(seed), nodes)
        assert {node for side in sides for node in side} == set(everyone)
        assert not all(connected(sides, *pair) for pair in combinations(everyone, 2))


def test_all_shapes_of_partition_are_drawn():
    """With five nodes all shapes occur: halves, an isolated node, a bridge, and a ring in which
    every node reaches a majority.
    """
    shapes = {draw_partition(Random(seed), 5) for seed in range(2000)}
    sizes = {tuple(sorted(map(len, sides))) for sides in shapes}
    assert {(2, 3), (1, 4), (3, 3), (2, 2, 2, 2, 2)} <= sizes
    everyone = range(1, 6)
    assert any(
        all(sum(connected(sides, one, other) for other in everyone) == 3 for one in everyone)
        for sides in shapes
    )


def test_one_node_cannot_be_partitioned():
    """A cluster of one node gets no partition and no faults on links."""
    assert draw_partition(Random(1), 1) == ()
    kinds = ("partition", "block", "loss", "reset", "slow-link")
    for seed in range(100):
        assert draw_faults(Random(seed), nodes=1, kinds=kinds, seconds=5.0) == ()


# -- client requests ----------------------------------------------------------------------------


@pytest.mark.long
def test_runs_of_the_workflow_are_started():
    """Every scenario starts at least one run with the given arguments; some start one twice."""
    twice = 0
    for seed in range(300):
        starts = [act for act in drawn(seed).acts if isinstance(act, Start)]
        assert starts
        assert {(act.workflow, act.arguments) for act in starts} == {("Sum", (1,))}
        assert all(0 <= act.at <= 10 for act in starts)
        twice += len({act.id for act in starts}) < len(starts)
    assert twice > 20


@pytest.mark.long
def test_signals_and_queries_are_sent_where_arguments_can_be_made_up():
    """Each run gets the signal that takes a number, and none gets the one that takes a mapping."""
    asked = set()
    for seed in range(200):
        acts = drawn(seed).acts
        runs = {act.id for act in acts if isinstance(act, Start)}
        signals = [act for act in acts if isinstance(act, Signal)]
        assert {act.id for act in signals} == runs
        assert {act.name for act in signals} == {"add"}
        asked |= {act.name for act in acts if isinstance(act, AskQuery)}
    assert asked == {"so_far"}


@pytest.mark.long
def test_runs_are_cancelled_only_if_asked_for():
    """Runs are only cancelled if the caller permits it, and then only a few."""
    kinds = (Cancel, Terminate)
    assert not [a for seed in range(200) for a in drawn(seed).acts if isinstance(a, kinds)]
    runs = [drawn(seed, cancels=True).acts for seed in range(200)]
    cancelled = [acts for acts in runs if any(isinstance(act, kinds) for act in acts)]
    assert 10 < len(cancelled) < 100
    assert {type(a) for acts in cancelled for a in acts if isinstance(a, kinds)} == set(kinds)


@pytest.mark.long
def test_variables_are_a_workload_for_linearizability():
    """Several clients read, write and compare few variables, and no value is written twice."""
    busy = 0
    for seed in range(200):
        acts = [a for a in drawn(seed).acts if isinstance(a, Write | CompareAndSet | Read)]
        written = [a.value for a in acts if not isinstance(a, Read) and a.value is not None]
        assert len(written) == len(set(written))
        assert len({act.name for act in acts}) <= 3
        busy += len({act.client for act in acts}) > 1 and len({type(act) for act in acts}) == 3
    assert busy > 30


def test_acts_of_a_run_come_after_its_start():
    """No request about a run is made before its first start."""
    definition = app.get("Sum")
    for seed in range(200):
        acts = draw_acts(Random(seed), definition, (1,), seconds=5.0, cancels=True)
        started = set()
        for act in acts:
            if isinstance(act, Start):
                started.add(act.id)
            elif not isinstance(act, Write | CompareAndSet | Read):
                assert act.id in started


def test_made_up_arguments_fit():
    """Generated arguments are accepted by the handler. If none can be generated, the result is
    None.
    """
    definition = app.get("Sum")
    for seed in range(20):
        rng = Random(seed)
        assert made_up_arguments(definition.signal_named("add_all").signature, rng) is None
        (amount,) = made_up_arguments(definition.signal_named("add").signature, rng)
        assert isinstance(amount, int)
    assert made_up_arguments(definition.run, Random(0)) == ()


def test_an_unknown_workflow_is_named():
    """The error for an unknown workflow lists the existing ones."""
    with pytest.raises(UnknownWorkflowType, match="Plain v1"):
        drawn(1, workflow="Nope")


@pytest.mark.parametrize(
    ("make", "said"),
    [
        (lambda: Strike("flood", 1), "choose from owner-crash, crash, partition"),
        (lambda: Strike("partition", 0), "point must be at least 1"),
        (lambda: Strike("partition", 1, seconds=0), "seconds more than 0"),
        (lambda: Strike("crash", 1), "node must be given for crash"),
        (lambda: Strike("owner-crash", 1, node=2), "only for crash"),
    ],
)
def test_an_impossible_strike_is_refused(make, said):
    """An invalid strike is refused with an explanation."""
    with pytest.raises(ConfigurationError, match=said):
        make()
    assert list(STRIKES) == ["owner-crash", "crash", "partition", "worker-crash"]
