"""Deletes the rows of ``once`` that no run can need any more.

``once`` stores a row in the same transaction as a step's work, so that a retry of the step can skip
that work. Deleting the row too early would let the work happen twice.

It asks the cluster about each old row's run, and about a fork that has taken over its workflow id,
because age alone does not show that a step will never run again.
"""

from typing import Any, Final

from attrs import frozen

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.outbox.delivery import for_each
from flowactor.ext.outbox.tables import Condition, Subquery, Tables, UseTables, load

BATCH_ROWS: Final = 100
_ACTOR_VERSION: Final = 0
"""The workflow version by which the run of a keyed actor is recognized."""


@frozen
class _Step:
    """The row that ``once`` has written for a call of a step, without the result."""

    key: str
    workflow_id: str
    run_id: str
    step: str


async def prune_batch(client: fa.Client, use_tables: UseTables, before: float) -> bool:
    """Delete rows from ``before`` whose steps cannot run again. True if there may be more."""

    async def needed_keys(run: tuple[str, str]) -> list[str]:
        workflow_id, run_id = run
        rows_of_run = [row for row in rows if (row.workflow_id, row.run_id) == run]
        steps = {row.step for row in rows_of_run}
        needed = await _needed_steps(client.get_handle(*run), steps)
        if needed != steps:  # a fork may have taken over the id, or a restored run has started over
            needed |= await _needed_steps(client.get_handle(workflow_id), steps, except_run=run_id)
        return [row.key for row in rows_of_run if row.step in needed]

    def settle(tables: Tables) -> None:
        tables.delete("steps", [row.key for row in rows if row.key not in needed])
        # Reset the age of the other rows, so that the next batch gets past them.
        tables.update("steps", ("key", "in", sorted(needed)), at=system.now())

    is_old: Condition = ("at", "lt", before)
    # After a restore, a run's start may be back in the outbox. The cluster does not know that run
    # yet, but the run will need its rows.
    has_begun: Condition = ("workflow_id", "not in", Subquery("starts", "id"))
    rows = await use_tables(
        lambda tables: load(
            tables, "steps", _Step, is_old, has_begun, order=["at"], limit=BATCH_ROWS
        )
    )
    if rows:
        runs = sorted({(row.workflow_id, row.run_id) for row in rows})
        needed = {key for keys in await for_each(runs, needed_keys) for key in keys}
        await use_tables(settle)
    return len(rows) == BATCH_ROWS


async def _needed_steps(
    handle: fa.WorkflowHandle[Any], steps: set[str], except_run: str = ""
) -> set[str]:
    """Select the steps that the run, or a fork of it, may attempt again.

    With ``except_run``, the handle names whichever run has the workflow id now, and ``except_run``
    is the run that wrote the rows, which has been checked already.
    """
    try:
        run = await handle.describe()
        if run.status is fa.RunStatus.COMPLETED or run.run_id == except_run:
            return set()
        if not run.status.is_open:
            # A run that did not complete can be retried, but an unrelated run needs no old rows.
            may_use_rows = not except_run or run.repair.forked_from is not None
            return steps if may_use_rows else set()
        events = await handle.history()
    except fa.NotFound:
        return set()
    except fa.WorldError:
        return steps
    if run.version == _ACTOR_VERSION and run.status is fa.RunStatus.RUNNING:
        # An actor is open for good, and its history covers only its latest messages.
        called = {event.detail for event in events if event.kind == "step_scheduled"}
        steps = steps & {*called, *(step.key for step in run.steps)}
    # A step that the run has not called may be one that it called before it was restored.
    return steps - {event.detail for event in events if event.kind == "step_completed"}
