"""Records the ancestry of runs: the origins of forks, and the earlier runs of a workflow id. Since
level 4.

The table ``origins`` holds several kinds of records for a run, under these keys:

- ``""``: the run's origin.
- ``fork``: a fork that was made of this run, and its status.
- ``claim``: the workflow id that a retry of this run must use.
- ``rerun`` and ``starter``: whose work the run repeats, and which run started it.
- ``child RUN_ID``, ``latest ID`` and ``kept ID``: a fork's children (see ``messages.starts``).
- ``resumed STEP``: a step that the origin left unfinished.
- ``key FIRST_KEY STEP``: the idempotency key of such a step, if the fork keeps it.

The table ``workflows`` maps each id to its current run. When a start or a fork reuses the id, the
earlier run moves to ``past_runs``, so that it still migrates with its slot.
"""

from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.codec.records import decode
from flowactor.identity import RunId, StepKey, slot_of
from flowactor.levels import REPAIRED_ANCESTORS
from flowactor.machine.commands import ScheduleStep, Send
from flowactor.machine.events import KeptKey
from flowactor.machine.forks.plan import ForkedFrom
from flowactor.machine.messages.kinds import (
    Address,
    Rerun,
    StartChild,
    TellOrigin,
    Wanted,
    id_of_message,
)
from flowactor.machine.messages.relations import Relations
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.run_records import ResidentTable, RunRecords, StoredTable
from flowactor.machine.rows.schema import RUN_ID, SLOT, declare_table
from flowactor.machine.start_policy import IfTaken
from flowactor.machine.state import RunState

PAST_RUNS: Final = declare_table(
    "past_runs",
    (SLOT, RUN_ID),
    (("workflow_id", "TEXT"), ("successor", "TEXT")),
    indexes=(("run_id", "successor"),),
    order=11,
)


@record(791)
@frozen
class NamedChild:
    """The run id that a child gets if the fork itself starts it. The child's handle may come from
    the copied history, and then has the run id of the origin's child instead.
    """

    own: RunId


@record(932)
@frozen
class Starter:
    """The run that started a child, and the key of that start. Since level 6.

    ``original`` comes from the run's ``Rerun``, or is the same as ``run_id``.
    """

    run_id: RunId
    original: RunId
    key: StepKey

    def is_repeated_by(self, rerun: Rerun) -> bool:
        """True if the start lies after the fork point, in the work that is done again."""
        # The *era* is the position at which the run last continued as new, or 0. After that, its
        # branch paths begin with (era, -1); see ``Scheduler.root_path``.
        path, _, _ = self.key
        era = path[0] if path[1:2] == (-1,) else 0
        # ``rerun.original`` first did the work, and ``rerun.kept`` has the starts that precede the
        # fork point.
        is_related = rerun.original in (self.run_id, self.original)
        return is_related and era >= rerun.era and self.key not in rerun.kept


@record(933)
@frozen
class KeptStarts:
    """The keys of a fork's starts of one workflow id before its fork point. Since level 6."""

    keys: tuple[StepKey, ...]


@record(1380)
@frozen
class ResumedStep:
    """A call that a fork resumes. Since level 6.

    ``first_run`` is the prefix of its first idempotency key. Only below level 7 is that always the
    id of the run that first attempted it.
    """

    first_run: RunId


@record(1761)
@frozen
class NotedFork:
    """A fork with another workflow id, as its origin knows it. Since level 7. From level 9 on, also
    a deleted fork with the same id. From level 10 on, also any descendant that has completed.
    """

    workflow_id: str
    run_id: RunId
    status: RunStatus


@record(1941)
@frozen
class RetryClaim:
    """The workflow id that the retry of a run must have; empty if any will do. Since level 8."""

    workflow_id: str


OPEN_FORKS: Final = ResidentTable[ForkedFrom | Rerun]("open_forks", order=30)
ORIGINS: Final = StoredTable[
    ForkedFrom
    | NamedChild
    | Rerun
    | KeptStarts
    | Starter
    | ResumedStep
    | NotedFork
    | RetryClaim
    | KeptKey
]("origins", order=43)


class Lineage:
    """``workflows`` lists the current run of an id, and ``past_runs`` its earlier runs."""

    def __init__(self, rows: ChainedRows, records: RunRecords) -> None:
        self._rows: Final = rows
        self._relations: Final = Relations(rows)
        self._origins: Final = records.table(ORIGINS)
        # In memory, for ``is_open_fork``. A run's record is deleted when the run closes.
        self._open_forks: Final = records.table(OPEN_FORKS)

    def replaced(self, workflow_id: str, run_id: RunId, by: RunId) -> None:
        """Record that another run takes over the workflow id of a closed run."""
        self._rows.put(PAST_RUNS.name, (slot_of(workflow_id), run_id), (workflow_id, by))

    def successor_of(self, workflow_id: str, run_id: RunId) -> str:
        """The run that has taken over the workflow id; empty if there is none."""
        values = self._rows.get(PAST_RUNS.name, (slot_of(workflow_id), run_id))
        if values is None:
            return ""
        _, successor = values
        return str(successor)

    def forked(self, run_id: RunId, origin: ForkedFrom) -> None:
        """Note the origin of a new fork."""
        self.set_origin(run_id, origin)
        self._open_forks.put(run_id, "", origin)

    def set_origin(self, run_id: RunId, origin: ForkedFrom) -> None:
        """Note the origin of a run that need not be open."""
        self._origins.put(run_id, "", origin)

    def origin_of(self, run_id: RunId) -> ForkedFrom | None:
        """The origin of an open or closed run, if it is a fork."""
        return self._origins.get_as(ForkedFrom, run_id)

    def report_of(self, run: RunState, level: int) -> Send | None:
        """The message that tells a fork's status to its origin, if the origin needs one."""
        if not self.is_open_fork(run.run_id) or level < TellOrigin.level:
            return None
        if run.status is RunStatus.COMPLETED and level >= REPAIRED_ANCESTORS:
            return self.report_of_repair(run.run_id, (run.workflow_id, run.run_id))
        origin = self.origin_of(run.run_id)
        if origin is None or origin.workflow_id == run.workflow_id:
            return None
        message = TellOrigin(RunStatus.RUNNING if run.status.is_open else run.status)
        # A message's key is (branch path, name, occurrence).
        key = ((), f"fork {message.status.value}", 0)
        return Send(key, origin.workflow_id, origin.run_id, message, Wanted.NONE)

    def report_of_repair(self, run_id: RunId, descendant: tuple[str, ...]) -> Send | None:
        """The message that tells a run's origin, if it has one, that a descendant has completed."""
        if (origin := self.origin_of(run_id)) is None:
            return None
        key = ((), "fork completed", 0)
        message = TellOrigin(RunStatus.COMPLETED, descendant)
        return Send(key, origin.workflow_id, origin.run_id, message, Wanted.NONE)

    def note_fork(self, origin: RunId, fork: NotedFork) -> None:
        """Of several forks, the origin keeps the first that completed, or else the latest."""
        known = self.noted_fork(origin)
        if known is not None and known.status is RunStatus.COMPLETED:
            return
        is_news = fork.status in (RunStatus.RUNNING, RunStatus.COMPLETED)
        # The failure of an older fork must not replace the note about a later one.
        if known is None or is_news or known.run_id == fork.run_id:
            self._origins.put(origin, "fork", fork)

    def note_deleted(self, fork: NotedFork) -> None:
        """Note a deleted fork in the run whose workflow id it had taken over, so that a second
        retry of that run is still refused.

        A completed fork has also repaired the earlier runs. If A was retried as B, and B as C, all
        with one workflow id, then a completed C is noted in both B and A.
        """
        run_id = fork.run_id
        while origin := self.origin_of(run_id):
            if self.successor_of(fork.workflow_id, origin.run_id) != run_id:
                return  # it did not take over its origin's workflow id
            run_id = origin.run_id
            known = self.noted_fork(run_id)
            if known and known.status is RunStatus.COMPLETED:
                return
            self._origins.put(run_id, "fork", fork)
            if fork.status is not RunStatus.COMPLETED:
                return

    def noted_fork(self, origin: RunId) -> NotedFork | None:
        """The fork that ``note_fork`` or ``note_deleted`` has recorded for this run, if any."""
        return self._origins.get_as(NotedFork, origin, "fork")

    def claim(self, run_id: RunId, fork_id: str) -> None:
        """Require the workflow id ``fork_id`` for a retry of this run, to prevent a second."""
        self._origins.put(run_id, "claim", RetryClaim(fork_id))

    def claim_on(self, run_id: RunId) -> str:
        """The workflow id for which a run is claimed; empty if there is none."""
        claim = self._origins.get_as(RetryClaim, run_id, "claim")
        return "" if claim is None else claim.workflow_id

    def descends_from(self, run_id: RunId, ancestor: RunId) -> bool:
        """True if the run is ``ancestor`` itself, or was forked from it, directly or indirectly."""
        seen: set[RunId] = set()  # imported runs can name any origin
        while run_id != ancestor and run_id not in seen:
            seen.add(run_id)
            if origin := self.origin_of(run_id):
                run_id = origin.run_id
        return run_id == ancestor

    def is_open_fork(self, run_id: RunId) -> bool:
        """True for an open fork, or a child that a fork started. This reads no rows, because it is
        called for every message.
        """
        return run_id in self._open_forks.by_run

    def add_child(self, fork: RunId, start: Send) -> None:
        """Record a child under the run id in its handle, which the origin may have chosen."""
        self._origins.put(fork, f"child {start.run_id}", NamedChild(id_of_message(fork, start.key)))
        assert isinstance(start.message, StartChild), "only a start names a child"
        if start.message.if_closed in (IfTaken.REPLACE, IfTaken.RETRY):
            # Under this key, ``own`` is the run id in the handle, and is not translated.
            self._origins.put(fork, f"latest {start.target}", NamedChild(RunId(start.run_id)))

    def own_child(self, fork: RunId, workflow_id: str, named: str) -> RunId | None:
        """Translate the run id ``named`` in a child's handle to the run id that the child gets if
        the fork starts it. None if no child's handle has that run id, or if the fork has since
        reused the child's workflow id.
        """
        child = self._origins.get_as(NamedChild, fork, f"child {named}")
        if child is None:
            return None
        latest = self._origins.get_as(NamedChild, fork, f"latest {workflow_id}")
        return child.own if latest is None or latest.own == named else None

    def set_rerun(self, run_id: RunId, rerun: Rerun) -> None:
        """Record which work a new run repeats."""
        self._origins.put(run_id, "rerun", rerun)
        if not self.is_open_fork(run_id):
            self._open_forks.put(run_id, "", rerun)

    def original_of(self, run_id: RunId) -> RunId | None:
        """The run whose work this one repeats, if any."""
        rerun = self._origins.get_as(Rerun, run_id, "rerun")
        return None if rerun is None else rerun.original

    def resume_step(self, fork: RunId, step: StepKey, first_run: RunId) -> None:
        """Note that the fork resumes a call which ``first_run`` left unfinished."""
        self._origins.put(fork, _name_of("resumed", step), ResumedStep(first_run))

    def first_run_of(self, run_id: RunId, step: StepKey) -> str:
        """The prefix of the first key of a step of an open run. Empty unless a fork resumes it."""
        if not self.is_open_fork(run_id):
            return ""
        resumed = self._origins.get_as(ResumedStep, run_id, _name_of("resumed", step))
        return "" if resumed is None else resumed.first_run

    def keep_key(self, fork: RunId, kept: KeptKey) -> None:
        """Store the idempotency key for the call with which the fork resumes ``kept.step``."""
        kept = evolve(kept, arguments=b"")  # only the interpreter needs them
        self._origins.put(fork, _name_of(f"key {kept.first_key}", kept.step), kept)

    def kept_key_of(self, run_id: RunId, call: ScheduleStep) -> KeptKey | None:
        """The idempotency key that a call of an open run takes over from its origin, if any."""
        if call.note is not None and (choice := call.note.choice) is not None:  # also in actors
            return KeptKey(call.step, choice.key) if choice.key else None
        if not self.is_open_fork(run_id):
            return None
        is_listed = bool(self.first_run_of(run_id, call.step))
        for step, first_key in key_sources(call, is_listed=is_listed):
            if kept := self._origins.get_as(KeptKey, run_id, _name_of(f"key {first_key}", step)):
                return kept
        return None

    def keep_starts(self, fork: RunId, workflow_id: str, keys: tuple[StepKey, ...]) -> None:
        """Note the starts of a workflow id that lie before the fork point."""
        self._origins.put(fork, f"kept {workflow_id}", KeptStarts(keys))

    def rerun_for(self, run_id: RunId, workflow_id: str) -> Rerun | None:
        """The ``Rerun`` that a run sends when it starts a child. None below level 6."""
        rerun = self._origins.get_as(Rerun, run_id, "rerun")
        kept = self._origins.get_as(KeptStarts, run_id, f"kept {workflow_id}")
        return evolve(rerun, kept=kept.keys) if rerun and kept else rerun

    def set_starter(self, run_id: RunId, starter: Starter) -> None:
        """Note who started a new run or, for a fork, its origin."""
        self._origins.put(run_id, "starter", starter)

    def parent_of(self, workflow_id: str, run_id: RunId) -> Address | None:
        """The run that gets the outcome of a child. A fork has none."""
        encoded = self._relations.of((slot_of(workflow_id), run_id)).parent
        return None if encoded is None else decode(encoded)

    def starter_of(self, workflow_id: str, run_id: RunId) -> Starter | None:
        """The run that started this run. None if a client started it."""
        starter = self._origins.get_as(Starter, run_id, "starter")
        if starter is None and (parent := self.parent_of(workflow_id, run_id)):
            return Starter(parent.run_id, parent.run_id, parent.key)
        return starter


def key_sources(call: ScheduleStep, *, is_listed: bool) -> list[tuple[StepKey, str]]:
    """The ``step`` and ``first_key`` of each ``KeptKey`` that may belong to a fork's call, best
    first. ``is_listed`` means that the fork resumes this step key, whatever the arguments are.
    """
    if earlier := call.earlier:  # it has equal arguments, but may have been in another task
        if earlier.first_key:
            return [(earlier.key, earlier.first_key), (earlier.key, "")]
    elif call.note is not None and call.note.earlier >= 0:  # it matches despite other arguments
        return [(call.step, "")]
    return [(call.step, "")] if is_listed else []


def _name_of(kind: str, step: StepKey) -> str:
    scope, name, occurrence = step
    return f"{kind} {'.'.join(map(str, scope))}/{name}#{occurrence}"
