"""Mutants of what a fork repeats and inherits, of ``if_closed``, and of scheduled times."""

from typing import Any, Final

from attrs import evolve

import flowactor as fa
from flowactor.client.forks import planning
from flowactor.levels import LASTING_VERSIONS
from flowactor.machine.actors import kept_checkpoints
from flowactor.machine.actors.failed_messages import FailedMessages
from flowactor.machine.actors.lifecycle import KeyedActors
from flowactor.machine.clients.cluster_variables import Variables
from flowactor.machine.forks import reuse
from flowactor.machine.forks.lineage import Lineage
from flowactor.machine.interaction.updates import Updates
from flowactor.machine.messages import starts
from flowactor.machine.requests import ForkRun
from flowactor.machine.rows.history import HistoryRows
from flowactor.machine.start_policy import IfTaken
from flowactor.simulation.scenario import Scenario
from flowactor.workflow.engine.retries.call_matching import Matching
from flowactor.workflow.engine.retries.cautions import Cautions
from flowactor.workflow.engine.retries.kept_keys import KeptKeys
from flowactor.workflow.engine.retries.retry_state import RetryState
from flowactor.workflow.forks.compensations import Compensations
from flowactor.workflow.steps.calls import SagaMarks
from simulations import forks, swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.scenarios import (
    a_message_is_redelivered,
    a_retry_accounts_for_its_work,
    a_retry_asks_about_a_refund,
    a_retry_asks_for_its_key,
    a_retry_keeps_its_keys,
    a_retry_starts_a_step_over,
    a_saga_is_retried,
    two_retries_at_once,
)

_APP: Final = fa.App(forks.WORKFLOWS, schedules=[forks.SCHEDULE])


def _only_forked(seed: int) -> Scenario:
    return forks.with_forks(evolve(swarm.draw(seed), app=_APP, acts=(), old=(), invariants=()))


FORKS: Final = Workload(_only_forked)


@mutant(Compensations.restart, rule="fork_repeats_what_follows", workload=FORKS)
def fork_keeps_compensated_steps(original: Original, sagas: Any, kept: int, failed: int) -> None:
    """The fork of a saga starts at the failed step, although the earlier ones were compensated."""


@mutant(Lineage.rerun_for, rule="fork_repeats_what_follows", workload=FORKS)
def fork_keeps_later_child(original: Original, lineage: Any, run_id: str, child: str) -> None:
    """A fork takes the outcome of a named child that lies after its fork point."""


@mutant(Lineage.set_rerun, rule="fork_repeats_what_follows", workload=FORKS)
def rerun_stops_at_the_child(original: Original, lineage: Lineage, run_id: Any, rerun: Any) -> None:
    """A child that runs again cannot start its own named child again."""
    if lineage.origin_of(run_id) is not None:
        original(lineage, run_id, rerun)


@mutant(Matching.judge, rule="retry_reuses_finished_work", workload=FORKS)
def retry_repeats_later_calls(
    original: Original, matching: Any, cursor: Any, new: Any, known: Any
) -> None:
    """A retry runs the steps and children again that finished after the failure."""


@mutant(Matching._equal_call, rule="result_stays_with_its_call", workload=FORKS)
def equal_calls_match_in_order(original: Original, matching: Any, cursor: Any, known: Any) -> Any:
    """A retry gives the repaired item the result of the next item's equal call."""
    return next(iter(known.equal), None)


_ACCOUNTING: Final = scripted(a_retry_accounts_for_its_work.STORY)


@mutant(Matching.left_out, rule="retry_accounts_for_finished_work", workload=_ACCOUNTING)
def retry_forgets_a_finished_call(original: Original, matching: Any) -> Any:
    """A retry completes with a result that omits another item's finished work."""
    return []


@mutant(planning._cause, rule="retry_begins_at_the_cause", workload=_ACCOUNTING)
def cause_is_found_by_its_text(original: Original, history: Any, end: Any) -> Any:
    """A retry begins at the last of several equal errors, and fails with the first one again."""
    return original(history, evolve(end, causes=()))


@mutant(RetryState.note_call, rule="retry_repeats_cleanup", workload=FORKS)
def retry_skips_the_cleanup(original: Original, retries: Any, key: Any, level: int) -> None:
    """A retry reuses the step of a ``finally`` block, so what it has created stays."""


@mutant(
    Cautions.question,
    rule="retry_asks_about_cleanup",
    workload=scripted(a_retry_asks_about_a_refund.STORY),
)
def retry_ignores_a_refund(original: Original, cautions: Any, other: Any, *, proceeds: bool) -> Any:
    """A retry takes a seat, although the failed run has returned the deposit."""
    return other


REDELIVERED: Final = scripted(a_message_is_redelivered.STORY)


@mutant(FailedMessages.keep, rule="redelivery_is_a_retry", workload=REDELIVERED)
def failed_message_forgets_its_calls(
    original: Original, failed: Any, run: Any, event: Any, end: Any
) -> None:
    """A redelivered message pays again."""
    original(failed, run, event, evolve(end, delivery=None))


@mutant(kept_checkpoints.with_checkpoints, rule="redelivery_is_a_retry", workload=REDELIVERED)
def failed_message_forgets_its_checkpoints(
    original: Original, live: Any, run: Any, end: Any
) -> Any:
    """A failed message is stored without the checkpoints of its unfinished step."""
    kept = original(live, run, end)
    return evolve(kept, delivery=kept.delivery and evolve(kept.delivery, checkpoints=()))


@mutant(kept_checkpoints.inherit_checkpoints, rule="redelivery_is_a_retry", workload=REDELIVERED)
def redelivery_ignores_kept_checkpoints(
    original: Original, live: Any, run: Any, begin: Any
) -> None:
    """A redelivered step repeats its finished call of ``fa.compute``."""


@mutant(Lineage.claim, rule="one_retry_per_run", workload=scripted(two_retries_at_once.STORY))
def retries_do_not_claim(original: Original, lineage: Any, run_id: str, fork_id: str) -> None:
    """Two retries that are checked at the same time both start."""


@mutant(
    Lineage.note_deleted,
    rule="one_retry_per_run",
    test="tests/features/repair/test_finished_work.py::test_a_run_remembers_its_deleted_fork",
)
def deleted_fork_is_forgotten(original: Original, lineage: Any, fork: Any) -> None:
    """A run can be retried a second time once its completed fork has expired."""


@mutant(KeyedActors.has_expired, rule="key_names_one_request", workload=FORKS, seeds=60)
def quiet_actor_remembers_ids(
    original: Original, actors: Any, run: Any, update_id: str, now_ns: int
) -> bool:
    """An actor that gets no other messages returns last week's answer."""
    return False


@mutant(ForkRun.apply, rule="fork_inherits_its_start", workload=FORKS)
def fork_skips_the_delay(original: Original, fork: ForkRun, state: Any) -> Any:
    """The fork of a delayed run begins at once."""
    return original(evolve(fork, plan=evolve(fork.plan, until_ns=0)), state)


@mutant(Lineage.resume_step, rule="fork_keeps_original_keys", workload=FORKS)
def fork_forgets_original_keys(
    original: Original, lineage: Any, fork: str, step: Any, first_run: str
) -> None:
    """A step that a fork resumes cannot find the write that it committed in the origin."""


@mutant(
    Lineage.keep_key,
    rule="fork_keeps_original_keys",
    workload=scripted(a_retry_keeps_its_keys.STORY),
)
def fork_forgets_kept_keys(original: Original, lineage: Any, fork: str, kept: Any) -> None:
    """A retry that was asked to keep its keys pays again under a new key."""


@mutant(
    KeptKeys._decision_about,
    rule="retry_accounts_for_unknown_outcomes",
    workload=scripted(a_retry_asks_for_its_key.STORY),
)
def retry_ignores_the_chosen_key(original: Original, keys: Any, key: Any, subject: Any) -> Any:
    """A voided payment keeps its key although the operator has asked for a new one."""
    decision = original(keys, key, subject)
    return decision and evolve(decision, reuses=True)


@mutant(
    reuse.start_over,
    rule="fork_keeps_original_keys",
    workload=scripted(a_retry_starts_a_step_over.STORY),
)
def other_work_resumes_a_step(original: Original, live: Any, run: Any, call: Any) -> None:
    """The next customer gets the checkpoints and the key of the customer whose step has failed."""


@mutant(Updates.inherit, rule="fork_inherits_its_start", workload=FORKS)
def fork_forgets_update_ids(original: Original, updates: Any, run_id: str, answer: Any) -> None:
    """A fork applies an update again that its origin received before a continue-as-new."""


@mutant(HistoryRows.started, rule="time_starts_once", workload=FORKS)
def new_history_loses_its_time(original: Original, history: Any, run_id: str) -> None:
    """A scheduled run has no time after it has continued as new."""


@mutant(starts.start_child, rule="one_open_run_per_id", workload=FORKS)
def retry_replaces_completed_child(
    original: Original, state: Any, parent: Any, send: Any, start: Any
) -> Any:
    """A child with ``if_closed="retry"`` runs again although it has completed."""
    if start.if_closed is IfTaken.RETRY:
        start = evolve(start, if_closed=IfTaken.REPLACE)
    return original(state, parent, send, start)


@mutant(starts._is_stranger, rule="fork_repeats_what_follows", workload=FORKS)
def fork_adopts_an_earlier_run(
    original: Original, state: Any, fork: Any, rerun: Any, other: Any
) -> bool:
    """A fork takes the result of the run because of which its origin could not start a child."""
    return False


@mutant(Variables.delete, rule="versions_never_repeat", workload=FORKS)
def delete_forgets_the_version(original: Original, variables: Any, name: str, level: int) -> Any:
    """A variable that is deleted and written again starts at version 1."""
    return original(variables, name, LASTING_VERSIONS - 1)


@mutant(
    SagaMarks.covering,
    rule="retry_reuses_finished_work",
    workload=scripted(a_saga_is_retried.STORY),
)
def saga_covers_its_whole_block(original: Original, marks: SagaMarks) -> Any:
    """A saga does not record which calls it compensates, so a retry cannot reuse the others."""
    marks.without_step()
    return original(marks)
