"""Finds the run that a page names after "repaired by", "retried by" or "replaced by"."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import anyio

from flowactor.client import Client
from flowactor.client.family import RELATIVES_SECONDS
from flowactor.errors import FlowactorError
from flowactor.machine.replies import RunStatus
from flowactor.protocol.run_views import RunView

_FORKS_MAX: Final = 20
"""A node does not follow a longer chain of retries either."""


async def successors_of(client: Client, runs: Sequence[RunView]) -> dict[str, str]:
    """The run id of each replaced run's successor, by the run's own id.

    A run can be repaired by the retry of a retry that failed, so the successor of a repaired run is
    the first that has completed. If that cannot be read in time, it is empty, which stands for the
    current run of the workflow id.
    """
    known: dict[str, RunView] = {run.run_id: run for run in runs}
    successors: dict[str, str] = {run.run_id: run.repair.replaced_by for run in runs}

    async def follow(origin: RunView) -> None:
        run = origin
        with suppress(FlowactorError):  # it has been deleted
            for _ in range(_FORKS_MAX):
                run_id = run.repair.replaced_by
                run = (
                    known.get(run_id) or await client.get_handle(run.workflow_id, run_id).describe()
                )
                if run.status is RunStatus.COMPLETED:
                    successors[origin.run_id] = run.run_id
                    return

    with anyio.move_on_after(RELATIVES_SECONDS):
        async with anyio.create_task_group() as tasks:
            for run in runs:
                if run.fork_status == RunStatus.COMPLETED.value and not run.fork_id:
                    successors[run.run_id] = ""
                    tasks.start_soon(follow, run)
    return successors
