"""Deletes the rows of ``once`` that no run can need any more.

``once`` stores a row in the same transaction as a step's work, so that a retry of the step can skip
that work. Deleting the row too early would let the work happen twice.

It asks the cluster about each old row's run, and about a fork that has taken over its workflow id,
because age alone does not show that a step will never run again.

A run that has continued as new never repeats a step of an earlier history. Each step's name begins
with the position at which its history began, so these steps are easy to recognize. But a restored
run may continue at other positions than the first time, and still needs the rows that it wrote
after the backup. So a row from before a restore is marked, and its position no longer counts.
"""

import re
from collections.abc import Sequence
from typing import Any, Final

from attrs import frozen

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.outbox.delivery import for_each
from flowactor.ext.outbox.tables import Condition, Subquery, Tables, UseTables, load
from flowactor.extending import RunView, history_position

BATCH_ROWS: Final = 100
_ACTOR_VERSION: Final = 0
"""The workflow version by which the run of a keyed actor is recognized."""
_RESTORED: Final = "before a restore: "
"""Marks the column ``step`` of a row that is older than a restore."""
_HISTORY_POSITION: Final = re.compile(r"(\d+)\.-1[./]")
"""Matches the name of a step of any history but a run's first."""


@frozen
class _Step:
    """The row that ``once`` has written for a call of a step, without the result."""

    key: str
    workflow_id: str
    run_id: str
    step: str
    at: float


async def prune_batch(
    client: fa.Client, use_tables: UseTables, before: float, restored_at: float = 0.0
) -> bool:
    """Delete rows from ``before`` whose steps cannot run again. True if there may be more.

    ``restored_at`` is the time of the latest restore, or 0.
    """

    def step_of(row: _Step) -> str:
        is_unmarked = row.at < restored_at and not row.step.startswith(_RESTORED)
        return _RESTORED + row.step if is_unmarked else row.step

    async def needed_keys(run: tuple[str, str]) -> list[str]:
        workflow_id, run_id = run
        rows_of_run = [row for row in rows if (row.workflow_id, row.run_id) == run]
        steps = set(map(step_of, rows_of_run))
        needed = await _needed_steps(client.get_handle(*run), steps)
        if needed != steps:  # a fork may have taken over the id, or a restored run has started over
            needed |= await _needed_steps(client.get_handle(workflow_id), steps, except_run=run_id)
        return [row.key for row in rows_of_run if step_of(row) in needed]

    def settle(tables: Tables) -> None:
        tables.delete("steps", [row.key for row in rows if row.key not in needed])
        # Reset the age of the other rows, so that the next batch gets past them.
        tables.update("steps", ("key", "in", sorted(needed)), at=system.now())
        for row in rows:
            if row.key in needed and step_of(row) != row.step:
                tables.update("steps", ("key", "exact", row.key), step=step_of(row))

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
        events = [(event.kind, event.detail) for event in await handle.history()]
        steps = _unfinished(steps, run, events)
        # Another run with this id has its own positions.
        if steps and not except_run and run.version != _ACTOR_VERSION:
            position = await history_position(handle)
            steps = {step for step in steps if not _is_of_earlier_history(step, position)}
    except fa.NotFound:
        return set()
    except fa.WorldError:
        pass
    return steps


def _unfinished(steps: set[str], run: RunView, events: Sequence[tuple[str, str]]) -> set[str]:
    """Select the steps that the current history of an open run does not show to be over.
    ``events`` has the kind and the detail of each event.
    """
    names = {step.removeprefix(_RESTORED) for step in steps}
    if run.version == _ACTOR_VERSION and run.status is fa.RunStatus.RUNNING:
        # An actor is open for good, and its history covers only its latest messages.
        called = {step for kind, step in events if kind == "step_scheduled"}
        names &= {*called, *(step.key for step in run.steps)}
    # A step that the run has not called may be one that it called before it was restored.
    names -= {step for kind, step in events if kind == "step_completed"}
    return {step for step in steps if step.removeprefix(_RESTORED) in names}


def _is_of_earlier_history(step: str, position: int) -> bool:
    """True if a step belongs to a history before the one that began at ``position``."""
    match = _HISTORY_POSITION.match(step)
    return not step.startswith(_RESTORED) and (int(match[1]) if match else 0) < position
