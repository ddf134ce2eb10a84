"""Bugs that lose or strand dormant runs."""

from random import Random
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.runs.run_actor import RunActor
from flowactor.cluster.runs.unloading import Unloader
from flowactor.cluster.service import listing
from flowactor.limits import SLOTS
from flowactor.machine.dormancy.checks import CodeChecks
from flowactor.machine.dormancy.index import DormantRuns
from flowactor.machine.dormancy.pace import WakePace
from flowactor.machine.dormancy.rules import Dormancy
from flowactor.machine.execution import holds
from flowactor.machine.live_state import LiveState
from flowactor.machine.messages import receive
from flowactor.machine.migration import rows
from flowactor.machine.owners.load import Load
from flowactor.machine.queues.due_order import DueOrder
from flowactor.machine.queues.queued_runs import QueuedRuns
from flowactor.machine.replies import Done
from flowactor.machine.requests.start import StartRun
from flowactor.machine.rows import tables
from flowactor.simulation.orders import Split
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.queues import club, delayed_drafts

_RULE: Final = "dormancy_is_invisible"
_TWIN: Final = "tests/machine/dormancy/test_twin.py::test_the_twin_gives_the_same_answers"
_TIMING: Final = "tests/machine/dormancy/test_timing_twin.py::test_the_twin_keeps_order_and_time"
_OF_CHECKS: Final = "tests/cluster/test_background_check.py::"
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


@mutant(DueOrder.has_earlier, rule="delays_keep_order", test=_TIMING)
def loaded_run_overtakes_a_dormant_one(original: Original, order: DueOrder, position: Any) -> bool:
    """Delayed runs join their queue in the order in which their timers happen to fire."""
    return False


def _delays_in_two_groups(seed: int) -> Scenario:
    acts = tuple(delayed_drafts(Random(seed), begin=3.0))
    return Scenario(
        app=club(0, 1, "skip"),
        seed=seed,
        acts=acts,
        changes=(Split(0, 0.5),),
        seconds=6.0,
        sockets=False,
    )


@mutant(
    DueOrder.has_earlier,
    rule="delays_keep_order",
    workload=Workload(_delays_in_two_groups, Depth.NODE),
)
def run_overtakes_one_of_another_group(original: Original, order: DueOrder, position: Any) -> bool:
    """The queue admits a delayed run while the news of an earlier one is on its way."""
    return False


@mutant(holds.report_delay, rule="delays_keep_order", test=_TIMING)
def older_delays_are_not_expected(original: Original, live: LiveState, run: Any) -> None:
    """The runs that were delayed before an upgrade can still be overtaken."""


@mutant(
    receive._report_if_missing,
    rule="delays_keep_order",
    test="tests/cluster/test_lost_delays.py::test_a_restore_does_not_block_the_queue",
)
def lost_run_is_expected_forever(
    original: Original, state: Any, queue: Any, send: Any, asked: Any
) -> Done:
    """A delayed run that a restore has lost blocks its key."""
    return Done()


@mutant(LiveState.extend_timeouts, rule="pacing_spares_timeouts", test=_TIMING)
def pacing_uses_up_a_timeout(original: Original, live: LiveState, run: Any, since_ns: int) -> None:
    """A run times out while it waits for its turn to wake."""


@mutant(WakePace.unpaced_ns, rule="pacing_spares_timeouts", test=_TIMING)
def outage_extends_a_timeout(original: Original, pace: WakePace, due_ns: int) -> int:
    """A dormant run executes although its timeout has expired during an outage."""
    return due_ns


@mutant(
    Load.count_active,
    rule="pacing_spares_timeouts",
    test="tests/machine/dormancy/test_rules.py::test_steps_that_only_wait_are_no_load",
)
def waiting_steps_count_as_load(original: Original, load: Load, since_ns: int) -> int:
    """An absent worker slows down all timers."""
    return load.total


@mutant(
    CodeChecks.progress_of,
    rule="dormant_runs_are_checked",
    test=f"{_OF_CHECKS}test_frequent_deploys_still_cover_every_run",
)
def each_round_begins_at_the_first_slot(original: Original, checks: CodeChecks, code: Any) -> Any:
    """With frequent deploys, the runs in the last slots are never checked."""
    progress = original(checks, code)
    is_new = progress is not checks._recorded.get(code)
    return evolve(progress, position=0, after="", end=SLOTS) if is_new else progress


@mutant(
    Dormancy._state_of_task,
    rule=_RULE,
    test="tests/web/test_task_names.py::test_every_task_is_counted_under_its_name",
)
def dormant_tasks_all_count_as_waiting(original: Original, rules: Dormancy, run: Any) -> str:
    """Delayed tasks look like a backlog."""
    return "waiting"
