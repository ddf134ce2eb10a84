"""``Selection``: the runs that match some criteria, which you can list, count and act on."""

import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final, TypeVarTuple, overload

from flowactor.client.bulk import BulkOperation, Progress, check_progress, outbox_warning
from flowactor.client.bulk_run import BulkReport
from flowactor.client.calls import typed as typed_calls
from flowactor.client.cluster import Cluster
from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.forks.planning import Before, Matching, check_options, step_name
from flowactor.client.handle import WorkflowHandle
from flowactor.concurrency.bridge import checkpoint
from flowactor.identity import RunId
from flowactor.levels import CONFIRMED_BULKS
from flowactor.limits import COUNTED_RUNS_MAX, REQUEST_NUMBER_MAX
from flowactor.machine.requests.control import Choice, decision_named
from flowactor.protocol.bulk import StartBulk, more_than_confirmed, reached_by
from flowactor.protocol.run_views import RunView, SelectedRuns
from flowactor.protocol.selection import Criteria, ListPlace, Placed, SelectRuns
from flowactor.workflow import HandlerKind, attach_context_to_json
from flowactor.workflow.forks.keys import Keys
from flowactor.workflow.starting.checks import checked_count

Ts = TypeVarTuple("Ts")

_PAGE_RUNS: Final = 100


class Selection:
    """A set of runs, created by ``Client.select``. Runs are ordered newest first, or by id if you
    use ``id_prefix``.

    Each call sees all changes that were acknowledged before it. A run that matches for the whole of
    an iteration is returned exactly once, even if other runs start or finish in the meantime.

    An action is applied to each run once, and continues in the cluster if this client dies. It
    returns the number of runs it changed, and logs a warning if any runs refused it. Use ``begin``
    to get the full report.
    """

    def __init__(self, sender: RequestSender, criteria: Criteria) -> None:
        self._sender = sender
        self._criteria = criteria

    def __aiter__(self) -> AsyncIterator[RunView]:
        return _Runs(self)

    async def count(self) -> int:
        """Count the matching runs."""
        page = await self.page(0, count_max=REQUEST_NUMBER_MAX)
        return page.total

    async def page(
        self,
        limit: int = _PAGE_RUNS,
        *,
        after: Placed | None = None,
        count_max: int = COUNTED_RUNS_MAX,
    ) -> SelectedRuns:
        """Return up to ``limit`` runs and the total count. The last page is as fast as the first.

        Args:
            limit: the page size, from 0 to 1,000.
            after: the last run of the previous page.
            count_max: the number at which each group stops counting, if there are filters other
                than type and status.
        """
        cursor = ListPlace(after.started_ns, after.workflow_id, after.run_id) if after else None
        body = SelectRuns(self._criteria, limit, count_max, cursor)
        return expect(await self._sender.read(body), SelectedRuns)

    def reached_by(self, action: str) -> "Selection":
        """Return the runs that an action would apply to. Without a ``status`` filter, ``"fork"``
        applies to failed runs, ``"delete"`` to closed runs, and all other actions to open runs.
        ``"redeliver"`` and ``"discard"`` apply only to failing ones.
        """
        # The decisions "reuse" and "rerun" are narrower still: they apply to parked runs.
        return Selection(self._sender, reached_by(self._criteria, action))

    async def begin(
        self,
        action: str,
        *,
        reason: str = "",
        name: str = "",
        arguments: str | bytes = "[]",
        version: int = 0,
        option: str = "",
        repair: str = "",
        keys: Keys | None = None,
        despite_parent: bool = False,
        at_most: int | None = None,
    ) -> BulkOperation:
        """Start an action and return without waiting for it to finish.

        Args:
            action: the name of the corresponding command, such as ``"fork"`` or ``"retry-now"``.
            reason: the reason to record in each run's history.
            name: the name of the signal, of the step before which to fork, or of the doubtful call.
            arguments: the signal's arguments, as JSON.
            version: the workflow version that the forks use.
            option: the ``matching`` of forks, or ``"remaining"`` for a decision.
            repair: the step whose failed calls the forks repeat.
            keys: the idempotency keys of the steps that the forks resume. They are kept by default.
            despite_parent: also retry the children whose parents have continued without them.
            at_most: the number of runs that a user has confirmed. If more runs match, none is
                changed, and either this call raises ``InvalidInput`` or the operation fails.
        """
        if action == "fork":
            option, keys = option or "strict", keys or "keep"
        runs_max = None if at_most is None else await self._limit(action, at_most)
        run_id = RunId(self._sender.entropy.token_hex(16))
        ids = (f"bulk-{run_id}", run_id)
        criteria = reached_by(self._criteria, action)
        if action in ("signal", "update") and isinstance(arguments, str):
            arguments = attach_context_to_json(arguments)
        # Bytes are arguments that are already encoded, and a string is JSON.
        payload, as_json = (arguments, "") if isinstance(arguments, bytes) else (b"", arguments)
        await self._sender.change(
            StartBulk(
                *ids,
                criteria,
                action,
                reason,
                name,
                payload,
                as_json,
                version,
                option,
                repair,
                keys or "",
                runs_max,
                despite_parent,
            )
        )
        return BulkOperation(WorkflowHandle(self._sender, *ids, BulkReport))

    async def _limit(self, action: str, at_most: int) -> int | None:
        """Check the number of runs, and return the limit that the operation checks again once it
        has listed them. That is None while some nodes are too old to do so.
        """
        checked_count("at_most", at_most, 0, REQUEST_NUMBER_MAX)
        if await self.reached_by(action).count() > at_most:
            raise more_than_confirmed(at_most)
        return at_most if (await Cluster(self._sender).view()).level >= CONFIRMED_BULKS else None

    async def cancel(self, reason: str = "", *, progress: Progress | None = None) -> int:
        """Request the cancellation of the runs."""
        return await self._act("cancel", progress, reason=reason)

    async def terminate(self, reason: str = "", *, progress: Progress | None = None) -> int:
        """End the runs immediately."""
        return await self._act("terminate", progress, reason=reason)

    async def pause(self, note: str = "", *, progress: Progress | None = None) -> int:
        """Pause the runs."""
        return await self._act("pause", progress, reason=note)

    async def resume(self, *, progress: Progress | None = None) -> int:
        """Resume the runs that are paused or parked."""
        return await self._act("resume", progress)

    async def retry_now(self, *, progress: Progress | None = None) -> int:
        """Retry the runs' failed steps now, skipping the backoff."""
        return await self._act("retry-now", progress)

    async def redeliver(self, *, progress: Progress | None = None) -> int:
        """Redeliver the failed messages of the keyed actors. Returns the number of actors."""
        return await self._act("redeliver", progress)

    async def discard(self, *, progress: Progress | None = None) -> int:
        """Discard the failed messages of the keyed actors. Returns the number of actors."""
        return await self._act("discard", progress)

    async def delete(self, *, progress: Progress | None = None) -> int:
        """Delete the runs, which must have ended."""
        return await self._act("delete", progress)

    async def fork(
        self,
        before: Before = None,
        *,
        version: int = 0,
        matching: Matching = "strict",
        repair: Before = None,
        keys: Keys = "keep",
        despite_parent: bool = False,
        progress: Progress | None = None,
    ) -> int:
        """Fork each run under its own workflow id. A run whose id now belongs to another run is
        left unchanged.
        """
        step = step_name(before)
        failed_step = step_name(repair, "repair")
        check_options(matching, step, failed_step, keys)
        return await self._act(
            "fork",
            progress,
            name=step,
            version=version,
            option=matching,
            repair=failed_step,
            keys=keys,
            despite_parent=despite_parent,
        )

    async def decide(
        self,
        choice: Choice,
        *,
        call: str = "",
        remaining: bool = False,
        progress: Progress | None = None,
    ) -> int:
        """Continue the retries that are parked at a doubtful call, like a handle's ``decide``."""
        action = decision_named(choice).command
        return await self._act(action, progress, name=call, option="remaining" * remaining)

    @overload
    async def signal(
        self,
        signal: Callable[[Any, *Ts], Coroutine[Any, Any, None] | None],
        /,
        *args: *Ts,
        progress: Progress | None = None,
    ) -> int: ...
    @overload
    async def signal(
        self, signal: str, /, *args: object, progress: Progress | None = None
    ) -> int: ...
    async def signal(  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
        self, signal: Callable[..., Any] | str, /, *args: Any, progress: Progress | None = None
    ) -> int:
        """Send a signal to each run."""
        call = typed_calls.handler_call(HandlerKind.SIGNAL, signal, args, progress=progress)
        return await self._act("signal", progress, name=call.name, arguments=call.arguments)

    async def _act(self, action: str, progress: Progress | None, **given: Any) -> int:
        check_progress(progress)  # before the action, which cannot be taken back
        cluster = Cluster(self._sender)
        # Starts that still wait in an outbox have no run yet, so the action misses them. Ask both
        # before and after it, because they may be delivered or discovered in between.
        warning = await outbox_warning(cluster, action)
        operation = await self.begin(action, **given)
        report = await operation.wait(progress)
        if warning := warning or await outbox_warning(cluster, action):
            logging.getLogger("flowactor").warning("%s", warning)
        if report.refused:
            text = "%d runs refused to %s; see client.get_bulk(%r).report(). The first: %s"
            logging.getLogger("flowactor").warning(
                text, report.refused, report.action, operation.id, report.refusals[0]
            )
        await operation.run.result()  # raises if somebody has stopped it
        return report.changed


class _Runs(AsyncIterator[RunView]):
    """Requests a page when the one before is used up."""

    def __init__(self, selection: Selection) -> None:
        self._selection = selection
        self._page: deque[RunView] = deque()
        self._last: RunView | None = None
        self._has_more = True

    async def __anext__(self) -> RunView:
        await checkpoint()
        if not self._page and self._has_more:
            page = await self._selection.page(_PAGE_RUNS, after=self._last, count_max=0)
            self._page.extend(page.runs)
            self._has_more = len(page.runs) == _PAGE_RUNS
        if not self._page:
            raise StopAsyncIteration
        self._last = self._page.popleft()
        return self._last
