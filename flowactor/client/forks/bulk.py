"""Forks the runs that a bulk operation has selected, children before their parents.

Suppose that an order has failed because its child, a shipment, failed, and both are selected. The
order's fork would start the shipment from the beginning, unless the shipment's workflow id has a
run that is open or has completed. So ``prepare`` forks the shipment first. Sorting the selection
would not be enough, because runs are handled 50 at a time, and each group has its own clock.

There is one exception. A child is not forked if a saga or ``before`` has moved the fork point of a
selected parent to before the child's start. The parent's fork then starts the child again, for
example after repeating a refunded payment.
"""

from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

import trio
from attrs import evolve

from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.forks.old_bulks import has_old_defaults, with_old_defaults
from flowactor.client.forks.parents import Parents
from flowactor.client.forks.planning import (
    Matching,
    check_explained,
    check_forkable,
    children_after,
    fork_request,
    restarted_children,
    with_cause_if_failed,
)
from flowactor.client.forks.relatives import Relatives
from flowactor.client.handle import WorkflowHandle, read_origin
from flowactor.errors import (
    DeadlineExceeded,
    FlowactorError,
    InvalidInput,
    NotFound,
    Refused,
    Unavailable,
)
from flowactor.identity import ACTOR_VERSION, RunId, SessionId
from flowactor.limits import PAGE_ITEMS_MAX
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import StartChild, id_of_message
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests import ForkRun
from flowactor.protocol.bulk import BULK_SESSION, StartBulk
from flowactor.protocol.requests import Request
from flowactor.protocol.run_views import RunView, SelectedRuns
from flowactor.protocol.selection import SelectRuns
from flowactor.workflow.forks.keys import Keys


class BulkForks:
    """Plans the forks of one bulk operation.

    A fork's run id is derived from the ids of the operation and the origin, so sending the request
    twice starts only one fork. ``now_ns`` is the log time at which the operation's step was called.

    The fields of ``bulk`` are shared by all bulk actions. For forks, ``name`` is the option
    ``before`` (empty for a retry), and ``option`` is ``matching``.
    """

    def __init__(self, bulk: StartBulk, sender: RequestSender, now_ns: int) -> None:
        self._bulk: Final = bulk
        self._sender: Final = sender
        self._now_ns: Final = now_ns
        self._restarts: Final[dict[RunId, set[str]]] = {}  # the cache of ``_restarted_by``
        self._keys: Final = cast("Keys", bulk.keys or "new")  # see ``old_bulks``
        self._matching: Final = cast("Matching", bulk.option or "strict")
        self._relatives: Final = Relatives(sender, self._keys)
        self._parents: Final = Parents(sender, bulk.repair)
        self._reading: Final = trio.Lock()  # held while that cache is being filled

    async def prepare(
        self, workflow_id: str, run_id: str, above: tuple[str, ...] = ()
    ) -> ForkRun | None:
        """Fork the selected children that the run's fork needs, and return the run's own request.

        Returns None if another run has replaced or continued this run, or will start it again.
        ``above`` holds the workflow ids of the ancestors that are being prepared. It prevents
        endless recursion if a run has given a child its own id or an ancestor's id.

        Raises:
            FlowactorError: the run cannot be forked, or such a child would begin again.
        """
        try:
            fork = await self._prepare(workflow_id, run_id, above)
        except InvalidInput:
            # This operation may have forked the run meanwhile, together with its parent.
            view = await WorkflowHandle[Any](self._sender, workflow_id, run_id, Any).describe()
            if view.repair.replaced_by != self._id_of_fork(run_id):
                raise
            fork = await self._prepare(workflow_id, run_id, above)
        if fork and has_old_defaults(self._bulk):
            return with_old_defaults(fork, self._bulk)
        return fork

    async def _prepare(
        self, workflow_id: str, run_id: str, above: tuple[str, ...]
    ) -> ForkRun | None:
        run: WorkflowHandle[Any] = WorkflowHandle(self._sender, workflow_id, run_id, Any)
        view = await run.describe()
        new_id = self._id_of_fork(run_id)
        if view.repair.replaced_by not in ("", new_id):
            return None
        check_forkable(view)
        is_forked = bool(view.repair.replaced_by)  # by this operation, in an earlier request
        is_retry = not self._bulk.name
        if not is_forked and not above and await self._is_restarted(view):
            return None
        if not is_forked and is_retry and await self._is_continued(view):
            return None
        bulk = self._bulk
        origin, answers = await read_origin(self._sender, workflow_id, run_id)
        origin = with_cause_if_failed(origin, bulk.repair)
        ancestors = await self._relatives.ancestors(view)
        plan = partial(
            fork_request,
            origin,
            bulk.name,
            workflow_id,
            new_id,
            bulk.version,
            view.filing,
            answers,
            matching=self._matching,
            keys=self._keys,
            above=ancestors,
        )
        if is_forked or origin.status == "open":
            return plan()  # an earlier attempt has sent it, or it is refused
        if not is_retry:
            fork = plan()
            await self._fork_children(_awaited_children(fork), (*above, workflow_id))
            await self._relatives.check_restarts(origin, bulk.name)
            return fork
        if bulk.option == "strict" or not has_old_defaults(bulk):
            check_explained(origin)
            # With ``above``, the run that needs this child has been checked.
            if not (above or bulk.despite_parent):
                await self._parents.check(view)
        newest = await self._relatives.check_forks(view)
        starts = restarted_children(origin, self._keys, ancestors)
        children = {send.target: None for send in starts}
        # These children must not run before the fork has reached them, so they are not forked here.
        later = children_after(origin, "")
        await self._fork_children([x for x in children if x not in later], (*above, workflow_id))
        # ``joins`` has the runs that now continue the children's work, so it is read after their
        # forks. The retry claims ``newest``, the latest run of its family, against other retries.
        joins, keeping_keys = await self._relatives.children(origin, ancestors)
        # These children are not selected, but the fork would start them again with new keys.
        for child in keeping_keys:
            if not await self._start_fork(child, (*above, workflow_id)):
                raise Refused(f"its child {child.workflow_id} would be restarted with new keys")
            joins[child.workflow_id] = self._id_of_fork(child.run_id)
        return evolve(plan(joins), continues=newest)

    async def _is_continued(self, run: RunView) -> bool:
        """True if another fork has done the run's work, is doing it, or is itself retried."""
        for fork in await self._relatives.newer_branch(run) or await self._relatives.forks_of(run):
            if fork.status.is_open or fork.status is RunStatus.COMPLETED:
                return True
            if await self._is_selected(fork):
                return True
        return False

    async def _fork_children(self, children: list[str], above: tuple[str, ...]) -> None:
        for child_id in children:
            try:
                if child_id not in above:
                    await self._fork_child(child_id, above)
            except (Unavailable, DeadlineExceeded):
                raise
            except FlowactorError as error:
                raise Refused(f"its child {child_id} would be restarted: {error}") from None

    def _id_of_fork(self, run_id: str) -> RunId:
        # No message is involved. This only hashes the two ids, with a made-up key of a call.
        return id_of_message(self._bulk.run_id, ((), run_id, 0))

    async def _is_restarted(self, run: RunView) -> bool:
        """True if the fork of a selected ancestor does the work of this run again."""
        seen = {run.workflow_id}
        while run.family.parent and run.family.parent not in seen:
            seen.add(run.family.parent)
            try:
                parent = await self._before_fork(run.family.parent)
                if parent.version == ACTOR_VERSION:
                    return False
                if run.workflow_id in await self._restarted_by(parent):
                    return True
            except NotFound:
                return False  # it was deleted
            except InvalidInput as error:
                raise Refused(f"it belongs to {run.family.parent}: {error}") from None
            run = parent
        return False

    async def _before_fork(self, workflow_id: str) -> RunView:
        """The current run of an id, or its origin if this operation has just forked it."""
        run = await WorkflowHandle[Any](self._sender, workflow_id, "", Any).describe()
        origin = run.repair.forked_from
        if origin is None or run.run_id != self._id_of_fork(origin.run_id):
            return run
        return await WorkflowHandle[Any](self._sender, workflow_id, origin.run_id, Any).describe()

    async def _restarted_by(self, parent: RunView) -> set[str]:
        """The ids of the children that the parent's fork starts again, if the parent is selected.

        The result is cached, so the parent's history is exported only once for all its children.
        """
        if parent.status.is_open or (parent.status is RunStatus.COMPLETED and not self._bulk.name):
            return set()
        async with self._reading:
            if parent.run_id not in self._restarts:
                child_ids: set[str] = set()
                run = WorkflowHandle[Any](self._sender, parent.workflow_id, parent.run_id, Any)
                if await self._is_selected(parent):
                    with suppress(NotFound):  # it has not called that step
                        origin = with_cause_if_failed(await run.export(), self._bulk.repair)
                        child_ids = children_after(origin, self._bulk.name)
                self._restarts[parent.run_id] = child_ids
            return self._restarts[parent.run_id]

    async def _fork_child(self, workflow_id: str, above: tuple[str, ...]) -> None:
        """Fork a child if it is selected and has ended without completing."""
        try:
            child = await WorkflowHandle[Any](self._sender, workflow_id, "", Any).describe()
        except NotFound:
            return
        if child.status.is_open or child.status is RunStatus.COMPLETED:
            return
        origin = child.repair.forked_from
        if origin is not None and child.run_id == self._id_of_fork(origin.run_id):
            raise Refused(f"the fork of that child has ended as {child.status.value}")
        if await self._is_selected(child):
            await self._start_fork(child, above)

    async def _start_fork(self, child: RunView, above: tuple[str, ...]) -> bool:
        """Fork a child. Returns False if another run has replaced or continued it."""
        if fork := await self.prepare(child.workflow_id, child.run_id, above):
            # Its sequence in the operation's session is not known here, so it gets its own session.
            session = SessionId(BULK_SESSION + fork.run_id)
            await self._sender.send_as_it_is(
                Request(
                    number=0,
                    timeout_ms=0,
                    session=session,
                    sequence=1,
                    acknowledged=0,
                    body=fork,
                    opened_ns=self._now_ns,
                )
            )
        return fork is not None

    async def _is_selected(self, run: RunView) -> bool:
        """True if the run matches the operation's criteria now."""
        # This operation may just have given the run a successor.
        criteria = evolve(self._bulk.criteria, without_successor=False)
        if not run.workflow_id.startswith(criteria.id_prefix):
            return False
        # One page is enough, because this exact id sorts before all longer ids with the prefix.
        body = SelectRuns(evolve(criteria, id_prefix=run.workflow_id), PAGE_ITEMS_MAX, count_max=0)
        page = expect(await self._sender.send_read(body, 0), SelectedRuns)
        return any(found.run_id == run.run_id for found in page.runs)


def _awaited_children(fork: ForkRun) -> list[str]:
    """The workflow ids of the children whose start the fork repeats."""
    # ``plan.again`` has the keys of the kept messages that the fork sends again.
    again = dict(fork.plan.again)
    sends = (command for command in fork.plan.commands if isinstance(command, Send))
    return [s.target for s in sends if s.key in again and isinstance(s.message, StartChild)]
