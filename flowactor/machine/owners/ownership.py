"""Decides which node owns each run.

Every assignment raises the run's epoch, and the owner's proposals carry that number. This makes
it safe to replace an owner that only seems dead:

1. Node 1 owns a run at epoch 4, and is cut off while it executes a step.
2. The leader declares node 1 lost. Node 2 gets the run at epoch 5, and executes the step again.
3. Node 1 comes back and proposes its result with epoch 4. The proposal is refused.

**Candidates.** A node can become an owner if it is a voter, is alive (announced, and not declared
lost since), is not draining, and has registered the run's type and version. The candidate with the
fewest open runs is chosen, and ties go to the lowest id.

**Parking.** A loaded run has an owner unless it is parked. ``run.parking`` says why:

- ``NO_NODE``: it has no candidate, and continues automatically once there is one.
- ``MISMATCH``: its owner's code did not match its history. The first candidate that replays it
  successfully *recovers* it. Below level 6, only the text of its reason shows this case.
- ``BY_OWNER``: its owner could not continue it, or its step kills processes. It waits for an
  operator, or for the level that its reason names.
- ``KILLS``: its workflow code kills processes. It waits for an operator, and its code does not even
  run for queries.

A script that calls ``resume`` after a fix may find the run already recovered, so the first
``resume`` after a recovery succeeds anyway.

A parked job gives its queue slot to the next one. But a restore parks every run until the new node
has started, and the jobs of a serial queue would then change places. So runs keep their slots while
no voter has announced itself (rule *restore_keeps_queue_order*). A run of a serial queue also keeps
its slot while it waits for a node with a new field, since a correct deploy can cause that.

**Balance.** Work goes where there is capacity (rule *work_follows_capacity*). A run that starts
stays on the node that took the request, which is fastest, unless another candidate has fewer busy
runs (``load``). A run that wakes up leaves a busier owner too, which covers timers, signals,
retries, delayed starts and admissions by a queue. A run never moves while a step is in progress,
or may have outlived its attempt (``stopped_bodies``).
Round-robin would be simpler, but would make a single run on an idle cluster pay for another hop.

**What a change must preserve.** A different owner always gets a new epoch. Set owners through
``nodes.set_owner``, which counts each node's runs. See ``tests/machine/test_ownership.py``.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor._support.shell_words import last_argument
from flowactor.codec.record_layouts import record
from flowactor.identity import ACTOR_VERSION, NodeId, RunId
from flowactor.levels import (
    BALANCED_OWNERS,
    CHECKED_INPUTS,
    CRASHING_TASKS,
    LONG_LIVES,
    PARKED_RUNS_RECOVER,
    PARKING_ADVICE,
    PATIENT_HANDOVERS,
    QUOTED_IDS,
    RESTORED_QUEUES,
    SOLE_SUSPECTS,
    TIMEOUT_CLEANUP,
    VOTERS_DECIDE,
)
from flowactor.limits import (
    LONG_STEP_NS,
    MOVE_IDLE_NS_PER_ACTIVATION,
    ORIGIN_LOAD_PERCENT,
    SUSPICION_LEFT,
    SUSPICION_MAX,
    SUSPICION_TRIED,
)
from flowactor.machine.execution.holds import rejoin, report_delay, step_aside_if_parked
from flowactor.machine.execution.steps import release_slots, restart_steps
from flowactor.machine.history import OwnerAssigned, Parked, Resumed
from flowactor.machine.level import level_awaited
from flowactor.machine.live_state import LiveState
from flowactor.machine.notices import (
    NodeAnnounced,
    OwnerBalanced,
    OwnerChanged,
    RunParked,
    RunResumed,
    RunWoke,
)
from flowactor.machine.operations import (
    AnnounceNode,
    DrainNode,
    ParkRun,
    ReassignRuns,
    RecoverRun,
    Suspect,
)
from flowactor.machine.owners.new_fields import NodeFields, settled, with_gained_fields
from flowactor.machine.owners.stopped_bodies import last_stopped_ns
from flowactor.machine.owners.waits import LONG_WAIT_NS
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.run_records import StoredTable
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.rows.tables import META
from flowactor.machine.state import Parking, RegisteredNode, RunState, StepState
from flowactor.ports import RowReader, RowWrite

VOTERS: Final = declare_table("voters", (("node", "INTEGER"),), order=4)


@record(1100)
@frozen
class Recovered:
    """The run has recovered by itself, and nobody has asked to resume it since. Since level 6."""


RECOVERIES: Final = StoredTable[Recovered]("recoveries")
_RESTORE_KEY: Final = ("restore",)


class Ownership:
    """Assigns owners. ``voters`` are the voters of a new group; ignored if the rows contain
    them.
    """

    def __init__(self, live: LiveState, rows: RowReader, voters: tuple[NodeId, ...]) -> None:
        self._live = live
        self._recoveries: Final = live.records.table(RECOVERIES)
        # The voters that the rows contain. ``take_writes`` writes the difference from ``voters``.
        self._stored = tuple(node for (node,) in rows.scan(VOTERS.name))
        self.voters = self._stored or tuple(sorted(voters))
        self.is_restoring = False  # set only in a stopped node, whose log is never applied again
        # When the node of a restore announced itself. Only dormant runs need this, because the
        # deadlines of all other runs are handled before that announcement.
        _, self._restored_ns, _ = rows.get(META.name, _RESTORE_KEY) or (0, 0, b"")
        self._stored_restored_ns = self._restored_ns

    @property
    def awaits_first_voter(self) -> bool:
        """True while no run can execute, because a restore has replaced all voters."""
        has_level = self._live.level >= RESTORED_QUEUES
        return self.is_restoring or (has_level and not self.announced_voters())

    def precedes_restore(self, time_ns: int) -> bool:
        """True if this time, which has passed, came before a restored cluster could run code."""
        return time_ns <= self._restored_ns or self.awaits_first_voter

    def announced_voters(self) -> list[RegisteredNode]:
        """The voters that have announced themselves, by id, whether or not they are alive."""
        nodes = self._live.nodes
        return [nodes[voter] for voter in self.voters if voter in nodes]

    def deciding_nodes(self) -> Iterable[RegisteredNode]:
        """The nodes whose apps count for replicated decisions (rule *only_members_decide*)."""
        if self._live.level < VOTERS_DECIDE:
            return self._live.nodes.values()
        return self.announced_voters()

    def registered(self) -> tuple[tuple[str, int], ...]:
        """All (type, version) pairs that the deciding nodes have announced, sorted."""
        nodes = self.deciding_nodes()
        return tuple(sorted({workflow for node in nodes for workflow in node.workflows}))

    def is_known(self, workflow_type: str, version: int) -> bool:
        """True if a voter has ever announced this version, whether or not it is alive."""
        nodes = self._live.nodes
        return any(nodes[v].has(workflow_type, version) for v in self.voters if v in nodes)

    def nodes_with_code(self, workflow_type: str, version: int) -> list[NodeId]:
        """The live voters that have this version, including those that are draining."""
        known = self.announced_voters()
        return [node.node for node in known if node.alive and node.has(workflow_type, version)]

    def choose(self, workflow_type: str, version: int, first: NodeId = NodeId(0)) -> NodeId:
        """Choose an owner: ``first`` if it is a candidate, and otherwise the candidate with the
        fewest runs. Return 0 if there is none. A node that ``is_finishing`` its steps before it
        shuts down is chosen only as a last resort.
        """
        preferred = self._live.nodes.get(first) if first in self.voters else None
        if preferred and (preferred.draining or preferred.is_finishing):
            preferred = None
        if preferred and preferred.alive and preferred.has(workflow_type, version):
            return first
        able = [node for node in self._candidates() if node.has(workflow_type, version)]
        able = [node for node in able if not node.is_finishing] or able
        _, owner = min(((node.owned, node.node) for node in able), default=(0, NodeId(0)))
        return owner

    def for_start(self, workflow_type: str, version: int, origin: NodeId) -> NodeId:
        """Choose the owner of a run that begins at once. ``origin`` has taken the request."""
        owner = self.choose(workflow_type, version, origin)
        busy = self._busy(owner)
        if owner == origin:
            # The origin also validates the request and answers the client, so its runs weigh more.
            # The result is rounded up.
            busy = (busy * ORIGIN_LOAD_PERCENT + 99) // 100
        return self._less_busy(workflow_type, version, owner, busy) or owner

    def balance(self) -> list[RunState]:
        """End a log entry: count the busy runs, and find capacity for those that have woken up.
        Return the latter.
        """
        load = self._live.load
        woken = load.take_woken()
        for run in woken:
            busy = self._busy(run.owner)
            if run.position:
                # Its code has already run, so a move may cost a replay and must gain more.
                busy -= 1
            owner = self._less_busy(run.workflow_type, run.version, run.owner, busy)
            if owner and self._may_move(run):
                self._assign(run, owner, OwnerBalanced)
            load.add(run)
        # The assignments above have marked their runs as changed again, but they are counted.
        load.changed.clear()
        return woken

    def _busy(self, owner: NodeId) -> int:
        """Return the number of busy runs with which a new run would compete on this node.

        A single run in a long step does not count, because that step is probably just waiting. The
        relay of an outbox, for example, waits all the time.
        """
        busy = self._live.load.busy[owner]
        if len(busy) != 1:
            return len(busy)
        run = self._live.open.get(min(busy))
        is_recently_active = run is not None and self._live.clock_ns - run.now_ns < LONG_STEP_NS
        return 1 if is_recently_active else 0

    def _less_busy(self, workflow_type: str, version: int, owner: NodeId, than: int) -> NodeId:
        """Return the least busy candidate other than ``owner``, provided that its number of busy
        runs is below ``than``. Otherwise return 0.
        """
        if than <= 0 or self._live.level < BALANCED_OWNERS:
            return NodeId(0)
        busy = self._live.load.busy
        able = (
            (len(busy[node.node]), node.owned, node.node)
            for node in self._candidates()
            if node.node != owner and not node.is_finishing and node.has(workflow_type, version)
        )
        least, _, node = min(able, default=(than, 0, owner))
        return node if least < than else NodeId(0)

    def _may_move(self, run: RunState) -> bool:
        """True if a run may move for the sake of balance: no step is in progress, and it has waited
        long enough to justify a replay.

        Keyed actors are left out, because they get a new owner whenever they have been idle. A run
        that has recovered from a mismatch stays with the code that is known to match it.
        """
        # An attempt that became due in this log entry counts as running, but has not begun.
        retried = self._live.steps.became_due.get(run.run_id, ())
        steps = run.steps.items()
        stopped_ns = last_stopped_ns(self._live, run)
        return (
            run.version != ACTOR_VERSION
            and all(step.state is not StepState.RUNNING or key in retried for key, step in steps)
            # ``position`` counts the activations to replay, and ``now_ns`` is the time of the last.
            and run.position * MOVE_IDLE_NS_PER_ACTIVATION <= self._live.clock_ns - run.now_ns
            and (stopped_ns is None or stopped_ns + LONG_WAIT_NS <= self._live.clock_ns)
            and self._recoveries.get(run.run_id) is None
        )

    def _candidates(self) -> list[RegisteredNode]:
        return [node for node in self.announced_voters() if node.alive and not node.draining]

    def announce(self, operation: AnnounceNode) -> None:
        """Register a node and its workflows. After a restart of the node, all of its steps start
        again.
        """
        previous = self._live.nodes.get(operation.node)
        # ``disk`` identifies the node's data directory.
        if previous is not None and previous.disk != operation.disk:
            reason = f"node {operation.node} came with another disk"
            self._live.refuse("", "AnnounceNode", reason, stale=False)
            return
        restarted = previous is not None and previous.incarnation != operation.incarnation
        was_restored = self.awaits_first_voter
        node = RegisteredNode(
            operation.node,
            operation.incarnation,
            operation.workflows,
            operation.disk,
            draining=previous is not None and previous.draining and not restarted,
            owned=0 if previous is None else previous.owned,
            is_finishing=previous is not None and previous.is_finishing and not restarted,
            signals=dict(zip(operation.workflows, operation.signals, strict=False)),
        )
        self._live.nodes.put(node)
        self._note_fields(operation)
        self._live.notices.append(NodeAnnounced(operation.node, operation.incarnation))
        # The suspects are the runs whose code was executing when the last process died.
        if previous is None or restarted:
            self._count_crash(operation.suspects)
        for run in self.owned_by(operation.node):
            if not node.has(run.workflow_type, run.version):
                self._hand_over(run)
            elif restarted:
                self._assign(run, operation.node)
        self._continue_parked()
        if was_restored and not self.awaits_first_voter:
            # This node lacks the code of the runs that are still parked.
            for _, run in sorted(self._live.parked.items()):
                release_slots(self._live, run)
                step_aside_if_parked(self._live, run)
            if self._live.level >= TIMEOUT_CLEANUP and self._live.dormant.totals:
                self._restored_ns = self._live.clock_ns

    def _note_fields(self, operation: AnnounceNode) -> None:
        nodes = self._live.nodes
        before = nodes.fields.get(operation.node)
        if operation.signals or before is not None:  # below level 13, nodes announce neither
            announced = NodeFields(operation.workflows, operation.fields)
            nodes.put_fields(operation.node, with_gained_fields(announced, before))
        self._settle_fields()

    def _settle_fields(self) -> None:
        """Stop treating the fields that all voters have as new (``new_fields``)."""
        nodes = self._live.nodes
        unknown = [voter for voter in self.voters if voter not in nodes.fields]
        # A voter without workflows announces no fields. Any other voter may still lack some.
        if all(voter in nodes and not nodes[voter].workflows for voter in unknown):
            for node, fields in settled(nodes.fields, self.voters).items():
                nodes.put_fields(node, fields)

    def drain(self, operation: DrainNode) -> None:
        """Start or stop draining a node. A run that no other node can take stays with it until its
        lease expires.
        """
        node = self._live.nodes.get(operation.node)
        if node is None or node.incarnation != operation.incarnation:
            self._live.refuse("", "DrainNode", f"node {operation.node} is unknown or has restarted")
            return
        ends_finishing = node.is_finishing and self._live.level >= PATIENT_HANDOVERS
        if node.draining is operation.draining and not ends_finishing:
            return
        node.draining = operation.draining
        node.is_finishing = False
        self._live.nodes.put(node)
        if node.draining:
            for run in self.owned_by(node.node):
                if owner := self.choose(run.workflow_type, run.version):
                    self._assign(run, owner)
            return
        if self._live.level >= PATIENT_HANDOVERS:
            for run in self.owned_by(node.node):
                if run.steps:  # it may have held back an attempt for its next owner
                    self._live.steps.notify_owner(run)
        self._continue_parked()

    def configure(self, voters: tuple[NodeId, ...]) -> None:
        """Change the nodes that may own runs."""
        self.voters = tuple(sorted(voters))
        self._settle_fields()
        for run in self._in_order():
            if run.owner and run.owner not in self.voters:
                self._hand_over(run)
        self._continue_parked()

    def assign_owner(self, run: RunState) -> None:
        """Assign an owner to a run that was released or unfrozen, or came from another group."""
        if run.status is RunStatus.RUNNING:
            self._hand_over(run)
        elif run.parking is Parking.NO_NODE:
            self._try_to_continue(run)
        else:
            self._resume_at_its_level(run)

    def assign_woken(self, run: RunState, last_owner: NodeId) -> None:
        """Assign an owner to a run that was dormant. If the owner is the same as before, the run's
        history shows nothing. The run already got a new epoch when it was unloaded.
        """
        code = (run.workflow_type, run.version)
        owner = self.choose(*code, last_owner)
        if not owner:  # a loaded run would also have stayed with a draining node
            owner = min(self.nodes_with_code(*code), default=NodeId(0))
        if owner == last_owner:
            self._live.nodes.set_owner(run, owner)
        self._live.notices.append(RunWoke(run.run_id, run.owner))
        if not owner:
            self._park(run, Parking.NO_NODE, self.no_node_reason(*code))
        elif owner != last_owner:
            self._assign(run, owner, OwnerBalanced)

    def reassign(self, operation: ReassignRuns, term: int) -> None:
        """Reassign the runs of a lost node. Valid only in the term of the leader that proposed it
        (*stale_epoch_refused*).
        """
        if operation.term != term:
            reason = f"of term {operation.term}, the entry's is {term}"
            self._live.refuse("", "ReassignRuns", reason)
            return
        node = self._live.nodes.get(operation.node)
        if node is None or not node.alive:
            return
        node.alive = False
        self._live.nodes.put(node)
        for run in self.owned_by(operation.node):
            self._hand_over(run)

    def park(self, operation: ParkRun) -> None:
        """Park a run on behalf of its owner."""
        run = self._live.open.get(operation.run_id)
        if run is None or run.status is not RunStatus.RUNNING or run.epoch != operation.epoch:
            reason = f"not running at epoch {operation.epoch}"
            self._live.refuse(operation.run_id, "ParkRun", reason)
            return
        if operation.has_not_begun:
            self._live.steps.release(run)
        parking = Parking.MISMATCH if operation.is_mismatch else Parking.BY_OWNER
        self._park(run, parking, operation.reason, keeps_slot=operation.keeps_slot)
        self._resume_at_its_level(run)

    def candidate_process(self, node: NodeId) -> str:
        """Return the incarnation of the node if it may recover runs, and otherwise ""."""
        if self._live.level < PARKED_RUNS_RECOVER:
            return ""
        known = self._live.nodes.get(node)
        if known is None or not known.alive or known.draining or node not in self.voters:
            return ""
        return "" if known.is_finishing else known.incarnation

    def may_recover(self, run: RunState, node: NodeId, incarnation: str) -> bool:
        """True if this process may take over the parked run, provided that its code matches.

        A run that an operator has paused, or that keeps killing processes, waits for an operator.
        """
        hold = self._live.hold_of(run.run_id)
        # A parked run may be held merely because it has given back its queue slot, or because it
        # was parked for its input before its delay was over or its queue had admitted it.
        may_wait = self._live.level >= CHECKED_INPUTS
        return (
            run.has_mismatch
            and (hold is None or ((hold.is_aside or may_wait) and not hold.paused))
            and run.suspicion < SUSPICION_MAX
            and self.candidate_process(node) == incarnation
            and self._live.nodes[node].has(run.workflow_type, run.version)
        )

    def recover(self, operation: RecoverRun) -> None:
        """Give a run that a mismatch has parked to a process that has replayed it successfully."""
        run = self._live.open.get(operation.run_id)
        if (
            run is None
            or run.epoch != operation.epoch
            or not self.may_recover(run, operation.node, operation.incarnation)
        ):
            reason = f"node {operation.node} may not recover it at epoch {operation.epoch}"
            self._live.refuse(operation.run_id, "RecoverRun", reason)
            return
        self._try_to_continue(run, operation.node)
        self._recoveries.put(run.run_id, "", Recovered())

    def take_recovery(self, run_id: RunId) -> bool:
        """Return True if the run has recovered by itself since the previous call."""
        has_recovered = self._recoveries.get(run_id) is not None
        if has_recovered:
            self._recoveries.delete(run_id)
        return has_recovered

    def level_raised(self) -> None:
        """Apply the rules of a new level to existing runs: resume the runs that were parked until
        this level, free the queue slots of runs that cannot execute, and report delays to queues.
        """
        for run in self._in_order():
            hold = self._live.hold_of(run.run_id)
            keeps_slots = self.awaits_first_voter
            if not keeps_slots and (
                run.status is RunStatus.PARKED or (hold and hold.has_new_owner)
            ):
                release_slots(self._live, run)
            self._resume_at_its_level(run)
            if not keeps_slots:
                step_aside_if_parked(self._live, run)
            report_delay(self._live, run)

    def _resume_at_its_level(self, run: RunState) -> None:
        """Resume a run that was parked because it needs a higher level, if the group now has it."""
        needed_level = level_awaited(run.reason)  # 0 if the run does not wait for a level
        if 0 < needed_level <= self._live.level:
            self.resume(run)

    def _count_crash(self, suspects: tuple[Suspect, ...]) -> None:
        """Raise the suspicion of the runs that were executing when a node's process died.

        If that parks a run, it explains the earlier crashes. The other suspects then get a lower
        suspicion, so that their steps no longer run one at a time. If there is a second culprit
        among them, its next crash raises it again.
        """
        live = self._live
        parked_before = len(self._live.parked)
        for suspect in suspects:
            self._suspect(suspect)
        if len(live.parked) > parked_before and live.level >= SOLE_SUSPECTS:
            for run in self._in_order():
                if run.steps and SUSPICION_LEFT < run.suspicion < SUSPICION_MAX:
                    live.suspicion.set(run, SUSPICION_LEFT)

    def _suspect(self, suspect: Suspect) -> None:
        """Count a dead process that the run may have killed, and park the run if it keeps doing
        so.

        Each crash adds to the run's *suspicion*. From ``SUSPICION_TRIED`` on, suspected runs
        execute their steps one run at a time, so that the next crash identifies the culprit. At
        ``SUSPICION_MAX``, the run is parked.
        """
        run = self._live.open.get(suspect.run_id)
        if run is None:
            return
        # A crash with several suspects must not park a run, which may be innocent.
        if suspect.is_shared:
            raised = min(run.suspicion + suspect.weight, SUSPICION_TRIED)
            self._live.suspicion.set(run, max(run.suspicion, raised))
            self._live.suspicion.order_retrial(run, suspect.retrial)
            return
        self._live.suspicion.set(run, run.suspicion + suspect.weight)
        if run.suspicion >= SUSPICION_MAX and run.status is RunStatus.RUNNING:
            # If a step is to blame, the workflow code is still safe to run for queries.
            parking = Parking.BY_OWNER if suspect.step else Parking.KILLS
            code = f"step {suspect.step}" if suspect.step else "its workflow code"
            reason = f"node processes died one after another while they ran {code}"
            task = self._live.retention.task_of(run)
            if task and self._live.level >= CRASHING_TASKS:
                reason = _crashing_task_reason(run, task)
            elif self._live.level >= PARKING_ADVICE:
                reason += _crash_advice(run, suspect.step, self._live.level)
            self._park(run, parking, reason)

    def resume(self, run: RunState) -> bool:
        """Resume a parked run on behalf of an operator. Returns whether anything changed."""
        if run.parking is Parking.NOT:
            return False
        self._live.suspicion.set(run, 0)
        needed_operator = run.parking is not Parking.NO_NODE
        continues = self._try_to_continue(run)
        if needed_operator and not continues:
            # No node can take it now, but from here on it continues as soon as one can.
            self._park(run, Parking.NO_NODE, self.no_node_reason(run.workflow_type, run.version))
        return needed_operator or continues

    def no_node_reason(self, workflow_type: str, version: int) -> str:
        """The reason shown for a run that waits for a node with its code."""
        code = f"{workflow_type!r} version {version}"
        if version == ACTOR_VERSION and self._live.level >= LONG_LIVES:
            code = f"the actor type {workflow_type!r}"
        reason = f"no live voter has registered {code}"
        if self._live.level >= PARKING_ADVICE:
            reason += ". Start a node that has it in its App, and the run continues by itself"
        return reason

    def _in_order(self) -> list[RunState]:
        """The loaded runs sorted by id, so that all replicas process them in the same order."""
        open_runs: dict[RunId, RunState] = self._live.open
        return [open_runs[run_id] for run_id in sorted(open_runs)]

    def _continue_parked(self) -> None:
        """Resume the runs that were waiting for a node with their code. They return to their queues
        in the order in which they gave up their slots.
        """

        def order(run: RunState) -> tuple[int, RunId]:
            queued = self._live.queued.of(run)
            return (queued.aside_ns if queued else 0), run.run_id

        for run in sorted(self._live.parked.values(), key=order):
            if run.parking is Parking.NO_NODE:
                self._try_to_continue(run)

    def owned_by(self, node: NodeId) -> list[RunState]:
        """The runs of a node, sorted by id. The scan is skipped if it owns none, because a new node
        announces itself every second until it has received the state.
        """
        runs = self._in_order() if self._live.nodes[node].owned else []
        return [run for run in runs if run.owner == node]

    def _hand_over(self, run: RunState) -> None:
        """Replace an owner that can no longer run it: assign another, or park the run."""
        owner = self.choose(run.workflow_type, run.version)
        if owner:
            self._assign(run, owner)
        else:
            self._park(run, Parking.NO_NODE, self.no_node_reason(run.workflow_type, run.version))

    def _assign(
        self, run: RunState, owner: NodeId, notice: type[OwnerChanged] = OwnerChanged
    ) -> None:
        """Assign an owner under a new epoch, even if the owner stays the same. Attempts that the
        previous owner may have begun count as interrupted.
        """
        self._live.nodes.set_owner(run, owner)
        run.epoch += 1
        self._live.record(run, OwnerAssigned(owner, run.epoch))
        self._live.notices.append(notice(run.run_id, run.workflow_id, owner, run.epoch))
        restart_steps(self._live, run)

    def _park(
        self, run: RunState, parking: Parking, reason: str, *, keeps_slot: bool = False
    ) -> None:
        """Take a run from its owner, suspend its retries, and free the queue slots of its steps."""
        self._live.nodes.set_owner(run, NodeId(0))
        self._live.steps.unschedule_retries(run)
        if not self.awaits_first_voter:
            release_slots(self._live, run)
        run.status = RunStatus.PARKED
        self._live.parked[run.run_id] = run
        run.parking = parking
        run.reason = reason
        self._live.record(run, Parked(reason))
        task = self._live.retention.task_of(run)
        self._live.notices.append(RunParked(run.run_id, run.workflow_id, reason, task))
        if not (self.awaits_first_voter or keeps_slot):
            step_aside_if_parked(self._live, run)

    def _try_to_continue(self, run: RunState, first: NodeId = NodeId(0)) -> bool:
        """Resume a parked run, preferably on the node ``first``. Return False, and change nothing,
        if no node can take it.
        """
        owner = self.choose(run.workflow_type, run.version, first)
        if not owner:
            return False
        run.status = RunStatus.RUNNING
        self._live.parked.pop(run.run_id, None)
        run.parking = Parking.NOT
        run.reason = ""
        self._live.record(run, Resumed())
        self._live.notices.append(RunResumed(run.run_id))
        self._assign(run, owner)
        self._live.steps.schedule_retries(run)
        # A run that has given back its queue slot asks for a new one, unless it is a background
        # task that is still waiting for its retry.
        if not run.is_task_in_backoff:
            rejoin(self._live, run)
        return True

    # -- rows and digest --------------------------------------------------------------------------

    def take_writes(self) -> Iterator[RowWrite]:
        if self._stored != self.voters:
            for node in sorted({*self._stored} ^ {*self.voters}):
                yield RowWrite(VOTERS.name, (node,), () if node in self.voters else None)
            self._stored = self.voters
        if self._stored_restored_ns != self._restored_ns:
            yield RowWrite(META.name, _RESTORE_KEY, (self._live.level, self._restored_ns, b""))
            self._stored_restored_ns = self._restored_ns

    def digestible(self) -> list[Any]:
        """Plain values that are equal exactly if the voters, their loads and the restore are."""
        busy = self._live.load.busy if self._live.level >= BALANCED_OWNERS else {}
        loads = sorted((node, len(runs)) for node, runs in busy.items() if runs)
        restore = [(*_RESTORE_KEY, self._restored_ns)] if self._restored_ns else []
        return [*self.voters, *loads, *restore]


def _crashing_task_reason(run: RunState, task: str) -> str:
    return (
        f"node processes died one after another while they ran the task {task}. Fix the code that"
        f" crashes, deploy it, and run `flowactor resume {last_argument(run.workflow_id)}`. With"
        ' the option "process", a crash kills only the task\'s own process'
    )


def _crash_advice(run: RunState, step_name: str, level: int) -> str:
    word = last_argument(run.workflow_id) if level >= QUOTED_IDS else run.workflow_id
    fix = f"Fix the code that crashes, deploy it, and run `flowactor resume {word}`"
    if not step_name:
        return f" in {run.workflow_type}. {fix}"
    # A site has the form "module:function:line".
    module, _, rest = run.site_of(step_name).partition(":")
    location = (
        f", called at line {rest.rpartition(':')[2]} of the module {module}" if module else ""
    )
    return f"{location}. {fix}. With process=True, a crash kills only the step's own process"
