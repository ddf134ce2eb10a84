"""A cluster under every kind of fault, at both depths: safe during the fault, and recovered
afterwards.
"""

import pytest

import flowactor as fa
from flowactor.simulation.faults import (
    KINDS,
    Block,
    Crash,
    Loss,
    Partition,
    Pause,
    PowerCut,
    Reset,
    SyncError,
    kind_of,
    source_of,
)
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth
from flowactor.simulation.timeline.fault_reader import FAMILIES
from flowactor.simulation.trace import Kind
from tests.simulation.fault_scenarios import FAULTS, scenario


def test_every_kind_is_tried():
    """Fails if a new kind of fault has no example in this file."""
    assert list(FAULTS) == list(KINDS)


def test_every_kind_has_a_family():
    """Timelines and ``heal`` would treat a kind without a family as a process fault."""
    assert set(KINDS) <= set(FAMILIES)


@pytest.mark.long
@pytest.mark.parametrize("kind", FAULTS)
@pytest.mark.parametrize(
    "depth", [Depth.CORE, pytest.param(Depth.NODE, marks=pytest.mark.long)], ids=lambda d: d.value
)
def test_a_fault_costs_nothing_but_time(kind, depth):
    """Under every fault, each order is paid exactly once and all requests are answered."""
    outcome = simulate(scenario(*FAULTS[kind]), depth, keep=True)
    assert outcome.failure is None
    struck = [line[3][0] for line in outcome.lines if line[2] == Kind.FAULT and line[3][2] == 1]
    assert struck == [kind_of(fault) for fault in sorted(FAULTS[kind], key=lambda f: f.at)]


@pytest.mark.parametrize(
    ("fault", "wrong"),
    [
        (Crash(4, at=1.0), "there is no node 4, nodes are 1 to 3"),
        (Crash("1", at=1.0), "node='1': '1' is not the number of a node"),
        (Crash(1, at="1"), "at='1': '1' is not a number"),
        (
            Partition(((1,), (2, "3")), at=1.0, until=2.0),
            "sides=((1,), (2, '3')): '3' is not the number of a node",
        ),
        (Crash(1, at=-1.0), "it begins before the run does"),
        (Crash(1, at=2.0, until=1.0), "it ends before it begins"),
        (Loss(1, 2, odds=5.0, at=1.0), "probabilities must be between 0 and 1"),
        (Block(2, 2, at=1.0, until=2.0), "there is no link from a node to itself"),
        (PowerCut((), at=1.0), "it names no node"),
    ],
)
def test_a_schedule_that_cannot_be_played_is_refused(fault, wrong):
    """The error contains the fault as Python and the problem."""
    with pytest.raises(fa.ConfigurationError) as caught:
        scenario(fault)
    assert str(caught.value) == f"{source_of(fault)}: {wrong}"


@pytest.mark.long
def test_a_crash_ends_a_process_at_once():
    """Between its crash and its restart a node is silent."""
    outcome = simulate(scenario(Crash(1, at=1.0, until=2.0)), Depth.NODE, keep=True)
    heard = [
        at_ns / 1e9 for at_ns, node, kind, _ in outcome.lines if node == 1 and kind != Kind.STOPPED
    ]
    assert not [at for at in heard if 1.0 < at < 2.0]
    assert max(heard) > 3.0


@pytest.mark.long
def test_a_paused_process_is_silent_and_comes_back():
    """A paused process neither sends nor receives, and takes part again afterwards."""
    outcome = simulate(scenario(Pause(1, at=1.0, until=2.5)), Depth.NODE, keep=True)
    heard = [at_ns / 1e9 for at_ns, node, _, _ in outcome.lines if node == 1]
    assert not [at for at in heard if 1.0 < at < 2.5]
    assert outcome.failure is None


@pytest.mark.long
def test_a_failed_sync_stops_a_node_which_is_started_again():
    """A failed sync stops a node with that reason, and it is restarted a second later."""
    outcome = simulate(scenario(SyncError(1, at=1.0)), Depth.NODE, keep=True)
    lives = [
        (kind, at_ns / 1e9)
        for at_ns, node, kind, _ in outcome.lines
        if node == 1 and kind in (Kind.STARTED, Kind.STOPPED)
    ]
    (_, began), (stopped, when), (started, again), _ = lives
    assert (began, stopped, started) == (0.0, Kind.STOPPED, Kind.STARTED)
    assert when < again <= when + 1.1
    assert outcome.marks["sync failed"] == 1


@pytest.mark.long
def test_damage_keeps_a_node_down_and_the_others_go_on():
    """A node with a corrupted log refuses to start, and the majority continues."""
    outcome = simulate(scenario(*FAULTS["bit-flip"]), Depth.NODE)
    assert outcome.failure is None
    assert outcome.marks["damage found"] == 1


@pytest.mark.long
def test_a_core_goes_on_while_the_rest_stays_frozen():
    """If only a majority is healed, everything still finishes there."""
    faults = (Partition(((1,), (2,), (3,)), at=1.0), Crash(3, at=1.5))
    outcome = simulate(scenario(*faults, core=(1, 2)), Depth.NODE, keep=True)
    assert outcome.failure is None
    healing = next(at for at, _, kind, what in outcome.lines if (kind, what) == HEALING)
    ended = (Kind.STOPPED, ("the run is over",))
    assert {line[2:] for line in outcome.lines if line[1] == 3 and line[0] > healing} <= {ended}


HEALING = (Kind.PHASE, ("healing",))


@pytest.mark.long
def test_the_same_faults_over_real_websockets():
    """All guarantees also hold over byte-level WebSockets."""
    faults = (*FAULTS["crash"], *FAULTS["loss"], Reset(1, 3, at=3.2))
    assert simulate(scenario(*faults, sockets=True), Depth.NODE).failure is None
