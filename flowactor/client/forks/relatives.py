"""Checks that a retry will not repeat the work of the run's other forks or of its children.

Suppose that run A fails, and its retry B charges a card and then fails too. Retrying A again would
charge the card twice, because A's history does not contain the charge. The user is told to retry B
instead.

A run records only one fork with a different workflow id, so a family of forks must remain a single
chain, in which only the newest run can be retried. A fork that ended without finishing anything
does not count.

A child that the origin left unfinished has one of four outcomes. The retry joins a run that has
completed the child's work or is still doing it. Or the child is retried first, or starts from the
beginning if it had finished nothing. In any other case the retry is refused.

A child that starts from the beginning gets new idempotency keys. So a retry that keeps its keys
also retries a child that has only attempted a step. If it cannot, and the outcome of one of the
child's calls is unknown, the fork is refused. The retry of a child also reads its ancestors,
because their cleanup may have undone its work.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

import trio

from flowactor.client.calls.histories import read_history
from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.exports import ExportedHistory
from flowactor.client.forks.planning import (
    NO_ANCESTORS,
    Ancestors,
    era_of,
    fork_point,
    kept_starts,
    restarted_children,
    resumable_children,
    starts_around,
)
from flowactor.errors import Forbidden, InvalidInput, NotFound
from flowactor.identity import ACTOR_VERSION, RunId, StepKey
from flowactor.machine.commands import Send
from flowactor.machine.events import Caution
from flowactor.machine.forks.plan import ForkedFrom
from flowactor.machine.messages.kinds import ParentClose, StartChild
from flowactor.machine.replies import RunStatus
from flowactor.protocol.requests import DescribeRun
from flowactor.protocol.run_views import RunView
from flowactor.workflow.forks.cautions import cautions_for_child
from flowactor.workflow.forks.finished_work import RunWork, names_of
from flowactor.workflow.forks.keys import Keys, UnfinishedSteps
from flowactor.workflow.forks.unknown_outcomes import UnknownOutcomes

_OVERRIDE: Final = "To repeat that work, choose the fork point with before="


class _ForkIds(NamedTuple):
    workflow_id: str
    run_id: str


class _Attempted(NamedTuple):
    """The unfinished steps of a run. Those in ``unknown`` may have had their effect."""

    workflow_id: str
    unknown: list[StepKey]


class _Parent:
    """What a run has done after it started each of its unfinished children."""

    def __init__(self, run: RunView, history: ExportedHistory) -> None:
        self._run: Final = run
        self._work: Final = RunWork(history)
        self._unknown: Final = UnknownOutcomes(history, self._work)
        self._undone: Final = self._unknown.undone_children()
        self._starts: Final = {
            each.command.target: each
            for each in self._work.every
            if isinstance(each.command, Send) and isinstance(each.command.message, StartChild)
        }

    def effect_on(self, child_id: str) -> Ancestors | None:
        """None if the run has no such unfinished child."""
        run = self._run
        if child_id not in self._undone:
            return None
        cleanup = self._undone[child_id]
        undone = cleanup and f"{cleanup} in {run.workflow_id!r}"
        if run.status.is_open or run.status is RunStatus.COMPLETED:
            return Ancestors(undone)  # ``parents`` asks whether it has done the child's work
        start = self._starts[child_id]
        cautions = cautions_for_child(
            self._work, self._unknown, start, run.workflow_id, run.workflow_type
        )
        return Ancestors(undone, tuple(cautions))


class Relatives:
    """Reads the relatives of runs. Use it in the event loop of the sender's channel."""

    def __init__(self, sender: RequestSender, keys: Keys) -> None:
        self._keys: Final = keys
        self._sender: Final = sender
        self._parents: Final[dict[str, _Parent]] = {}  # those that have been read, by run id
        self._reading: Final = trio.Lock()

    async def find(self, workflow_id: str, run_id: str = "") -> RunView | None:
        """Describe a run, if it exists."""
        try:
            return expect(
                await self._sender.send_read(DescribeRun(workflow_id, run_id), 0), RunView
            )
        except NotFound:
            return None

    # -- forks ------------------------------------------------------------------------------------

    async def forks_of(self, run: RunView) -> list[RunView]:
        """The fork of a run, the fork of that fork, and so on.

        Raises:
            InvalidInput: one of them has been deleted, so its work is unknown.
        """
        forks: dict[str, RunView] = {}
        while (ids := _fork_of(run)) and ids.run_id not in forks:
            if (fork := await self.find(*ids)) is None:
                raise InvalidInput(
                    f"{run.workflow_id!r} was already retried as {ids.workflow_id!r}, which has"
                    f" been deleted (its status was {run.fork_status}). {_OVERRIDE}"
                )
            forks[fork.run_id] = run = fork
        return list(forks.values())

    async def newer_branch(self, run: RunView) -> list[RunView]:
        """If an ancestor of this fork was forked again, that other fork and its forks."""
        seen = {run.run_id}
        while (origin := run.repair.forked_from) and origin.run_id not in seen:
            seen.add(origin.run_id)
            if (ancestor := await self.find(origin.workflow_id, origin.run_id)) is None:
                break
            if (ids := _fork_of(ancestor)) and ids.run_id not in seen:
                return await self.forks_of(ancestor)
            run = ancestor
        return []

    async def check_forks(self, run: RunView) -> ForkedFrom:
        """Return the newest run of the family, which a retry has to claim.

        Raises:
            InvalidInput: another run has continued the work of this one.
        """
        if newer := await self.newer_branch(run):
            raise _continued(run, newer, "its origin was retried again")
        forks = await self.forks_of(run)
        if forks and run.repair.replaced_by == forks[0].run_id:
            raise _continued(run, forks, "it was already retried")
        for fork in forks:
            if fork.status.is_open or fork.status is RunStatus.COMPLETED:
                raise _continued(run, forks, "it was already retried")
            if finished := await self._finished_by(fork, set(), only_own=True):
                raise _continued(run, forks, f"its fork has finished {finished}")
            if self._keys == "keep" and await self._has_other_keys(fork, run):
                raise _continued(run, forks, "its fork has used other idempotency keys")
        newest = forks[-1] if forks else run
        return ForkedFrom(newest.workflow_id, newest.run_id)

    async def _has_other_keys(self, fork: RunView, origin: RunView) -> bool:
        """True if the fork has attempted a step under a key that the origin does not have."""

        async def keys_of(run: RunView) -> set[str]:
            history = await read_history(self._sender, run.workflow_id, run.run_id, opened=True)
            steps = UnfinishedSteps(history, RunWork(history))
            return {kept.key for kept in steps.last_keys()}

        return not await keys_of(fork) <= await keys_of(origin)

    # -- ancestors --------------------------------------------------------------------------------

    async def original_child(self, run: RunView, seen: set[str]) -> RunView | None:
        """The run itself if it has a parent, or else the child of which it is a fork, if any.

        ``seen`` collects run ids, so that a walk over ancestors ends even if ids were reused.
        """
        found: RunView | None = run
        while found and found.run_id not in seen:
            seen.add(found.run_id)
            if found.family.parent:
                return found
            origin = found.repair.forked_from
            found = await self.find(origin.workflow_id, origin.run_id) if origin else None
        return None

    async def ancestors(self, run: RunView) -> Ancestors:
        """Find the calls by which the ancestors of a run may have undone or replaced some work."""
        undone = ""
        cautions = list[Caution]()
        seen = set[str]()
        ancestor: RunView | None = run
        while ancestor and (child := await self.original_child(ancestor, seen)):
            try:
                ancestor, found = await self._parent_of(child)
            except (NotFound, Forbidden):
                undone = undone or f"{child.family.parent!r}, whose history cannot be read,"
                break
            undone = undone or found.undone
            cautions += found.cautions
        return Ancestors(undone, tuple(cautions))

    async def _parent_of(self, child: RunView) -> tuple[RunView | None, Ancestors]:
        """The newest run of the parent that has started a child, and what it did after that.

        Raises:
            NotFound, Forbidden: the parent cannot be read.
        """
        answer = await self._sender.send_read(DescribeRun(child.family.parent, ""), 0)
        parent: RunView | None = expect(answer, RunView)
        seen = set[str]()
        while parent and parent.version != ACTOR_VERSION and parent.run_id not in seen:
            seen.add(parent.run_id)
            async with self._reading:
                if parent.run_id not in self._parents:
                    ids = parent.workflow_id, parent.run_id
                    history = await read_history(self._sender, *ids, opened=True)
                    self._parents[parent.run_id] = _Parent(parent, history)
            found = self._parents[parent.run_id].effect_on(child.workflow_id)
            origin = parent.repair.forked_from
            if found or origin is None:
                return parent, found or NO_ANCESTORS
            parent = await self.find(origin.workflow_id, origin.run_id)
        return None, NO_ANCESTORS

    async def _unknown_in(self, run: RunView) -> UnknownOutcomes:
        history = await read_history(self._sender, run.workflow_id, run.run_id, opened=True)
        return UnknownOutcomes(history, RunWork(history))

    # -- children ---------------------------------------------------------------------------------

    async def children(
        self, origin: ExportedHistory, above: Ancestors, resumable: Collection[StepKey] = ()
    ) -> tuple[dict[str, RunId], list[RunView]]:
        """Decide what becomes of the unfinished children of a retry.

        Returns:
            The runs that already continue their work, by workflow id, and the children that the
            caller must retry first. A child with finished work is among them only if it is
            ``resumable``. The others start from the beginning.

        Raises:
            InvalidInput: one of those others has finished work, or would lose a key that it needs.
        """
        joins: dict[str, RunId] = {}
        failed: dict[str, RunView] = {}
        work = RunWork(origin)
        starts = restarted_children(origin, self._keys, above)
        # These children would start again at once, so retrying them first changes no order.
        keeping_keys = kept_starts(origin) if starts and self._keys == "keep" else set()
        for send in starts:
            assert isinstance(send.message, StartChild), "only a start has a child"
            child = await self.find(send.target)
            if child and child.workflow_type == send.message.workflow_type:
                # The end of the origin cancels or terminates its original children, unless they are
                # abandoned. Such a child may still be open, but must not be joined.
                is_ending = not child.repair.forked_from and (
                    child.family.parent == origin.info.workflow_id
                    and send.message.on_parent_close is not ParentClose.ABANDON
                )
                if child.status is RunStatus.COMPLETED or (child.status.is_open and not is_ending):
                    joins[send.target] = child.run_id
                    continue
            # An unrelated run may have taken the child's workflow id since.
            may_retry = child and child.run_id in work.runs_of(send) and not child.status.is_open
            if finished := await self._finished_in(send, work, {origin.run_id}):
                if child and may_retry and send.key in resumable:
                    failed[send.target] = child
                    continue
                raise InvalidInput(
                    f"the retry would start the child {send.target!r} from the beginning, and so"
                    f" repeat {finished}. Retry the child first, once it has ended. {_OVERRIDE}"
                )
            if self._keys == "keep" and (attempted := await self._attempted(send, {origin.run_id})):
                if child and may_retry and send.key in keeping_keys:
                    failed[send.target] = child
                else:
                    _check_new_keys(send.target, attempted)
        await self.check_restarts(origin, "")
        return joins, list(failed.values())

    async def check_restarts(self, origin: ExportedHistory, before: str) -> None:
        """Check the unfinished children that start from the beginning whatever they have done,
        because of ``before``, or because a saga may or may not have undone them.

        Raises:
            InvalidInput: keys are to be kept, and one of these children would lose a key.
        """
        work = RunWork(origin)
        if self._keys == "new" or not (starts := UnknownOutcomes(origin, work).children()):
            return
        point = fork_point(work.history, origin.status, before)
        later, pending = starts_around(origin, work.history, point)
        compensated = work.sagas.undone()
        for start in starts:
            send = start.command
            assert isinstance(send, Send), "only a message starts a child"
            if start.key not in later | pending or not (before or start.key in compensated):
                continue
            child = await self.find(send.target)
            is_continued = child and (child.status.is_open or child.status is RunStatus.COMPLETED)
            if start.key in pending and is_continued:
                continue  # the fork waits for that run
            attempted = await self._attempted(send, {origin.run_id})
            if child and is_continued and (child.repair.forked_from or not child.status.is_open):
                attempted.append(_Attempted(child.workflow_id, [start.key]))
            _check_new_keys(send.target, attempted, may_retry=start.key in pending)

    async def _attempted(self, start: Send, seen: set[RunId]) -> list[_Attempted]:
        """List the child and its descendants, as far as they have unfinished steps."""
        assert isinstance(start.message, StartChild), "only a start has a child"
        child = await self.find(start.target)
        if not child or child.workflow_type != start.message.workflow_type or child.run_id in seen:
            return []
        seen.add(child.run_id)
        unknown = await self._unknown_in(child)
        found = []
        if (names := unknown.names()) or unknown.steps.calls:
            found.append(_Attempted(child.workflow_id, names))
        for each in unknown.children():
            assert isinstance(each.command, Send), "only a message starts a child"
            found += await self._attempted(each.command, seen)
        return found

    async def _finished_in(self, start: Send, parent: RunWork, seen: set[RunId]) -> str:
        """Describe the work that a child or its forks have finished. Empty if there is none.

        ``parent`` is the work of the run that has sent ``start``. ``seen`` collects the runs that
        have been searched, which are not searched again.
        """
        assert isinstance(start.message, StartChild), "only a start has a child"
        child = await self.find(start.target)
        if child is None or child.workflow_type != start.message.workflow_type:
            if parent.has_started(start):
                return f"whatever {start.target!r} had finished before it was deleted"
            return ""
        for run in (child, *await self.forks_of(child)):
            if run is not child and run.status.is_open:
                return f"the work of its fork {run.workflow_id!r}"
            if finished := await self._finished_by(run, seen):
                return finished
        return ""

    async def _finished_by(self, run: RunView, seen: set[RunId], *, only_own: bool = False) -> str:
        """Describe some work that a run or its descendants have finished, for an error message.

        Returns an empty string if there is none. ``only_own`` leaves out work that a fork
        inherited.
        """
        if run.run_id in seen:  # a child may have been given the id of an ancestor
            return ""
        seen.add(run.run_id)
        if run.status is RunStatus.COMPLETED:
            return f"all of {run.workflow_id!r}, which has completed"
        # ``opened`` asks the node to decrypt and decompress the values.
        history = await read_history(self._sender, run.workflow_id, run.run_id, opened=True)
        work = RunWork(history)
        if finished := work.finished(only_own=only_own):
            return f"{names_of(finished)} in {run.workflow_id!r}"
        # A nonzero era means that the run has continued as new, so its history no longer shows the
        # earlier work. If there is a fork point, that work was inherited.
        if era_of(history) and not (only_own and work.fork_position):
            return f"the work of {run.workflow_id!r} before it continued as new"
        for start in work.unfinished_children():
            if found := await self._finished_in(start, work, seen):
                return found
        return ""


def _check_new_keys(child_id: str, attempted: list[_Attempted], *, may_retry: bool = True) -> None:
    """Refuse to start a child from the beginning if that may repeat an effect.

    ``may_retry`` means that the parent's fork would wait for a retry of the child instead.
    """
    run = next((each for each in attempted if each.unknown), None)
    if run is None:
        return
    advice = 'Check for that effect and undo it. Then retry with keys="new"'
    if may_retry:
        advice = 'Retry the child first, once it has ended, or choose new keys with keys="new"'
    raise InvalidInput(
        f"the retry would start the child {child_id!r} from the beginning, and so use new"
        f" idempotency keys for {names_of(run.unknown)} in {run.workflow_id!r}, which may already"
        f" have had an effect. {advice}"
    )


class Checked(NamedTuple):
    """What the relatives of a run mean for its fork.

    Attributes:
        newest: the result of ``Relatives.check_forks``.
        joins, failed: the results of ``Relatives.children``.
        above: the result of ``Relatives.ancestors``.
    """

    newest: ForkedFrom | None
    joins: dict[str, RunId]
    failed: list[RunView]
    above: Ancestors


async def check_relatives(
    sender: RequestSender,
    run: RunView,
    origin: ExportedHistory,
    before: str,
    fork_id: str,
    keys: Keys,
) -> Checked:
    """Check the relatives of a run before it is forked.

    Raises:
        InvalidInput: the fork would repeat their work.
    """
    relatives = Relatives(sender, keys)
    above = await relatives.ancestors(run)
    unrelated = Checked(None, {}, [], above)
    if before:
        await relatives.check_restarts(origin, before)
    if before or origin.status in ("open", RunStatus.COMPLETED.value):  # this fork is not a retry
        return unrelated
    if fork_id == run.workflow_id and run.repair.replaced_by and await relatives.find(fork_id):
        return unrelated  # the cluster refuses an id that belongs to another run
    newest = await relatives.check_forks(run)
    joins, failed = await relatives.children(origin, above, resumable_children(origin))
    return Checked(newest, joins, failed, above)


def _fork_of(run: RunView) -> _ForkIds | None:
    """The workflow id and run id of the run's fork, or None if it was never forked.

    ``fork_status`` is set if there is a fork. Usually the fork has taken over the workflow id,
    and ``replaced_by`` is its run id. If it has another workflow id or has been deleted,
    ``fork_id`` and ``fork_run_id`` name it.
    """
    if run.fork_id:
        return _ForkIds(run.fork_id, run.fork_run_id)
    return _ForkIds(run.workflow_id, run.repair.replaced_by) if run.fork_status else None


def _continued(run: RunView, forks: list[RunView], why: str) -> InvalidInput:
    last = forks[-1]
    # An open or completed run cannot be retried, so the message must not suggest that.
    is_retryable = not last.status.is_open and last.status is not RunStatus.COMPLETED
    return InvalidInput(
        f"a retry of {run.workflow_id!r} could repeat finished work, because {why}. Its newest fork"
        f" is {last.workflow_id!r} (run {last.run_id}, {last.status.value})"
        f"{': retry that run instead' if is_retryable else ''}. {_OVERRIDE}"
    )
