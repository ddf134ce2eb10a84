"""Mutants of pauses, delays, forks, imports, bulk operations and ids that are used again."""

from collections.abc import Iterator
from random import Random
from typing import Any, Final

import trio
from attrs import evolve

from flowactor.client import bulk_run
from flowactor.client.connection.request_sender import RequestSender
from flowactor.limits import BULK_AT_ONCE
from flowactor.machine.execution import advance, holds, steps, timers
from flowactor.machine.forks.imports import Imports
from flowactor.machine.forks.lineage import Lineage
from flowactor.machine.live_state import LiveState
from flowactor.machine.migration import rows as slot_rows
from flowactor.machine.requests import ImportRun, StartRun, fork
from flowactor.machine.state import RunState
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.bulk_limits import draw_bulk_limits
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.repairs import check_repairs, dusting, with_repairs
from simulations.scenarios import a_retry_of_a_retry
from simulations.workflows import app


def _only_repairs(scenario: Scenario, depth: Depth) -> Scenario:
    return with_repairs(evolve(scenario, app=app, acts=(), old=(), invariants=()), depth)


REPAIRS: Final = Workload(lambda seed: _only_repairs(swarm.draw(seed), Depth.CORE))
MOVING_REPAIRS: Final = Workload(
    lambda seed: _only_repairs(Scenario(app=app, nodes=3, seed=seed, seconds=6.0), Depth.NODE),
    Depth.NODE,
)


def _crash_while_dusting(seed: int) -> Scenario:
    at = round(2 + Random(seed).uniform(0.02, 0.04), 4)  # about when the signals are sent
    return Scenario(
        app=app,
        seed=seed,
        seconds=4.0,
        acts=tuple(dusting(2, 10, 3 * BULK_AT_ONCE)),
        faults=tuple(Crash(node, at, 3) for node in (1, 2, 3)),
        invariants=(check_repairs,),
    )


BULK_SIGNALS: Final = Workload(_crash_while_dusting, Depth.NODE)
BULK_LIMITS: Final = Workload(draw_bulk_limits, Depth.NODE)


@mutant(advance.apply_advance, rule="held_run_stands_still", workload=REPAIRS)
def advance_overtakes_pause(original: Original, live: LiveState, advance: Any, kept: Any) -> Any:
    """An activation that was under way when the run was paused is recorded."""
    run, hold = live.open.get(advance.run_id), live.hold_of(advance.run_id)
    if run is not None and hold is not None:
        live.set_hold(run, None)
    return original(live, advance, kept)


@mutant(steps.restart_steps, rule="held_run_stands_still", workload=REPAIRS)
def pause_forgets_new_owner(original: Original, live: LiveState, run: RunState) -> None:
    """An owner that came during a pause repeats the attempts of the one before."""
    if not live.hold_of(run.run_id):
        original(live, run)


@mutant(fork.arrive, rule="fork_keeps_results", workload=REPAIRS)
def fork_repeats_steps(
    original: Original, live: LiveState, run: RunState, event: Any, values: Any
) -> None:
    """The steps that a fork has kept are still pending."""
    live.enqueue(run, event)


@mutant(StartRun.open, rule="one_open_run_per_id", workload=REPAIRS)
def replaced_run_goes_on(
    original: Original, start: StartRun, state: Any, replaced: Any, *rest: Any, **named: Any
) -> Any:
    """A run that is replaced is not terminated."""
    return original(
        start,
        state,
        replaced.summary() if isinstance(replaced, RunState) else replaced,
        *rest,
        **named,
    )


@mutant(slot_rows.copies, rule="one_open_run_per_id", workload=MOVING_REPAIRS)
def past_runs_stay_behind(original: Original, rows: Any, slots: Any, after: Any) -> Iterator[Any]:
    """A slot moves with only the current run of each workflow id."""
    past = {row[1] for row in rows.scan("past_runs")}
    return (item for item in original(rows, slots, after) if past.isdisjoint(item[1].key))


@mutant(ImportRun.apply, rule="import_is_the_same_run", workload=MOVING_REPAIRS)
def piece_is_imported_twice(original: Original, piece: ImportRun, state: Any) -> Any:
    """A piece is appended although another client has brought it already."""
    return original(evolve(piece, after=state.imports.rows_of(piece.run_id)), state)


@mutant(
    Imports.make_room,
    rule="import_is_the_same_run",
    test="tests/features/repair/test_import.py::test_the_slot_moves_away_during_an_import_and_returns",
)
def old_pieces_outlast_a_move(original: Original, imports: Imports, run_id: str) -> None:
    """An unfinished import expires after the whole run has arrived, and deletes its history."""


@mutant(holds.unpause, rule="delay_ends_on_time", workload=REPAIRS)
def resume_ends_the_delay(original: Original, live: LiveState, run: RunState) -> Any:
    """A run that is resumed during its delay begins at once."""
    holds.end_delay(live, run)
    return original(live, run)


@mutant(timers.due_items, rule="delay_ends_on_time", workload=REPAIRS)
def pause_stops_the_delay(original: Original, run: RunState, hold: Any) -> Any:
    """The delay of a paused run does not fall due."""
    return original(run, None if hold and hold.paused else hold)


@mutant(RequestSender.send_as_it_is, rule="bulk_acts_once", workload=BULK_SIGNALS)
def bulk_repeats_its_signals(original: Original, sender: RequestSender, request: Any) -> Any:
    """Each attempt of a step of a bulk operation has a session of its own."""
    return original(sender, evolve(request, session=f"{request.session} {trio.current_time()}"))


@mutant(
    Lineage.report_of_repair,
    rule="descendant_repairs_its_ancestors",
    workload=scripted(a_retry_of_a_retry.STORY),
)
def only_the_origin_is_repaired(
    original: Original, lineage: Lineage, run_id: str, fork: Any
) -> Any:
    """A run does not pass on the news that its fork has completed."""
    return original(lineage, run_id, fork) if run_id == fork[1] else None


@mutant(bulk_run._check_count, rule="bulk_keeps_its_limit", workload=BULK_LIMITS)
def only_the_client_checks_the_limit(original: Original, count: int, _runs_max: int | None) -> None:
    """A bulk operation also acts on runs that began to match after its client had counted."""
    original(count, None)
