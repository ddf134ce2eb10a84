"""Asks before the retry of a child whose parent has gone on without it.

Suppose that an order ships with one carrier in a child, falls back to another when that child
fails, and completes. A retry of the child sends a second parcel. But if the parent is a batch that
has skipped a failed item, the same retry is the repair. The histories look alike, so only a person
can tell.

A strict retry is therefore refused until its caller chooses another matching, which the terminal
and the dashboard offer as a confirmation. Any other retry logs a warning. Asking before the fork
exists needs no replicated rule, and leaves nothing to clean up if the answer is no.
"""

import logging
from typing import Final, NamedTuple

import trio

from flowactor.client.calls.histories import read_history
from flowactor.client.connection.request_sender import RequestSender
from flowactor.client.forks.finished_work import RunWork
from flowactor.client.forks.relatives import Relatives
from flowactor.errors import Forbidden, InvalidInput, NotFound
from flowactor.identity import ACTOR_VERSION, BUILT_IN_TYPES, RunId, actor_of
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import ParentClose, StartChild, Wanted
from flowactor.machine.replies import RunStatus
from flowactor.protocol.run_views import RunView

_ADVICE: Final = (
    '. If the work is still needed, retry with matching="checked". Otherwise delete the failed run'
    " to dismiss it"
)


def to_confirm(error: InvalidInput) -> str:
    """If a retry was refused because of its parent, the problem to show. Otherwise empty."""
    return str(error).removesuffix(_ADVICE) if str(error).endswith(_ADVICE) else ""


class _Children(NamedTuple):
    """The workflow ids of a run's children, by what the run has done about their end."""

    awaited: set[str]
    left_running: set[str]


class Parents:
    """Reads the ancestors of runs. Use it in the event loop of the sender's channel."""

    def __init__(self, sender: RequestSender) -> None:
        self._sender: Final = sender
        self._relatives: Final = Relatives(sender, None)
        self._children: Final[dict[RunId, _Children]] = {}
        self._reading: Final = trio.Lock()

    async def check(self, run: RunView, matching: str) -> None:
        """Refuse or warn if an ancestor has gone on without this run, which is to be retried.

        Raises:
            InvalidInput: one has, and the matching is strict.
        """
        if not (what := await self._gone_on_without(run)):
            return
        problem = (
            f"{run.workflow_id!r} worked for a parent, and {what}. If that run has done the work in"
            " another way, a retry does it a second time"
        )
        if matching == "strict":
            raise InvalidInput(problem + _ADVICE)
        logging.getLogger("flowactor").warning("%s", problem)

    async def _gone_on_without(self, run: RunView) -> str:
        """Say which ancestor has gone on without a run. Ancestors that have failed are skipped."""
        seen = set[str]()
        child: RunView | None = run
        while child and child.run_id not in seen:
            seen.add(child.run_id)
            if not (parent_id := child.family.parent):  # for a fork, only its origin has one
                origin = child.repair.forked_from
                child = await self._readable(origin.workflow_id, origin.run_id) if origin else None
                continue
            if actor_of(parent_id)[0] in BUILT_IN_TYPES:
                return ""
            parent = await self._readable(parent_id)
            if parent is None:
                return f"{parent_id!r} cannot be read, but may have completed without it"
            if parent.version == ACTOR_VERSION:
                return ""
            if parent.status is RunStatus.COMPLETED:
                is_wanted = child.workflow_id in (await self._children_of(parent)).left_running
                return "" if is_wanted else f"{parent_id!r} has completed without it"
            if parent.status.is_open:
                has_gone_on = child.workflow_id in (await self._children_of(parent)).awaited
                return f"{parent_id!r} has continued without it" if has_gone_on else ""
            child = parent
        return ""

    async def _readable(self, workflow_id: str, run_id: str = "") -> RunView | None:
        try:
            return await self._relatives.find(workflow_id, run_id)
        except Forbidden:
            return None

    async def _children_of(self, parent: RunView) -> _Children:
        """A bulk retry of many children reads their parent's history only once."""
        async with self._reading:
            if parent.run_id not in self._children:
                self._children[parent.run_id] = await self._read_children(parent)
            return self._children[parent.run_id]

    async def _read_children(self, parent: RunView) -> _Children:
        children = _Children(set(), set())
        try:
            work = RunWork(
                await read_history(self._sender, parent.workflow_id, parent.run_id, opened=True)
            )
        except (NotFound, Forbidden):
            return children
        for effect in work.every:
            send = effect.command
            if not isinstance(send, Send) or not isinstance(send.message, StartChild):
                continue
            # Only a start that waits for the child's end has no use for an acknowledgement.
            is_awaited = send.wanted is Wanted.REFUSAL
            if send.key in work.replies:
                if is_awaited:
                    children.awaited.add(send.target)
            elif not is_awaited and send.message.on_parent_close is ParentClose.ABANDON:
                children.left_running.add(send.target)
        return children


async def check_parents(sender: RequestSender, run: RunView, matching: str) -> None:
    """``Parents.check`` for a single run."""
    await Parents(sender).check(run, matching)
