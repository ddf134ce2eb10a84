"""Mutants of the rules by which queues and schedules follow deploys, and outlast outages."""

from collections.abc import Sequence
from typing import Final

from flowactor.library import ScheduleActor
from flowactor.machine.queues import deploys
from flowactor.machine.queues.declarations import Declarations
from flowactor.machine.queues.declared import Declaration
from flowactor.machine.requests.start import StartRun
from flowactor.simulation.scenario import Depth
from simulations.deploys import draw_deploy
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload

DEPLOYS: Final = Workload(draw_deploy, Depth.NODE)
_OUTAGES: Final = "tests/features/queues/test_outages.py"


@mutant(deploys.preferred, rule="declarations_follow_live_nodes", workload=DEPLOYS)
def edit_needs_a_release(
    original: Original,
    known: Declaration,
    serving: Sequence[Declaration],
    reported: Sequence[Declaration],
) -> Declaration | None:
    """A schedule keeps its old argument until the release is increased."""
    wanted: Declaration | None = original(known, serving, reported)
    is_edit = wanted is not None and wanted.release == known.release and not known.withdrawn
    return None if is_edit else wanted


@mutant(deploys.is_removed, rule="schedule_follows_deploys", workload=DEPLOYS)
def renamed_schedule_runs_twice(
    original: Original, known: Declaration, reported: Sequence[Declaration], apps: Sequence[str]
) -> bool:
    """A schedule that no app declares any more keeps running."""
    return False


@mutant(
    Declarations._claim,
    rule="schedule_follows_deploys",
    test="tests/features/queues/test_deploys.py::test_an_upgrade_is_no_edit_but_may_remove",
)
def upgrade_forgets_the_old_app(
    original: Original, declarations: Declarations, app: object
) -> None:
    """An upgrade undoes the changes of operators, and misses what its deploy has removed."""


@mutant(
    Declarations.note_restore,
    rule="newest_time_starts",
    test=f"{_OUTAGES}::test_a_restore_keeps_the_limit_of_an_hour",
)
def restore_bills_again(original: Original, declarations: Declarations) -> None:
    """A restored cluster starts an old time that the lost cluster has already started."""


@mutant(
    ScheduleActor._may_start_late,
    rule="newest_time_starts",
    test=f"{_OUTAGES}::test_the_newest_missed_time_starts_unless_it_is_ruled_out",
)
def long_outage_drops_a_time(original: Original, schedule: ScheduleActor, time: object) -> bool:
    """Nobody is billed in a month whose time falls into an outage."""
    return False


@mutant(
    StartRun._may_precede_its_code,
    rule="first_task_waits",
    test="tests/tasks/test_deploys.py::test_the_first_task_of_an_app_waits_for_its_code",
)
def first_task_is_refused(original: Original, start: StartRun, level: int) -> bool:
    """A web server that is reloaded before the nodes cannot enqueue the app's first task."""
    return False
