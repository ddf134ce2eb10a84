"""``BulkOperation``: an action on many runs, which the cluster carries out by itself."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from flowactor.client.bulk_run import BulkReport, BulkRun
from flowactor.client.cluster import Cluster
from flowactor.client.handle import WorkflowHandle
from flowactor.errors import DeadlineExceeded, FlowactorError, InvalidInput, NotFound, Unavailable
from flowactor.machine.replies import RunStatus
from flowactor.protocol.bulk import BULK_TYPE

Progress = Callable[[int, int], object]
"""Called with the number of runs that are done, and the total number of runs."""

_LOOK_SECONDS: Final = 0.5
_ACTIONS_ON_NEW_RUNS: Final = ("cancel", "terminate", "pause", "signal", "update")
"""Other actions do nothing to a run that has just been started."""


class BulkOperation:
    """A handle to an action on a selection of runs. The operation continues even if its client or a
    node dies.

    Attributes:
        id: the id to pass to ``Client.get_bulk``.
        run: the run that performs the operation. Pause or cancel this run to stop the operation.
    """

    def __init__(self, run: WorkflowHandle[Any]) -> None:
        self.id = run.id
        self.run = run

    async def report(self) -> BulkReport:
        """Return the operation's progress, including the runs that refused the action.

        Raises:
            NotFound: there is no such operation.
            WorkflowFailed: the selection matched too many runs, so none were changed.
        """
        view = await self.run.describe()
        if view.workflow_type != BULK_TYPE:
            raise NotFound(f"{self.id!r} is a run of {view.workflow_type}, not a bulk operation")
        report = BulkReport()
        if view.status in (RunStatus.COMPLETED, RunStatus.FAILED):
            report = await self.run.result()
        elif view.position:  # the run's code has begun, so it can answer a query
            report = await self.run.query(BulkRun.report)
        report.status = view.status.value
        return report

    async def wait(self, progress: Progress | None = None) -> BulkReport:
        """Wait for the operation to finish. Raises the same errors as ``report``."""
        check_progress(progress)
        while True:
            with suppress(DeadlineExceeded, Unavailable):
                await self.run.wait(_LOOK_SECONDS)
            report = await self.report()
            if progress is not None and report.total:
                progress(report.done, report.total)
            if report.is_over:
                return report


async def outbox_warning(cluster: Cluster, action: str) -> str:
    """A warning if an outbox may have starts that the action would miss, or an empty string.

    Their runs do not exist until the relay has delivered them.

    Ask before the action, because rows that are delivered meanwhile are missed too. Ask again
    afterwards, because the relay may only just have found them.
    """
    if action not in _ACTIONS_ON_NEW_RUNS:
        return ""
    try:
        view = await cluster.view(everywhere=True)
    except FlowactorError as error:
        return f"Could not check whether an outbox has undelivered starts: {error}"
    counts = [f"{each.waiting:,} in {each.name!r}" for each in view.outboxes if each.waiting]
    if not counts:
        return ""
    return (
        f"The outbox has undelivered starts or messages ({', '.join(counts)}), and a bulk action"
        " reaches only runs that already exist. Delete the unwanted rows from the outbox, or wait"
        " until they are delivered. Then repeat the action."
    )


def check_progress(progress: object) -> None:
    """Raise ``InvalidInput`` unless this is None or a function."""
    if progress is not None and not callable(progress):
        raise InvalidInput(
            f"progress is {progress!r:.80}, but it must be a function of (done, total)"
        )
