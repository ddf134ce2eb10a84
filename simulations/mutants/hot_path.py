"""Bugs in what makes a step cheap: warm standbys, and operations and entries that wait a moment."""

from typing import Final

import trio
from attrs import evolve

from flowactor.cluster.attempts.direct_attempt import DirectAttempt, OnEnd
from flowactor.cluster.group.batching import DeferredEntries, NextEntry
from flowactor.cluster.group.messages import BatchInput
from flowactor.cluster.runs.residency import YoungRuns
from flowactor.concurrency import Promise
from flowactor.identity import NodeId
from flowactor.limits import NANOSECONDS, WARM_SECONDS
from flowactor.machine.state import RunState
from flowactor.raft import Entry
from flowactor.steps import Outcome
from simulations import swarm
from simulations.mutants.interaction import INTERACTION
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload

WARM: Final = Workload(lambda seed: evolve(swarm.draw(seed), warm_seconds=5 * WARM_SECONDS))
"""Runs of the swarm in which young runs change their owner."""


@mutant(YoungRuns.admit, rule="new_owner_really_runs", workload=WARM)
def young_run_forgotten(original: Original, young: YoungRuns, run: RunState) -> bool:
    """A node that left a new run to its owner does not take it over later."""
    is_young: bool = original(young, run)
    young.discard(run.run_id)
    return is_young


@mutant(
    NextEntry.exchange,
    rule="proposal_once",
    test="tests/cluster/api/test_direct_changes.py::test_operations_share_the_next_entry",
)
def held_operations_lost(
    original: Original, entry: NextEntry, batch: BatchInput, applied: int
) -> None:
    """A leader drops what waits for the entry under way. Only the retries of clients hide it."""
    original(entry, batch, applied)
    entry._deferred.operations.clear()


@mutant(
    NextEntry.applied,
    rule="proposal_once",
    test="tests/cluster/api/test_direct_changes.py::test_a_leader_lingers_after_a_large_entry",
)
def lingers_without_end(original: Original, entry: NextEntry, index: int) -> tuple[NodeId, ...]:
    """A leader waits for successors that never come. Only the retries of clients hide it."""
    senders: tuple[NodeId, ...] = original(entry, index)
    if entry._awaited:
        entry._until_ns += 3600 * NANOSECONDS
    return senders


@mutant(DeferredEntries.take, rule="restart_emits_nothing_twice")
def put_off_entries_stay(original: Original, deferred: DeferredEntries) -> list[Entry]:
    """Entries that were put off are applied again with the next ones."""
    return list(deferred.entries)


@mutant(
    DeferredEntries.batch_ended,
    rule="one_delivery_path",
    test="tests/cluster/group/test_batching.py::test_a_hanging_write_holds_no_commit_back",
)
def put_off_until_the_next_commit(original: Original, deferred: DeferredEntries) -> None:
    """Entries that were put off wait for later ones, which may never be durable here."""


@mutant(DirectAttempt._record, rule="report_recorded_once", workload=INTERACTION)
async def outcome_overtakes_reports(
    original: Original,
    attempt: DirectAttempt,
    scope: trio.CancelScope,
    recorded: Promise[None],
    outcome: Outcome | None,
    on_end: OnEnd,
) -> None:
    """A step without a task ends before the last values that it sent to a stream are recorded."""
    recorded.set(None)
    await original(attempt, scope, recorded, outcome, on_end)
