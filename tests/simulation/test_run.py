"""A single run at either depth: what it finds, how fast virtual time passes, and how it ends."""

import gc
import re
from time import perf_counter

import pytest

from flowactor.simulation.faults import (
    Crash,
    DiskFull,
    DiskSlow,
    DiskStall,
    Partition,
    Pause,
    Wipe,
)
from flowactor.simulation.outcome import Failure
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import (
    AskQuery,
    Cancel,
    Depth,
    Scenario,
    Signal,
    Start,
    Terminate,
)
from flowactor.simulation.strike import Strike
from flowactor.simulation.trace import Kind
from flowactor.simulation.world import Unfinished
from tests.simulation import flows
from tests.simulation.flows import APP

FORGOTTEN_MAX = 100
"""Objects in reference cycles left behind by libraries, such as Trio; a run creates hundreds and
more.
"""
EVERY = 3
"""A test tries one in this many points."""


@pytest.fixture(params=Depth, ids=lambda depth: depth.value)
def depth(request):
    return request.param


@pytest.fixture
def play(depth):
    def play(*acts, strike=None, **changes):
        told = {"app": APP, "seed": 3, "acts": acts, "seconds": 2.0, "sockets": False}
        return simulate(Scenario(**(told | changes)), depth, keep=True, strike=strike)

    return play


def answers(outcome):
    return [line[3][2] for line in outcome.lines if line[2] == Kind.ANSWERED]


@pytest.mark.long
def test_clients_use_all_that_a_run_offers(play):
    """Signals, queries, cancellation and termination work through the real client."""
    results = {}
    outcome = play(
        Start(0.5, "Patient", "a"),
        AskQuery(1.5, "a", "noted"),
        Signal(1.9, "a", "note", ("hello",)),
        Start(0.5, "Patient", "b"),
        Cancel(1.0, "b"),
        Start(0.5, "Patient", "c"),
        Terminate(1.0, "c"),
        invariants=(lambda world: results.update(world.results),),
    )
    assert outcome.failure is None
    assert "[]" in answers(outcome)
    assert results["a"] == ["hello"]
    assert (results["b"].value, results["c"].value) == ("cancelled", "terminated")


@pytest.mark.long
def test_a_signal_that_comes_before_its_run_waits_for_it(play):
    """A client retries while the run that it asks about may still be started."""
    outcome = play(Signal(0.3, "a", "note", ("early",)), Start(1.0, "Patient", "a", client=2))
    assert outcome.failure is None


@pytest.mark.long
def test_a_run_that_waits_for_ever_is_counted_where_it_waits(play):
    """A run that legitimately waits for ever does not fail the simulation, but is counted with its
    line.
    """
    outcome = play(Start(0.0, "Patient", "run-1", ()), Start(0.0, "Patient", "run-2", ()))
    code = flows.Patient.run.__code__
    (place,) = outcome.waiting
    assert outcome.failure is None
    assert (outcome.runs, outcome.waiting[place]) == (2, 2)
    assert place == f"{code.co_filename}:{code.co_firstlineno + 1}"
    ended = play(Start(0.0, "Patient", "run-1", ()), Signal(0.5, "run-1", "note", ("x",)))
    assert (ended.runs, ended.waiting) == (1, {})


@pytest.mark.long
def test_checks_are_told_what_never_ended(play):
    """A user's invariant can require that a run ends after a signal or a cancellation."""
    found = {}
    code = flows.Patient.run.__code__
    outcome = play(
        Start(0.0, "Patient", "waits", ()),
        Start(0.0, "Order", "ends", (1,)),
        invariants=(lambda world: found.update(world.unfinished),),
    )
    assert outcome.failure is None
    place = f"{code.co_filename}:{code.co_firstlineno + 1}"
    assert found == {"waits": Unfinished(place)}


@pytest.mark.long
def test_runs_end_the_same_however_often_they_leave_memory(play):
    """Nodes that drop every idle run at once, and replay it whenever it wakes, compute what others
    do, also if an owner dies.
    """

    def results(idle_runs):
        found = {}
        outcome = play(
            *(Start(0.1, "Order", f"order {number}", (4,)) for number in range(3)),
            Start(0.1, "Patient", "patient"),
            Signal(1.9, "patient", "note", ("hello",)),
            faults=(Crash(1, 0.8, 1.2),),
            idle_runs=idle_runs,
            invariants=(lambda world: found.update(world.results),),
        )
        assert outcome.failure is None
        return found

    assert (
        results(0)
        == results(None)
        == dict.fromkeys(("order 0", "order 1", "order 2"), 4) | {"patient": ["hello"]}
    )


@pytest.mark.long
def test_a_month_passes_in_no_time(play):
    """Virtual time without events costs nothing, even a month with all nodes down."""
    begun = perf_counter()
    down = tuple(Crash(node, at=2.0, until=30 * 86_400.0) for node in (1, 2, 3))
    outcome = play(
        Start(0.5, "Long", "a", (30,)),
        faults=down,
        seconds=30 * 86_400.0 + 10,
        invariants=(lambda world: dict(world.results)["a"] == "done",),
    )
    assert outcome.failure is None
    assert outcome.virtual_seconds > 30 * 86_400
    assert perf_counter() - begun < 20


@pytest.mark.long
def test_an_effect_that_happens_twice_is_found(depth):
    """Without an idempotency key, some crash of the owner repeats a step's effect, and the user's
    invariant reports it.
    """
    scenario = Scenario(
        app=APP,
        seed=3,
        acts=(Start(0.5, "Careless", "a"),),
        seconds=1.0,
        sockets=False,
        invariants=(lambda world: world.ledger("parcels").check_each_step_once(),),
    )
    plain = simulate(scenario, depth)
    assert plain.failure is None
    struck = [
        simulate(scenario, depth, keep=True, strike=Strike("owner-crash", point))
        for point in range(1, plain.points + 1, EVERY)
    ]
    found = [outcome.failure.checker for outcome in struck if outcome.failure]
    assert set(found) == {"ledger parcels"}
    assert len(found) < len(struck)
    for outcome in struck:
        assert kinds_of_the_dead(outcome) == [Kind.STOPPED]


def kinds_of_the_dead(outcome):
    """Kinds of trace lines about a node between its crash and its restart."""
    lines = outcome.lines
    at = next(number for number, line in enumerate(lines) if line[2] == Kind.FAULT)
    dead = int(re.search(r"node=(\d)", lines[at][3][1])[1])
    told = [line[2] for line in lines[at:] if line[1] == dead]
    return told[: told.index(Kind.STARTED)]


@pytest.mark.long
def test_an_escape_fails_the_run_with_its_line(play):
    """A step that reads the real clock fails the run, with file, line and remedy."""
    failure = play(Start(0.5, "Escaping", "a")).failure
    line = flows.look_at_the_clock.function.__code__.co_firstlineno + 3
    assert failure.checker == "escape"
    assert failure.message.startswith(f"{flows.__file__}:{line} calls time.time")


REACH = flows.reach_out.function.__code__.co_firstlineno


@pytest.mark.long
@pytest.mark.parametrize(
    ("way", "called", "line"),
    [
        ("datetime.now", "datetime.now", REACH + 7),
        ("time.monotonic", "time.monotonic", REACH + 7),
        ("random", "random", REACH + 7),
        ("posix.urandom", "posix.urandom", REACH + 8),
        ("child", "datetime.now", flows.child.__code__.co_firstlineno + 2),
    ],
)
def test_a_step_does_not_escape_by_another_name(play, way, called, line):
    """Functions imported by name, and those that cannot be replaced, are detected in step bodies
    and in tasks they start.
    """
    failure = play(Start(0.5, "Reaching", "a", (way,))).failure
    assert failure.checker == "escape"
    assert failure.message.startswith(f"{flows.__file__}:{line} calls {called}, which leaves")


@pytest.mark.long
def test_a_step_may_log(play):
    """Log lines may contain the real time, because they do not enter the trace."""
    assert play(Start(0.5, "Reaching", "a", ("log",))).failure is None


@pytest.mark.long
def test_a_run_that_hangs_is_no_liveness(play):
    """A run that does not end within the recovery time fails the simulation and is named."""
    outcome = play(Start(0.5, "Hanging", "a"), healing_seconds=5.0)
    failure, code = outcome.failure, flows.Hanging.run.__code__
    assert failure.checker == "I36"
    assert failure.at_seconds == pytest.approx(7.0)
    place = f" (at {code.co_filename}:{code.co_firstlineno + 1})"
    assert re.fullmatch(r"run 'a' \(\w+\) has not ended its step 'hang'", failure.recorded)
    assert failure.message == failure.recorded + place
    recorded = [line[3] for line in outcome.lines if line[2] == Kind.FAILED]
    assert recorded == [("I36", failure.recorded)], "the trace does not depend on file paths"


@pytest.mark.long
def test_a_run_without_an_end_is_named_with_its_line(play):
    """A run that requests steps for ever keeps the nodes busy, and the failure names the requesting
    line.
    """
    begin = Start(0.5, "Restless", "a")
    failure = play(begin, app=flows.RESTLESS, seconds=1.0, healing_seconds=2.0).failure
    code = flows.Restless.run.__code__
    assert failure.checker in {"I34", "I36"}, "nodes are behind, or a step is in progress"
    assert failure.message.endswith(f" (at {code.co_filename}:{code.co_firstlineno + 2})")


@pytest.mark.long
def test_a_failing_check_of_the_user_is_the_outcome(play):
    """An exception of a user's invariant is reported as it is, with its line."""

    def never(_):
        raise AssertionError("never satisfied")

    failure = play(invariants=(never,)).failure
    line = never.__code__.co_firstlineno + 1
    assert failure.checker == "assertion"
    assert failure.message == f"never satisfied (at {__file__}:{line})"


@pytest.mark.long
def test_points_are_counted_and_struck_exactly(play, depth):
    """A strike changes nothing before its point: until then the traces are equal, line by line."""
    plain = play(Start(0.5, "Order", "a", (2,)))
    scenario = Scenario(
        app=APP, seed=3, acts=(Start(0.5, "Order", "a", (2,)),), seconds=2.0, sockets=False
    )
    struck = simulate(scenario, depth, keep=True, strike=Strike("owner-crash", point=5))
    assert plain.points > 5
    assert plain.failure is None
    assert struck.failure is None
    at = next(number for number, line in enumerate(struck.lines) if line[2] == Kind.FAULT)
    assert struck.lines[:at] == plain.lines[:at]
    assert struck.lines[at][3][0] == "crash"


@pytest.mark.long
def test_a_strike_can_part_the_owner_from_all_others(depth):
    """A strike can isolate the owner from all other nodes, and everything finishes afterwards."""
    scenario = Scenario(
        app=APP, seed=3, acts=(Start(0.5, "Order", "a", (2,)),), seconds=2.0, sockets=False
    )
    outcome = simulate(scenario, depth, keep=True, strike=Strike("partition", point=3))
    assert outcome.failure is None
    assert [line[3][0] for line in outcome.lines if line[2] == Kind.FAULT] == ["partition"] * 2


@pytest.mark.long
def test_a_cluster_without_a_majority_makes_no_promise(play):
    """If too many disks are lost, liveness is not required and no failure is reported."""
    faults = (Partition(((1,), (2, 3)), at=0.5),)
    assert play(faults=faults, nodes=3).failure is None


@pytest.mark.long
def test_a_run_leaves_nothing_behind(play):
    """The objects of a run are freed when its outcome is returned, so a campaign does not grow."""
    play(Start(0.5, "Patient", "a"), Signal(1.0, "a", "note", ("hello",)))
    gc.collect()
    outcome = play(Start(0.5, "Patient", "a"), Signal(1.0, "a", "note", ("hello",)))
    assert outcome.failure is None
    assert gc.collect() < FORGOTTEN_MAX


@pytest.mark.long
def test_what_ails_a_disk_ails_the_next_one_too(play):
    """Disk faults also apply to a replaced disk, and overlapping ones end separately."""
    outcome = play(
        Start(0.5, "Order", "a", (1,)),
        faults=(
            DiskStall(3, 0.5, 1.2),
            DiskSlow(3, 0.1, 0.6, 1.9),
            Wipe(3, 0.8, 1.0),
            DiskStall(3, 0.9, 1.6),
            DiskFull(1, 0.7, 1.5),
            DiskFull(1, 0.8, 1.1),
        ),
    )
    assert outcome.failure is None


@pytest.mark.long
def test_who_is_not_healed_stands_still_for_ever(play):
    """If only two of three nodes are healed, the third stays frozen, even if the fault that had
    stopped it was to end at that moment.
    """
    outcome = play(Start(0.5, "Order", "a", (1,)), faults=(Pause(3, 1.0),), core=(1, 2))
    assert outcome.failure is None
    late = [line[2:] for line in outcome.lines if line[0] > 2_000_000_000 and line[1] == 3]
    said = [told for told in late if told[0] != Kind.RECEIVED]  # the kernel keeps running
    assert said == [(Kind.STOPPED, ("the run is over",))]


@pytest.mark.long
def test_an_upgrade_is_part_of_a_run(play):
    """The group's level rises after the last old node was upgraded, while a run is open."""
    sleeper = Start(0.1, "Long", "s", (1,))
    restarts = tuple(Crash(node, at, at + 0.2) for node, at in ((2, 0.6), (1, 1.4)))
    first = play(sleeper, old=(1, 2), faults=restarts[:1], seconds=3.0)
    assert not first.marks.get("level raised under open runs")
    both = play(sleeper, old=(1, 2), faults=restarts, seconds=3.0)
    assert both.marks["level raised under open runs"] == 1


@pytest.mark.parametrize("kind", [AssertionError, ValueError])
def test_the_trace_of_an_exception_has_no_file_path(kind):
    """Otherwise a failing seed would have another digest on each machine."""
    with pytest.raises(kind) as raised:
        raise kind("wrong total")
    failure = Failure.of(raised.value, 0.0)
    assert __file__ in failure.message
    assert failure.recorded == "wrong total"
