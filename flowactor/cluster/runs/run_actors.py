"""Manages the actors of a group's open runs on this node. It starts them, passes them notices, and
restarts them after a crash.

Following a run costs memory and a replay, so many open runs have no actor. Such a run is in one of
these states:

- *Sleeping*: it was found open after a restart or a snapshot. Replaying all runs at once would
  delay the restart, so every tick wakes a few. Each is replayed in the end, because its code may
  disagree with its history, or may have unfinished work.
- *Dropped*: it only waits, and ``IdleRuns`` has evicted its actor. Ticks do not wake it.
- *Young*: it is new and another node owns it, so it will probably end before a standby is of any
  use (``YoungRuns``). If it stays open, it becomes a sleeping run.
- *Given up*: its actor has crashed too often; see below.

A sleeping or dropped run gets an actor as soon as it advances, is queried, or has work for this
node. A young run gets one only if it is queried or assigned to this node.

All these runs are loaded in the state machine. If too many of them wait, their owners make some
dormant (``Unloader``). This class forgets a dormant run, and treats it as a new run when it
wakes.

A run that a mismatch has parked gets an actor on every node that could own it, to find out whether
the code there matches. An actor is tied to one version of a workflow, so it is replaced when its
run continues as new in another version.

A crash of a run's actor is a bug in flowactor that concerns only this run. From its first crash on,
the run is supervised and restarted from its committed history. After a few crashes, this node gives
up on it. If the node owns the run, it parks it, where people can see it; other runs and the node
are not affected. If it only follows the run, it tries again when it becomes the owner. A broken
invariant (``AssertionError``) does stop the node, as nothing it did afterwards could be trusted.

``_calls.must_wait`` is true for a run whose code may have killed an earlier process, until the
group has learned of that. Such a run must not get an actor yet, or it could kill this process
before the report.

A ``StepsDue`` without steps makes an actor compare all its steps with the state. ``ACTOR_VERSION``
and ``ActorWoke`` concern keyed actors, which are a kind of run.
"""

from collections.abc import Callable, Container, Iterable, Sequence
from itertools import islice
from typing import Final, assert_never

import trio

from flowactor.cluster.attempts.crash_tracking import TrackedCalls
from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.group.nursery import Tasks
from flowactor.cluster.runs.background_check import BackgroundCheck
from flowactor.cluster.runs.call_waiters import CallWaiters
from flowactor.cluster.runs.code_session import QueryRequest
from flowactor.cluster.runs.fields_elsewhere import FieldsElsewhere
from flowactor.cluster.runs.residency import IdleRuns, YoungRuns
from flowactor.cluster.runs.run_actor import AwaitedRun, Recheck, RunActor, RunActorMessage
from flowactor.cluster.runs.run_scheduler import ActorScheduler
from flowactor.cluster.runs.unbegun_runs import has_unchecked_input
from flowactor.cluster.runs.unloading import Unloader
from flowactor.cluster.runs.variable_actors import VariableActors
from flowactor.codec.records import encode
from flowactor.codec.truncation import shortened
from flowactor.concurrency import Promise, RestartLimitExceeded, supervise
from flowactor.errors import NotFound, Unavailable
from flowactor.identity import ACTOR_VERSION, NodeId, RunId
from flowactor.limits import (
    INSTANCE_BACKOFF_SECONDS,
    INSTANCE_RESTARTS_MAX,
    INSTANCE_RESTARTS_SECONDS,
    INSTANCES_WOKEN_PER_TICK,
    QUEUED_RUNS_WOKEN_PER_TICK,
    RESEND_SECONDS,
    TEXT_BYTES_MAX,
    TICK_SECONDS,
)
from flowactor.machine import Machine, notices
from flowactor.machine.commands import ContinueAsNew
from flowactor.machine.notices import Notice
from flowactor.machine.operations import ParkRun
from flowactor.machine.replies import RunStatus
from flowactor.machine.state import RunState, StepState
from flowactor.machine.values.sealed_records import opened_if_possible
from flowactor.observability.events import ActorFailed, Observer, RunEnded, RunFailed
from flowactor.workflow import error_texts


class RunActors:
    """The run actors of one group on this node.

    Args:
        tasks: supervises actors that have crashed.
        turns: drives the actors.
        group: the group of the runs.
        make: creates the actor of a run that is open in the group's machine.
        variables: told of changes of stand-alone variables.
        observer: called with events of runs.
        idle: decides which idle runs are dropped.
        young: decides which new runs are not followed yet.
        unloader: decides which waiting runs become dormant.
        check: replays the dormant runs after a deploy.
        free_slot: frees the queue slot of an attempt that a run of this node has given up.
        calls: knows the runs that must not start yet.
        fields: knows the new fields of other nodes. By default, only the group's voters count.
    """

    def __init__(
        self,
        tasks: Tasks,
        turns: ActorScheduler,
        *,
        node: NodeId,
        group: ExecutionGroup,
        make: Callable[[RunId, FieldsElsewhere], RunActor],
        variables: VariableActors,
        observer: Observer,
        idle: IdleRuns,
        young: YoungRuns,
        unloader: Unloader,
        check: BackgroundCheck,
        free_slot: Callable[[notices.SlotKept], None],
        calls: TrackedCalls | None = None,
        fields: FieldsElsewhere | None = None,
    ) -> None:
        self._tasks: Final = tasks
        self._turns: Final = turns
        self._node: Final = node
        self._group: Final = group
        self._make: Final = make
        self.fields: Final = fields or FieldsElsewhere(node, group)
        self._variables: Final = variables
        self._observer: Final = observer
        self._calls: Final = calls or TrackedCalls(group.group)
        self._idle: Final = idle
        self._young: Final = young
        self._unloader: Final = unloader
        self.rest_ns: Final = unloader.rest_ns
        self._check: Final = check
        self._free_slot: Final = free_slot
        self._actors: Final[dict[RunId, RunActor]] = {}
        self._at_work: Final[dict[RunId, RunActor]] = {}  # those not idle after their last turn
        # Open runs without an actor: those that sleep until a tick wakes them, those that were
        # dropped while idle, and those whose actor crashed too often, with the reason.
        self._sleeping: Final[dict[RunId, None]] = {}
        self._dropped: Final[set[RunId]] = set()
        self._given_up: Final[dict[RunId, str]] = {}
        # The activations to replay for each dropped run whose code is known to have nothing to do.
        self._replay_lengths: Final[dict[RunId, int]] = {}
        self._unchecked: set[RunId] = set()  # see ``count_unchecked``
        self._woken: list[RunId] = []  # runs that ticks have woken, and that may still be replaying
        self._ticks = 0  # since ``tick`` last repeated lost proposals
        self._lacks_space = False  # full disks were blocking the runs at the last check
        # This node's process as last seen by ``_check_candidacy``. Empty if it could not own runs,
        # or to force another check.
        self._candidate = ""
        self.waiters: Final = CallWaiters()
        self._close_waiters: Final[dict[RunId, list[Promise[None]]]] = {}

    def __len__(self) -> int:
        """Return the number of runs that are followed here, including those without an actor."""
        return len(self._actors) + len(self._sleeping) + len(self._dropped) + len(self._young)

    def open_all(self) -> None:
        """Adopt all runs that are open in the state, after a restart."""
        self._adopt(self._group.machine.runs)
        self._unchecked.update(self._sleeping)

    def count_unchecked(self) -> int:
        """How many loaded runs have yet to meet the code of this process after its start.
        ``BackgroundCheck`` covers only the dormant runs.
        """
        self._unchecked = set(filter(self._awaits_replay, self._unchecked))
        return len(self._unchecked)

    def _awaits_replay(self, run_id: RunId) -> bool:
        actor = self._actors.get(run_id)
        return run_id in self._sleeping or (actor is not None and actor.is_checking)

    def resync(self, before: Machine) -> None:
        """Adjust to a machine that has replaced ``before``. There are no notices for the skipped
        entries, so new runs sleep, and all others check their state.
        """
        runs = self._group.machine.runs
        for run_id in sorted(before.runs.keys() - runs.keys()):
            self._remove(run_id, is_outdated=True)
        for run_id in sorted(runs.keys() & before.runs.keys()):
            if self._given_up.pop(run_id, ""):
                self._start_actor(run_id)
            elif runs[run_id].version != before.runs[run_id].version:
                self._replace_actor(run_id)
            else:
                has_advanced = runs[run_id].position != before.runs[run_id].position
                if has_advanced and run_id in self._dropped:
                    self._dropped.remove(run_id)
                    self._sleeping[run_id] = None
                self._tell(run_id, notices.StepsDue(run_id, ()))
        self._adopt(runs.keys() - before.runs.keys())
        self._candidate = ""  # the skipped entries may have parked runs
        self._check_fields()
        self._variables.resync()
        self.waiters.wake_all()
        self._release_waiters(list(self._close_waiters))

    def notify(self, applied: Sequence[Notice]) -> None:
        """Pass the changes of one applied log entry to the actors."""
        self.waiters.notify(applied)
        for notice in applied:
            match notice:
                case notices.Advanced():
                    self._advanced(notice)
                case notices.VariableChanged():
                    self._variables.changed(notice.name)
                case notices.InboxGrew() | notices.RunResumed() | notices.ProgressRecorded():
                    self._tell(notice.run_id, Recheck())
                case notices.RunOpened():
                    self._opened(notice.run_id)
                case notices.RunClosed():
                    self._run_closed(notice)
                case notices.StepsDue():
                    self._tell(notice.run_id, notice)
                case notices.SlotKept():
                    self._slot_kept(notice)
                case notices.HoldChanged():
                    self._hold_changed(notice.run_id)
                case notices.RunForked():
                    self._tell(notice.run_id, notices.StepsDue(notice.run_id, ()))
                case notices.SlotsLeft():
                    self._slots_left(notice)
                case notices.RunWoke():
                    self._run_woke(notice.run_id)
                case notices.RunArrived() | notices.ActorWoke():
                    self._start_actor(notice.run_id)
                case notices.RunLeft() | notices.RunUnloaded():
                    self._remove(notice.run_id, is_outdated=True)
                case notices.ActorIdled():
                    self._remove(notice.run_id)
                case notices.OwnerChanged():
                    self._owner_changed(notice)
                case notices.RunParked():
                    self._recheck_parked(notice.run_id)
                    self._observer(notice)
                case notices.NodeAnnounced():
                    self._check_fields()
                    self._check_candidacy()
                case notices.OperationRefused():
                    self._tell(RunId(notice.run_id), notice)
                case (
                    notices.MoveWentOn()
                    | notices.RunDeleted()
                    | notices.RunImported()
                    | notices.ActorHandled()
                    | notices.QueueDecided()
                    | notices.MessageRedelivered()
                    | notices.MessagesDiscarded()
                ):
                    pass
                case notices.MessageSent() | notices.MessageHandled():
                    pass
                case _:
                    assert_never(notice)

    def _slot_kept(self, notice: notices.SlotKept) -> None:
        """The run's actor has not had its turn since this entry, so it still has the attempt."""
        if notice.owner == self._node:
            self._free_slot(notice)

    def _slots_left(self, notice: notices.SlotsLeft) -> None:
        """Wake all waiting requests after hash slots have moved to another group. Dormant runs
        leave without notices of their own, so any request may be affected.
        """
        self._variables.slots_left(frozenset(notice.slots))
        self.waiters.wake_all()
        self._release_waiters(list(self._close_waiters))

    def _check_space(self) -> None:
        """Let the runs continue if the state no longer says that the disks are full."""
        lacked = self._lacks_space
        self._lacks_space = bool(self._group.machine.disks.blocking())
        if lacked and not self._lacks_space:
            self.wake_all()

    def wake_all(self) -> None:
        """Let every run's actor check whether it can continue."""
        for run_id, actor in self._actors.items():
            actor.tell(notices.StepsDue(run_id, ()))

    def leader_changed(self) -> None:
        """Propose again at once, as proposals to the old leader may be lost."""
        if self._group.leader:
            self._propose_again(Recheck(lost_after_seconds=0))

    def keys_changed(self) -> None:
        """Let the runs with a value that could not be opened try again."""
        for actor in self._actors.values():
            actor.keys_changed()

    def topology_changed(self) -> None:
        """A node outside this group may no longer have a field for which runs are waiting."""
        if self._check_fields():
            self._check_candidacy()

    def _check_fields(self) -> bool:
        """Let the runs that have waited for a node with a new field try again, if it may be gone.
        Return True in that case.
        """
        if not self.fields.update():
            return False
        for actor in self._actors.values():
            actor.new_fields_changed()
        self._candidate = ""  # so that ``_check_candidacy`` looks at the parked runs
        return True

    def needs_key(self, run_id: RunId) -> bool:
        """True if this node cannot follow the run because it cannot open a value."""
        actor = self._actors.get(run_id)
        return actor is not None and actor.needs_key

    def tick(self) -> None:
        """Wake some sleeping runs. From time to time also repeat lost proposals, as nothing else
        would wake the actors that wait for them.
        """
        self._check_space()
        self._check_fields()
        self._check_candidacy()
        if self._young:
            self._sleeping.update(dict.fromkeys(self._young.take_expired()))
        if self._sleeping:
            self._wake_some()
        self._unloader.tick(self._replay_length)
        self._check.tick()
        self._ticks += 1
        if self._ticks * TICK_SECONDS >= RESEND_SECONDS:
            self._ticks = 0
            self._propose_again(Recheck())

    def _wake_some(self) -> None:
        """Wake a few sleeping runs. Unfinished replays count towards the limit, because they share
        a thread with the runs that have real work.
        """
        replaying = [run_id for run_id in self._woken if any(self.replay_progress(run_id))]
        further = list(islice(self._sleeping, INSTANCES_WOKEN_PER_TICK - len(replaying)))
        queued = list(filter(self._is_queued, further))
        postponed = set(queued[QUEUED_RUNS_WOKEN_PER_TICK:])
        further = [run_id for run_id in further if run_id not in postponed]
        self._woken = replaying + further
        for run_id in further:
            self._wake(run_id)

    def _propose_again(self, wake: Recheck) -> None:
        """Repeat the proposals that may be lost, and park the owned runs that were given up."""
        for actor in self._at_work.values():
            if actor.awaits_commit:
                actor.tell(wake)
        for run_id in filter(self._must_park, self._given_up):
            epoch = self._group.machine.runs[run_id].epoch
            reason = self._given_up[run_id]
            self._group.propose(encode(ParkRun(run_id, epoch, reason)))

    @property
    def is_busy(self) -> bool:
        """True if this needs ticks: for young or sleeping runs, or proposals that may be lost."""
        if self._lacks_space or self._check.is_busy or self._unloader.is_busy:
            return True
        if self._young or self._sleeping or any(map(self._must_park, self._given_up)):
            return True
        if self._candidate != self._group.machine.candidate_process(self._node):
            return True
        return any(actor.awaits_commit for actor in self._at_work.values())

    @property
    def has_outcomes(self) -> bool:
        """True if the outcome or the start of a step is not recorded yet."""
        return any(actor.has_outcomes for actor in self._at_work.values())

    def ask_steps_to_finish(self, spared_types: Container[str]) -> None:
        """Tell the bodies in progress that the node is draining."""
        runs = self._group.machine.runs
        for run_id, actor in self._at_work.items():
            if run_id not in runs or runs[run_id].workflow_type not in spared_types:
                actor.ask_steps_to_finish()

    def wake_busy(self) -> None:
        """Give a turn to every actor that is not idle."""
        for actor in self._at_work.values():
            actor.wake()

    def awaited_runs(self) -> list[AwaitedRun]:
        """The runs with an attempt in progress that ``needs_long_wait``, here or on a worker."""
        runs = self._group.machine.runs
        at_work = ((runs.get(run_id), actor) for run_id, actor in self._at_work.items())
        return [awaited for run, actor in at_work if run and (awaited := actor.awaited(run))]

    def count_local_steps(
        self, ignored_types: Container[str], ignored_runs: Container[RunId] = ()
    ) -> int:
        """How many attempts would be cut off if this node stopped now."""
        runs = self._group.machine.runs
        return sum(
            actor.count_local_steps(runs[run_id])
            for run_id, actor in self._at_work.items()
            if run_id in runs
            and runs[run_id].workflow_type not in ignored_types
            and run_id not in ignored_runs
        )

    def _check_candidacy(self) -> None:
        """Once this node may own runs, check whether it can recover those with a mismatch."""
        machine = self._group.machine
        before = self._candidate
        self._candidate = machine.candidate_process(self._node)
        if self._candidate and self._candidate != before:
            for run_id in sorted(machine.runs):
                if machine.runs[run_id].has_mismatch:
                    self._recheck_parked(run_id)

    def _recheck_parked(self, run_id: RunId) -> None:
        run = self._group.machine.runs.get(run_id)
        if run is not None and run.has_mismatch:
            self._wake(run_id)
        self._tell(run_id, Recheck())

    def _must_park(self, run_id: RunId) -> bool:
        run = self._group.machine.runs[run_id]
        return run.owner == self._node and run.status is not RunStatus.PARKED

    def diverged(self, run_id: RunId) -> str:
        """Return why this node cannot follow the run: how its code disagrees with the history, or
        the crash. Empty if it can, or has not tried yet.
        """
        actor = self._actors.get(run_id)
        return actor.diverged if actor is not None else self._given_up.get(run_id, "")

    def replay_progress(self, run_id: RunId) -> tuple[int, int]:
        """Return how many rows of how many this node has replayed, if it is doing so."""
        actor = self._actors.get(run_id)
        return (0, 0) if actor is None else actor.replay_progress

    async def query(self, run_id: RunId, name: str, arguments: bytes) -> bytes:
        """Query the interpreter of an open run on this node. Also raises the errors of the query
        itself.

        Raises:
            NotFound: the run is not open here.
            Unavailable: it is dormant, or its actor has crashed and is being restarted.
        """
        return await self.ask(run_id, name, arguments).wait()

    def ask(self, run_id: RunId, name: str, arguments: bytes) -> Promise[bytes]:
        """Like ``query``, without waiting."""
        self._wake(run_id)
        actor = self._actors.get(run_id)
        run = self._group.machine.runs.get(run_id)
        if run is None and run_id in self._group.machine.dormant:
            raise Unavailable(f"run {run_id} has just left the memory of node {self._node}")
        if run is None:
            raise NotFound(f"run {run_id} is not open on node {self._node}")
        if actor is None:
            raise Unavailable(f"run {run_id} is being restarted on node {self._node}")
        promise: Promise[bytes] = Promise()
        actor.tell(QueryRequest(name, arguments, run.inbox_last, promise))
        return promise

    async def wait_closed(self, run_id: RunId, wait_seconds: float) -> None:
        """Return when the run is closed on this node, or after ``wait_seconds``."""
        if not self._group.machine.is_open(run_id):
            return
        promise: Promise[None] = Promise()
        waiters = self._close_waiters.setdefault(run_id, [])
        waiters.append(promise)
        try:
            with trio.move_on_after(wait_seconds):
                await promise.wait()
        finally:
            if not promise.done:
                waiters.remove(promise)
                if not waiters:
                    del self._close_waiters[run_id]

    def _release_waiters(self, run_ids: Iterable[RunId]) -> None:
        """End ``wait_closed`` for each given run that is no longer open in this group."""
        for run_id in run_ids:
            if not self._group.machine.is_open(run_id):
                for promise in self._close_waiters.pop(run_id):
                    promise.set(None)

    def _tell(
        self,
        run_id: RunId,
        message: RunActorMessage,
    ) -> None:
        """Pass a message to the run's actor. A run without an actor is woken only if it has work
        for this node. Otherwise the message is dropped, since a later actor reads the state anyway.
        """
        if run_id not in self._actors:
            self._unloader.changed(run_id)
            if self._has_work(run_id):
                self._wake(run_id)
        actor = self._actors.get(run_id)
        if actor is not None:
            actor.tell(message)

    def _has_work(self, run_id: RunId) -> bool:
        """Return True if the run has work for this node, as far as the state shows without running
        its code.
        """
        run = self._group.machine.runs.get(run_id)
        if run is None or run.owner != self._node:
            return False
        if self._group.machine.hold_of(run_id):  # it may have to give a slot back
            return any(self._group.machine.queued_steps.has_slot(run, step) for step in run.steps)
        if (keyed := self._group.machine.actors.active.get(run_id)) and keyed.current:
            return True
        return bool(run.inbox) or any(s.state is StepState.RUNNING for s in run.steps.values())

    def _adopt(self, run_ids: Iterable[RunId]) -> None:
        """Start the actors of open runs that have work, and let the others sleep."""
        for run_id in sorted(run_ids):
            self._unloader.changed(run_id)
            if self._has_work(run_id) and not self._calls.must_wait(run_id):
                self._start_actor(run_id)
            elif self._is_queued(run_id):
                self._dropped.add(run_id)
            else:
                self._sleeping[run_id] = None

    def _wake(self, run_id: RunId) -> None:
        """Start the actor of a young, sleeping or dropped run. It replays the history and finds its
        work itself.
        """
        has_no_actor = run_id in self._sleeping or run_id in self._dropped or run_id in self._young
        if has_no_actor and not self._calls.must_wait(run_id):
            self._forget(run_id)
            self._start_actor(run_id)
        elif run_id in self._dropped:  # ticks wake only sleeping runs
            self._dropped.remove(run_id)
            self._sleeping[run_id] = None

    def _forget(self, run_id: RunId) -> None:
        self._at_work.pop(run_id, None)
        self._sleeping.pop(run_id, None)
        self._dropped.discard(run_id)
        self._replay_lengths.pop(run_id, None)
        self._young.discard(run_id)

    def _is_queued(self, run_id: RunId) -> bool:
        """True if the run waits in a queue, where it needs no actor."""
        hold = self._group.machine.hold_of(run_id)
        return hold is not None and bool(hold.queue)

    def _hold_changed(self, run_id: RunId) -> None:
        """React to a change of the run's hold."""
        if run_id in self._dropped and not self._calls.must_wait(run_id):
            self._forget(run_id)
            self._opened(run_id)  # a run is young from its admission on
        self._tell(run_id, notices.StepsDue(run_id, ()))

    def _opened(self, run_id: RunId) -> None:
        """Start the actor of a new, admitted or woken run, unless the run is queued or young."""
        run = self._group.machine.runs.get(run_id)
        if self._is_queued(run_id):
            self._dropped.add(run_id)
            self._unloader.changed(run_id)
        # ``admit`` registers the run as young, or returns False if it needs an actor at once.
        elif run is not None and (run.version == ACTOR_VERSION or not self._young.admit(run)):
            self._start_actor(run_id)

    def _advanced(self, notice: notices.Advanced) -> None:
        run_id = notice.run_id
        commands = notice.advance.commands
        # ``version`` is 0 if the run continues in its current version.
        if commands and type(last := commands[-1]) is ContinueAsNew and last.version:
            self._replace_actor(run_id)
        elif actor := self._actors.get(run_id):
            actor.tell(notice)
        elif run_id in self._young:
            self._young.advanced(notice.advance)
        else:
            self._wake(run_id)
            self._tell(run_id, notice)

    def _replace_actor(self, run_id: RunId) -> None:
        """Give a run that has moved to another version an actor with the code of that version."""
        if actor := self._actors.pop(run_id, None):
            self._idle.discard(actor)
            actor.retire()
        self._forget(run_id)
        self._given_up.pop(run_id, None)
        self._start_actor(run_id)

    def _start_actor(self, run_id: RunId) -> None:
        run = self._group.machine.runs.get(run_id)
        is_keyed_elsewhere = run and run.version == ACTOR_VERSION and run.owner != self._node
        if run is not None and is_keyed_elsewhere and not run.has_mismatch:
            self._dropped.add(run_id)  # keyed actors have no standbys
        elif run is not None and self._calls.must_wait(run_id):
            self._sleeping[run_id] = None  # a restart applies the entry that opened it once more
        elif run is not None:  # otherwise the same log entry closed it
            self._turns.add(self._create_actor(run_id), self._actor_ended)

    def _remove(self, run_id: RunId, *, is_outdated: bool = False) -> None:
        """Stop the actor of a run that is not loaded here any more, and tell waiters. An outdated
        actor has not seen the run to its end, so it must not answer the queries that wait.
        """
        actor = self._actors.pop(run_id, None)
        if actor is not None:
            self._idle.discard(actor)
            if is_outdated:
                actor.retire()
            else:
                actor.leave()
        self._forget(run_id)
        self._given_up.pop(run_id, None)
        self._unloader.forget(run_id)
        self._unchecked.discard(run_id)
        if run_id in self._close_waiters:
            self._release_waiters((run_id,))

    def _run_closed(self, notice: notices.RunClosed) -> None:
        self._remove(notice.run_id)
        run = self._group.machine.find("", notice.run_id)
        workflow_id = run.workflow_id if run is not None else ""
        self._observer(RunEnded(notice.run_id, workflow_id, notice.status.value))
        if run is not None and run.failure is not None and run.owner == self._node:
            texts = error_texts(opened_if_possible(run.failure, self._group.sealer))
            task = self._group.machine.retention.task_of(run)
            self._observer(RunFailed(run.run_id, run.workflow_id, run.workflow_type, *texts, task))

    def _owner_changed(self, notice: notices.OwnerChanged) -> None:
        run_id = notice.run_id
        if notice.owner == self._node and self._given_up.pop(run_id, ""):
            self._start_actor(run_id)
        elif notice.owner == self._node and run_id in self._young:
            self._wake(run_id)
        self._tell(run_id, notice)
        if not isinstance(notice, notices.OwnerBalanced):
            self._try_input_later(run_id)
            self._observer(notice)

    def _try_input_later(self, run_id: RunId) -> None:
        """Let a tick wake a dropped run of this node whose input must be tried."""
        machine = self._group.machine
        run = machine.runs.get(run_id) if run_id in self._dropped else None
        if run is not None and run.owner == self._node and has_unchecked_input(machine, run):
            self._forget(run_id)
            self._sleeping[run_id] = None
            self._unchecked.add(run_id)

    # -- idle runs --------------------------------------------------------------------------------

    def _after_turn(self, actor: RunActor) -> None:
        self._check_space()  # the disks may be full for less than a tick
        if actor.is_idle:
            self._at_work.pop(actor.run_id, None)
            self._unloader.changed(actor.run_id)
            self._idle.add(actor, self._drop)
        else:
            self._at_work[actor.run_id] = actor
            self._idle.discard(actor)

    def _drop(self, actor: RunActor) -> None:
        """Remove an idle run from memory until something happens to it."""
        del self._actors[actor.run_id]
        self._dropped.add(actor.run_id)
        self._replay_lengths.pop(actor.run_id, None)
        if actor.only_waits:
            self._replay_lengths[actor.run_id] = actor.activations
        actor.leave()

    # -- dormant runs -----------------------------------------------------------------------------

    def _replay_length(self, run: RunState) -> int | None:
        """Return how many activations it would take to replay a run that is known to be only
        waiting. Return None if the run must not become dormant now.

        If only a replay can tell whether a dropped run has work, the run becomes a sleeping one, so
        that a later tick replays it.
        """
        if actor := self._actors.get(run.run_id):
            return actor.activations if actor.only_waits else None
        if run.run_id not in self._dropped:
            return None
        if run.run_id not in self._replay_lengths:
            self._dropped.remove(run.run_id)
            self._sleeping[run.run_id] = None
        return self._replay_lengths.get(run.run_id)

    def _run_woke(self, run_id: RunId) -> None:
        self._check.woke(run_id)
        self._unloader.woke(run_id)
        self._opened(run_id)
        self._try_input_later(run_id)

    # -- supervision ------------------------------------------------------------------------------

    def _create_actor(self, run_id: RunId) -> RunActor:
        actor = self._actors[run_id] = self._make(run_id, self.fields)
        actor.after_turn = self._after_turn
        return actor

    def _actor_ended(self, actor: RunActor, crash: Exception | None) -> None:
        """Restart an actor at once after its first crash, then supervise it."""
        self._discard(actor)
        if crash is not None:
            self._observer(ActorFailed(actor.name, repr(crash)))
            self._tasks.start_soon(self._supervise, actor.run_id, name=actor.name)

    async def _supervise(self, run_id: RunId) -> None:
        """Restart the run's actor after each crash, and give the run up after too many."""

        async def live() -> None:
            if self._lacks_actor(run_id):  # otherwise it was closed or dropped in the meantime
                await self._run_and_remove(self._create_actor(run_id))

        name = f"run {run_id}"
        try:
            await supervise(
                name,
                live,
                restarts_max=INSTANCE_RESTARTS_MAX,
                within_seconds=INSTANCE_RESTARTS_SECONDS,
                backoff_initial_seconds=INSTANCE_BACKOFF_SECONDS,
                on_crash=lambda error: self._observer(ActorFailed(name, repr(error))),
            )
        except RestartLimitExceeded as error:
            if run_id in self._group.machine.runs:
                cause = error.__cause__  # its message may contain values
                what = repr(cause) if self._group.sealer.keys is None else type(cause).__name__
                reason = f"crashed on node {self._node}: {what}"
                self._given_up[run_id] = shortened(reason, TEXT_BYTES_MAX)

    def _lacks_actor(self, run_id: RunId) -> bool:
        has_actor = run_id in self._actors or run_id in self._dropped
        return run_id in self._group.machine.runs and not has_actor

    async def _run_and_remove(self, actor: RunActor) -> None:
        ended: Promise[Exception | None] = Promise()

        def on_end(actor: RunActor, crash: Exception | None) -> None:
            self._discard(actor)
            ended.set(crash)

        self._turns.add(actor, on_end)
        if (crash := await ended.wait()) is not None:
            raise crash

    def _discard(self, actor: RunActor) -> None:
        self._idle.discard(actor)
        if self._actors.get(actor.run_id) is actor:  # it must not get any more messages
            del self._actors[actor.run_id]
            self._at_work.pop(actor.run_id, None)
