"""Asks before the retry of a child whose parent may have continued without it.

Suppose that an order ships with one carrier in a child, falls back to another when that child
fails, and completes. A retry of the child sends a second parcel. But if the parent is a batch that
has skipped a failed item, the same retry is the repair. The histories look alike, so only a person
can tell.

There are two cases without doubt. A parent that has ended because of the child's failure still
needs that work. And a parent that has abandoned the child, and ended before it, never saw the
failure. Any other parent may have reacted to it, or may still do so, because code can await a child
that it has abandoned.

The retry is therefore refused until its caller confirms it with ``despite_parent``. That answers
only this question. Asking before the fork exists needs no replicated rule, and leaves nothing to
clean up if the answer is no.
"""

from contextlib import suppress
from typing import Final, NamedTuple

import trio

from flowactor.client.calls.histories import read_history
from flowactor.client.connection.request_sender import RequestSender
from flowactor.client.forks.planning import NO_ANCESTORS, restarted_children, with_cause_if_failed
from flowactor.client.forks.relatives import Relatives
from flowactor.errors import Forbidden, InvalidInput, NotFound
from flowactor.identity import ACTOR_VERSION, BUILT_IN_TYPES, RunId, actor_of
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import ParentClose, StartChild
from flowactor.machine.replies import RunStatus
from flowactor.protocol.run_views import RunView
from flowactor.workflow.forks.finished_work import RunWork

_ADVICE: Final = (
    ". If the work is still needed, retry with despite_parent=True (--despite-parent). Otherwise"
    " delete the failed run to dismiss it"
)


def to_confirm(error: InvalidInput) -> str:
    """If a retry was refused because of its parent, the problem to show. Otherwise empty."""
    return str(error).removesuffix(_ADVICE) if str(error).endswith(_ADVICE) else ""


class _Children(NamedTuple):
    """The workflow ids of some children of a run that has ended.

    Attributes:
        needed: its retry would wait for them.
        left_running: it has abandoned them, and has not seen them end.
    """

    needed: set[str]
    left_running: set[str]


class Parents:
    """Reads the ancestors of runs. Use it in the event loop of the sender's channel.

    ``repair`` is that option of a bulk retry, which also applies to the parents.
    """

    def __init__(self, sender: RequestSender, repair: str = "") -> None:
        self._sender: Final = sender
        self._repair: Final = repair
        self._relatives: Final = Relatives(sender, "keep")
        self._children: Final[dict[RunId, _Children]] = {}
        self._reading: Final = trio.Lock()

    async def check(self, run: RunView) -> None:
        """Refuse if an ancestor has continued without this run, which is to be retried.

        Raises:
            InvalidInput: an ancestor may have.
        """
        if not (doubt := await self._continued_without(run)):
            return
        raise InvalidInput(
            f"{run.workflow_id!r} worked for a parent, and {doubt}. If that run has done the work"
            f" in another way, a retry does it a second time{_ADVICE}"
        )

    async def _continued_without(self, run: RunView) -> str | None:
        """Say which ancestor may have continued without a run, if any."""
        seen = set[str]()
        while child := await self._relatives.original_child(run, seen):
            parent_id = child.family.parent
            if actor_of(parent_id)[0] in BUILT_IN_TYPES:
                break
            try:
                parent = await self._relatives.find(parent_id)
            except Forbidden:
                parent = None
            if parent is None:
                return f"{parent_id!r} cannot be read, but may have completed without it"
            if parent.status.is_open or parent.version == ACTOR_VERSION:
                return f"{parent_id!r} may have continued without it"
            children = await self._children_of(parent)
            is_completed = parent.status is RunStatus.COMPLETED
            if child.workflow_id not in children.needed | children.left_running:
                verb = "has completed" if is_completed else "may have continued"
                return f"{parent_id!r} {verb} without it"
            if is_completed:
                break
            run = parent  # its own parent may have reacted to its failure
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
            history = await read_history(
                self._sender, parent.workflow_id, parent.run_id, opened=True
            )
        except (NotFound, Forbidden):
            return children
        work = RunWork(history)
        for effect in work.every:
            match effect.command:
                case Send(message=StartChild(on_parent_close=ParentClose.ABANDON)) as start:
                    if start.key not in work.replies:
                        children.left_running.add(start.target)
        with suppress(InvalidInput):  # the parent cannot be retried, so it needs no child
            starts = restarted_children(
                with_cause_if_failed(history, self._repair), "new", NO_ANCESTORS
            )
            children.needed.update(start.target for start in starts)
        return children


async def check_parents(sender: RequestSender, run: RunView) -> None:
    """``Parents.check`` for a single run."""
    await Parents(sender).check(run)
