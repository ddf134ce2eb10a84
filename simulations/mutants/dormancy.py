"""Bugs that lose or strand dormant runs."""

from typing import Any, Final

from attrs import evolve

from flowactor.cluster.runs.run_actor import RunActor
from flowactor.cluster.runs.unloading import Unloader
from flowactor.cluster.service import listing
from flowactor.machine.dormancy.index import DormantRuns
from flowactor.machine.dormancy.rules import Dormancy
from flowactor.machine.live_state import LiveState
from flowactor.machine.migration import rows
from flowactor.machine.queues.queued_runs import QueuedRuns
from flowactor.machine.requests.start import StartRun
from flowactor.machine.rows import tables
from flowactor.simulation.scenario import Depth
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload

_RULE: Final = "dormancy_is_invisible"
_TWIN: Final = "tests/machine/dormancy/test_twin.py::test_the_twin_gives_the_same_answers"
_OF_NODES: Final = "tests/cluster/test_dormant_runs.py::"
_MOVE: Final = f"{_OF_NODES}test_every_kind_of_wait_ends"
_DORMANT: Final = Workload(lambda seed: evolve(swarm.draw_at(Depth.CORE)(seed), waiting_runs=0))
"""The swarm with all its features, because its plain workflows hardly ever wait."""


@mutant(tables.is_open_workflow, rule=_RULE, test=_MOVE)
def dormant_run_moves_like_a_closed_one(original: Original, values: Any) -> bool:
    """A move leaves the inbox, the steps and the timers of a dormant run behind."""
    return False


@mutant(rows._others, rule=_RULE, test=_MOVE)
def wake_times_do_not_move(original: Original, reader: Any, slot: Any, after: Any) -> Any:
    """The timers of a dormant run never fire in its new group."""
    return (row for row in original(reader, slot, after) if row[1] != "wake_times")


@mutant(DormantRuns.add, rule=_RULE, workload=_DORMANT)
def no_wake_time(original: Original, runs: DormantRuns, run_id: Any, dormant: Any) -> None:
    """The timers of a dormant run never fire."""
    original(runs, run_id, evolve(dormant, due_ns=0))


@mutant(LiveState.tables_of, rule=_RULE, workload=_DORMANT)
def woken_without_its_parts(original: Original, live: LiveState, run: Any) -> tuple[str, ...]:
    """A run is loaded like an idle actor, without its steps and timers."""
    return ()


@mutant(Dormancy.wake, rule=_RULE, workload=_DORMANT)
def dormant_run_counts_as_closed(original: Original, rules: Dormancy, run_id: Any) -> bool:
    """Signals, replies and admissions for a dormant run are refused."""
    return False


@mutant(LiveState.make_dormant, rule=_RULE, test=_TWIN)
def unloaded_before_it_is_written(
    original: Original, live: LiveState, run: Any, dormant: Any
) -> None:
    """The holds and promises that have changed since the last flush are lost."""
    original(live, run, dormant)
    live.records.unload(run.run_id)


@mutant(StartRun.open, rule=_RULE, test=_TWIN)
def replaced_run_stays_dormant(
    original: Original, start: StartRun, state: Any, replaced: Any, **options: Any
) -> Any:
    """A workflow id has two open runs."""
    is_dormant = replaced is not None and replaced.run_id in state.live.dormant
    return original(start, state, None if is_dormant else replaced, **options)


@mutant(listing._versions, rule=_RULE, test=f"{_OF_NODES}test_reads_see_the_same_and_wake_nothing")
def versions_omit_dormant_runs(original: Original, types: Any, select: Any) -> Any:
    """An operator deletes code that is still needed."""
    return (count for count in original(types, select) if count.node or count.parked)


@mutant(RunActor.only_waits, rule=_RULE, test=f"{_OF_NODES}test_unfinished_code_stays_loaded")
def unloaded_between_activations(original: Original, actor: RunActor) -> bool:
    """A run whose activation was cut short becomes dormant, and nothing wakes it."""
    return True


@mutant(
    QueuedRuns._nearest_holder,
    rule=_RULE,
    test=f"{_OF_NODES}test_a_queue_knows_of_a_dormant_ancestor",
)
def dormant_ancestor_is_overlooked(
    original: Original, queued: QueuedRuns, run: Any, queue: str, inspect: Any
) -> Any:
    """A queue misses a deadlock, because the run that holds its slot is not in memory."""
    loaded = inspect.__self__.open
    return original(queued, run, queue, lambda run_id: inspect(run_id if run_id in loaded else ""))


@mutant(
    Unloader._portion, rule=_RULE, test=f"{_OF_NODES}test_an_upgrade_unloads_its_backlog_slowly"
)
def backlog_is_unloaded_at_once(original: Original, unloader: Unloader) -> int:
    """After an upgrade, unloading crowds all other work out of the log."""
    return unloader._surplus()
