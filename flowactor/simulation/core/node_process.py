"""Simulates one node process at core depth, by giving its actors their turns.

There is one actor for the Raft group, and one for each run in memory. Actors have no tasks at this
depth. Instead, whoever gives them work must set ``touched``, so that the cluster calls ``settle``.
Work for a run's actor must also set ``look_at_runs``. Only step bodies run as Trio tasks.

For example, when the disk finishes a write, ``_brought`` tells the group and sets ``touched``. In
``settle``, the group applies the committed entries, ``_notified`` passes their results to the runs'
actors, and these take their turns.

A strike can kill the process in the middle of a turn, so every write or send must check ``alive``.

The order in ``NodeProcess.__init__`` matters. The group calls back into the leases, the run actors
and the courier, so it begins only after they exist. Reordering the draws from ``rng`` changes the
runs of existing seeds.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from random import Random
from typing import Any, Final

import trio

from flowactor.cluster.attempts.crash_tracking import TrackedCalls
from flowactor.cluster.attempts.flight_recorder import FlightRecorder
from flowactor.cluster.attempts.overstays import Overstays
from flowactor.cluster.attempts.steps import StepRunner
from flowactor.cluster.group.actor import ExecutionGroup, GroupActor
from flowactor.cluster.group.callbacks import GroupCallbacks
from flowactor.cluster.peers.failure_detector import FailureDetector, monitored_nodes, quiet_ticks
from flowactor.cluster.peers.wall_clocks import WallClocks
from flowactor.cluster.runs.background_check import BackgroundCheck
from flowactor.cluster.runs.fields_elsewhere import FieldsElsewhere
from flowactor.cluster.runs.message_delivery import Courier
from flowactor.cluster.runs.owner_leases import CommonLevel, OwnerLeases
from flowactor.cluster.runs.residency import IdleRuns, YoungRuns
from flowactor.cluster.runs.run_actor import Recheck, RunActor
from flowactor.cluster.runs.run_actors import RunActors
from flowactor.cluster.runs.run_scheduler import OnEnd
from flowactor.cluster.runs.task_shortcuts import TaskShortcuts
from flowactor.cluster.runs.unloading import Unloader
from flowactor.cluster.runs.variable_actors import VariableActors
from flowactor.cluster.user_code import InlineCode, UserCode
from flowactor.cluster.user_code.untyped_calls import Receivers
from flowactor.codec.sealing import Sealer
from flowactor.concurrency import Promise
from flowactor.errors import StorageError, WorldError
from flowactor.identity import GroupId, NodeId, RunId
from flowactor.limits import BEAT_SECONDS, NANOSECONDS, OWNER_LEASE_SECONDS
from flowactor.machine import Machine as StateMachine
from flowactor.machine import Notice
from flowactor.observability.events import ObservedEvent
from flowactor.ports import RowWrite
from flowactor.protocol.peer_messages import GroupMessage, Heartbeat
from flowactor.protocol.requests import Answer, Request
from flowactor.raft import (
    Configuration,
    Entry,
    LoadEntries,
    LogWrite,
    Raft,
    RaftConfig,
    Snapshot,
)
from flowactor.simulation.core.cluster_context import ClusterContext
from flowactor.simulation.core.snapshots import CoreCopy, CoreIncoming, CoreStates
from flowactor.simulation.core.step_client import StepRequests
from flowactor.simulation.core.step_tasks import (
    CoreStepHost,
    ProcessDied,
    ProcessStepTasks,
    SlowPathRunner,
)
from flowactor.simulation.core.storage import CoreLog
from flowactor.simulation.late_code import LateCode
from flowactor.simulation.runtime.clock import NodeClock
from flowactor.simulation.runtime.random_streams import SeededEntropy
from flowactor.simulation.runtime.scheduling import unshield
from flowactor.steps import InlineSteps
from flowactor.storage import LogSize
from flowactor.workflow.steps.calls import current_step

GROUP: Final = GroupId(1)
_BEAT_NS: Final = round(BEAT_SECONDS * NANOSECONDS)


class NodeProcess:
    """One process of a node, from start to end.

    It also implements the log, the state store and the nursery that its actors use. After the
    process has died, calls to these have no effect.

    Args:
        node: number of the node.
        life: number of this process on its machine, from 1.
        context: what all nodes share.
        rng: source of randomness.
        known: the highest level that its flowactor supports.
        clock, disk, states, memory: these belong to its machine (``CoreHost``), and outlive it.

    Attributes:
        alive: False once the process has died. A restart creates a new ``NodeProcess``.
        paused: True while the process is frozen. Messages still collect in its mailboxes.
        woken: set when the current pause ends, or the process dies.
        handled: the number of messages that its actors have handled.
        step_host: the process as step bodies see it.
        vigil: the failure detector, which notices silent peers.
        liveness: announces this process to the group, and manages the leases of run owners.
        instances: creates and finds the actors of runs.
        _machine_of: builds a state machine from stored rows.
        _founding: the group's first Raft configuration.
        _watched: the promises passed to ``watch``, each with its callback.
        _alarm_ns: the virtual time of the group's next wake-up, or -1 if none is scheduled.
        _answers: delayed answers of workflow code, which the next ``settle`` delivers.
        _ring: the encryption keys as ``_beat`` last saw them, to detect a change.
    """

    def __init__(
        self,
        node: int,
        life: int,
        context: ClusterContext,
        rng: Random,
        known: int,
        *,
        clock: NodeClock,
        disk: CoreLog,
        states: CoreStates,
        memory: bytearray,
    ) -> None:
        self.node: Final = NodeId(node)
        self.alive = True
        self.paused = False
        self.woken = trio.Event()
        self.touched = True
        self.look_at_runs = True
        self.handled = 0
        self.step_host: Final = CoreStepHost(self, context.world, context.heap, rng)
        self.incarnation: Final = f"{node}.{life}"
        self._machine_of: Final = partial(
            StateMachine, context.voters, known=known, at_once=context.direct_messages
        )
        self._log: Final = disk
        self._states: Final = states
        self._states.brought = self._touch
        self._state = self._states.current
        self._founding: Final = Configuration(context.voters)
        self._clock: Final = clock
        self._context: Final = context
        self._heap: Final = context.heap
        self._checkers: Final = context.checkers
        self.keys: Final = context.checkers.keys
        """The keys of all machines, with which simulated clients read their answers."""
        self.scopes: Final[dict[trio.CancelScope, None]] = {}
        """Cancel scopes of the running step bodies."""
        self._actors: Final[list[RunActor]] = []
        self._watched: Final[list[tuple[Promise[Any], Callable[[Promise[Any]], None]]]] = []
        self._alarm_ns = -1
        # Peer -> the number of its process that was last heard.
        self._met: Final[dict[int, int]] = {}
        # Peer -> (process number, wall clock), for calls of ``meet`` during a pause.
        self._unread: Final[dict[int, tuple[int, int]]] = {}
        self.vigil: Final = FailureDetector(
            clock, lambda: monitored_nodes(self.group.status), self._stir
        )
        self.clocks: Final = WallClocks(self.node, clock, self._observe)
        self._answers: Final[deque[Callable[[], None]]] = deque()
        self.code: Final = self._open_code(rng)
        self.group: Final[ExecutionGroup] = self._recover(rng.getrandbits(64))
        keys = self.keys
        salts = SeededEntropy(Random(f"salts {node}.{life}"))
        self.group.sealer = Sealer(keys.of(node), compress=keys.compress, token_hex=salts.token_hex)
        self._ring = self.group.sealer.ring
        self.group.promise_secret = "simulated"  # noqa: S105  # this depth has no management group
        self._calls: Final = TrackedCalls(GROUP, FlightRecorder(memoryview(memory)))
        self.liveness: Final = self._owner_leases()
        self.step_tasks: Final = ProcessStepTasks(self, context.bodies)
        self.steps: Final = self._step_runner()
        self._shortcuts: Final = TaskShortcuts(self.group, self.node, self.incarnation)
        self.variables: Final = VariableActors(self.step_tasks, self.group)
        self.instances: Final = self._run_actors()
        # Delivers the messages that runs send to each other.
        self._courier: Final = Courier(self.group, self.incarnation, self.watch)
        self.instances.open_all()
        self.group.begin()
        self.group.wake()
        self._beat()

    def _owner_leases(self) -> OwnerLeases:
        context = self._context
        return OwnerLeases(
            self.group,
            node=self.node,
            disk=f"disk {self.node}",
            incarnation=self.incarnation,
            app=context.app,
            lease_seconds=OWNER_LEASE_SECONDS,
            level=lambda: CommonLevel(context.level()),
            version="",
            clock=self._clock,
            calls=self._calls,
        )

    def _step_runner(self) -> StepRunner:
        context = self._context
        steps = InlineSteps(self.step_tasks.start_soon, default_loop=context.app.loop)
        cls = StepRunner if context.bodies.has_fast_path else SlowPathRunner
        pool = None if context.pools is None else context.pools.start(self.node, self.code)
        runner = cls(
            self.group, self._observe, steps, self._calls, client=self._client, workers=pool
        )
        runner.overstays = Overstays(self.step_tasks, self.serve, self.group.clock.now_ns)
        return runner

    def _client(self) -> object:
        return self._step_requests.client

    async def serve(self, request: Request) -> Answer:
        """Answer a request that another node has relayed."""
        return await self._step_requests.serve(request)

    @cached_property
    def _step_requests(self) -> StepRequests:
        return StepRequests(
            self,
            self._context,
            self.incarnation,
            group=self.group,
            run_actors=self.instances,
            variables=self.variables,
            leases=self.liveness,
            code=self.code,
        )

    def _run_actors(self) -> RunActors:
        idle = self._idle_runs()
        return RunActors(
            tasks=self,
            turns=self,
            node=self.node,
            group=self.group,
            make=self._make_instance,
            variables=self.variables,
            observer=self._observe,
            calls=self._calls,
            free_slot=self.steps.free_slot,
            idle=idle,
            unloader=Unloader(self.node, self.group, self._context.app, idle.unloading),
            check=BackgroundCheck(
                self.node,
                self.incarnation,
                self.group,
                self._context.app,
                self.code,
                self._calls,
                idle.check_budget,
            ),
            young=YoungRuns(self.node, self._context.app, self._clock, self._context.warm_seconds),
        )

    def _recover(self, seed: int) -> ExecutionGroup:
        """Restore the group from what earlier processes left on the machine."""
        context = self._context
        # The witness reports what Raft does to the checkers. Here a node's id is its machine's
        # number.
        witness = self._checkers.witness(self.node, self._clock, self.node)
        restored = self._log.restored(self._state.applied_index, self._founding)
        machine = self._machine_of(self)
        config = RaftConfig(
            self.node, quiet_ticks=quiet_ticks(OWNER_LEASE_SECONDS), **context.limits
        )
        core = Raft(config, restored, seed)
        witness.recovered(core, restored, machine)
        return GroupActor(
            GROUP,
            core=core,
            machine=machine,
            states=self,
            restore=self._machine_of,
            log=self,
            send=self._carry,
            clock=self._clock,
            confirmed_ns=lambda: self.clocks.confirmed_ns(self.group.status.configuration),
            callbacks=GroupCallbacks(
                notices=self._notified,
                progressed=self._progressed,
                tick=self._ticked,
                leader=self._leader_changed,
                restored=self._restored,
                rest_ns=lambda: self.instances.rest_ns(),  # noqa: PLW0108  # created later
                is_busy=lambda: (
                    self.liveness.is_busy or self.instances.is_busy or self._courier.is_busy
                ),
            ),
            on_failure=self._storage_failed,
            observer=self._observe,
            is_alive=self.vigil.is_alive,
            compaction=context.compaction,
            transfer_rate=context.pace,
            probe=witness,
        )

    # -- turns ------------------------------------------------------------------------------------

    def settle(self) -> None:
        """Run turns of all actors until no messages are left."""
        self.touched = False
        if not self.alive or self.paused:
            return
        mailbox = self.group.mailbox
        try:
            while self._answers:
                self._answers.popleft()()
            # The group and the runs give each other work, so alternate until both are idle.
            while (messages := mailbox.take()) or self.look_at_runs:
                if messages:
                    self.handled += len(messages)
                    self.group.process(messages)
                if self.look_at_runs:
                    self.look_at_runs = False
                    if self._actors:
                        self._take_turns()
        except ProcessDied:
            return
        if self._watched:
            self._answer()
        self._set_alarm()

    def _take_turns(self) -> None:
        """Give a turn to each run actor that has messages, and close the actors that end."""
        for actor in list(self._actors):
            if messages := actor.mailbox.take():
                self.handled += len(messages)
                if not actor.turn(messages, self.step_tasks):  # False means that it has ended
                    self._actors.remove(actor)
                    actor.mailbox.close()
                    actor.cancel_steps()
                    actor.close()
        # An idle actor that is dropped in a turn ends in the next one.
        self.look_at_runs |= any(actor.mailbox.waiting for actor in self._actors)

    def _set_alarm(self) -> None:
        """Schedule the group's next wake-up, unless an earlier one is already scheduled."""
        wake_ns = self.group.ticking.wake_ns
        if wake_ns is None:
            return
        now_ns = self._heap.time.now_ns
        # ``wake_ns`` is on the node's own clock, but the heap uses the simulation's time.
        left_ns = wake_ns - self._clock.monotonic_ns()
        wanted_ns = now_ns + left_ns if left_ns > 0 else now_ns
        wakes_in_time = now_ns < self._alarm_ns <= wanted_ns
        if not wakes_in_time:
            self._alarm_ns = wanted_ns
            self._heap.post(wanted_ns, self._wake, wanted_ns)

    def _wake(self, alarm_ns: int) -> None:
        """Wake the group, unless another alarm has replaced this one."""
        if self.alive and alarm_ns == self._alarm_ns:
            self._alarm_ns = -1
            self.group.wake()
            self.touched = True

    # -- other nodes ------------------------------------------------------------------------------

    def meet(self, sender: int, life: int, wall_ns: int) -> None:
        """Note a message from another node's process.

        The first message of each process stands for a new connection, whose handshake carries the
        sender's wall clock. A paused process notes it when it resumes.
        """
        if self.paused:
            self._unread[sender] = life, wall_ns
        elif self._met.get(sender) != life:
            self._met[sender] = life
            self.clocks.on_hello(NodeId(sender), str(wall_ns))
            self.vigil.on_connected(NodeId(sender))
        else:
            self.vigil.on_message(NodeId(sender))

    def hear(self, sender: NodeId, sign: Heartbeat) -> None:
        """Handle a heartbeat."""
        # A heartbeat may ask for heartbeats in return, and may carry the sender's wall clock.
        if sign.asks:
            self.vigil.on_heartbeat_request(sender)
        if sign.wall_ns:
            self.clocks.on_reading(sender, sign.wall_ns)

    def _stir(self, node: NodeId, silent_ticks: int) -> None:
        """Pass news from the failure detector (``vigil``) to the group."""
        self.group.on_node_change(node, silent_ticks)
        self.touched = True

    def _beat(self) -> None:
        """Check for silent nodes and new keys, and send heartbeats, at a fixed interval."""
        if not self.alive:
            return
        if not self.paused:
            self.vigil.check()
            if self._ring is not self.group.sealer.ring:
                self._ring = self.group.sealer.ring
                self.instances.keys_changed()
                self.poke()
            for voter in self._context.voters:
                heartbeat = None if voter == self.node else self.vigil.heartbeat_for(voter)
                if heartbeat is not None:
                    self._context.send(self.node, voter, self.clocks.with_reading(heartbeat, voter))
        self._heap.post(self._heap.now_ns + _BEAT_NS, self._beat)

    # -- queries and promises ---------------------------------------------------------------------

    def _on_mail(self) -> None:
        """Schedule a turn if a run's actor may have received a message outside ``settle``.

        That happens when a running step reports something, either from its own task or, on a
        worker, through the task of the worker pool.
        """
        if current_step() is not None or (self._context.pools and not self.look_at_runs):
            self.poke()

    def poke(self) -> None:
        """Schedule a turn for the run actors."""
        self.look_at_runs = self.touched = True
        # An empty event makes the simulator call ``settle``.
        self._heap.post(self._heap.now_ns, _nothing)

    def query(self, run_id: RunId, name: str, arguments: bytes) -> Promise[bytes]:
        """Query the interpreter of an open run; see ``RunActors.ask``."""
        self.look_at_runs = self.touched = True
        return self.instances.ask(run_id, name, arguments)

    def watch(self, promise: Promise[Any], done: Callable[[Promise[Any]], None]) -> None:
        """Call ``done`` when the promise is settled. Never called if the process dies first."""
        self._watched.append((promise, done))

    def _answer(self) -> None:
        """Call the callbacks of the watched promises that have settled."""
        settled = [(promise, done) for promise, done in self._watched if promise.done]
        for promise, done in settled:
            self._watched.remove((promise, done))
            done(promise)
        # A callback, such as the courier's, may have given the group more work.
        if self.group.mailbox.waiting and not self.touched:
            self.poke()

    def _open_code(self, rng: Random) -> UserCode:
        if not self._context.late_code:
            return InlineCode()
        return LateCode(Random(rng.getrandbits(64)), self._heap, self._answered)

    def _answered(self, action: Callable[[], None]) -> None:
        """The code of a workflow has answered. A paused process handles that when it resumes."""
        self._answers.append(action)
        self.look_at_runs = self.touched = True

    # -- callbacks of the actors ------------------------------------------------------------------

    def _notified(self, notices: Sequence[Notice]) -> None:
        self._go_on()
        self.look_at_runs = True
        self.liveness.applied()
        self.instances.notify(notices)
        self._courier.notify(notices)

    def _go_on(self) -> None:
        """Stop executing if the process was killed. Called after each report to the checkers,
        because a strike may kill the process at that point.

        Raises:
            ProcessDied: the process was killed.
        """
        if not self.alive:
            raise ProcessDied

    def _progressed(self) -> None:
        self.liveness.progressed()

    def _ticked(self) -> None:
        self.look_at_runs = True
        self.liveness.tick()
        self.instances.tick()
        self._courier.tick()

    def _leader_changed(self) -> None:
        self.look_at_runs = True
        self.liveness.leader_changed()
        self.instances.leader_changed()

    def _restored(self, before: StateMachine) -> None:
        """Bring the run actors up to date after a snapshot has replaced the state ``before``."""
        self._go_on()
        self.look_at_runs = True
        self.instances.resync(before)

    def _observe(self, event: ObservedEvent) -> None:
        if self.alive:
            self._checkers.observed(self.node, event)
            self._go_on()

    def _storage_failed(self, error: StorageError) -> None:
        raise AssertionError(f"storage in memory cannot fail like this: {error}")

    def _make_instance(self, run_id: RunId, fields: FieldsElsewhere) -> RunActor:
        run = self.group.machine.runs[run_id]
        return RunActor(
            run_id,
            node=self.node,
            incarnation=self.incarnation,
            group=self.group,
            definition=self._context.app.find(run.workflow_type, run.version),
            steps=self.steps,
            shortcuts=self._shortcuts,
            fields=fields,
            clock=self._clock,
            observer=self._observe,
            side=self.code,
            call=self._calls.caller(run_id),
            receivers=Receivers(
                self._context.app, lambda: [self.group.machine], self.code.in_engine
            ),
        )

    def _idle_runs(self) -> IdleRuns:
        kept_max = self._context.idle_runs
        waiting_runs = self._context.waiting_runs
        if kept_max is None:
            return IdleRuns(self._clock, waiting_runs=waiting_runs)
        # The 0 removes the minimum idle time, so that even a short simulation drops runs.
        return IdleRuns(self._clock, kept_max, seconds_per_activation=0, waiting_runs=waiting_runs)

    # -- nursery of the actors --------------------------------------------------------------------

    def start_soon(self, async_fn: object, /, *_args: Any, name: object = None) -> None:
        """See ``Tasks``."""
        raise AssertionError(f"only step bodies are tasks at core depth: {name or async_fn}")

    def add(self, actor: RunActor, on_end: OnEnd) -> None:  # noqa: ARG002
        """See ``Scheduler``. A crash of the actor fails the simulation."""
        actor.tell(Recheck())
        self._actors.append(actor)
        actor.on_mail = self._on_mail
        self.look_at_runs = True

    # -- log and state of the group ---------------------------------------------------------------

    def submit(self, group: GroupId, write: LogWrite, done: Callable[[], None]) -> None:
        """See ``Log``."""
        assert group == GROUP
        if self.alive:
            self._log.submit(write, lambda: self._brought(done))

    def load(
        self,
        group: GroupId,
        request: LoadEntries,
        done: Callable[[tuple[int, tuple[Entry, ...]] | StorageError], None],
    ) -> None:
        """See ``Log``."""
        assert group == GROUP
        if self.alive:
            self._log.load(request, lambda loaded: self._brought(lambda: done(loaded)))

    def snapshot_at(
        self, group: GroupId, index: int, done: Callable[[Snapshot | StorageError | None], None]
    ) -> None:
        """See ``Log``."""
        assert group == GROUP
        if self.alive:
            self._log.snapshot_at(
                index, self._founding, lambda found: self._brought(lambda: done(found))
            )

    def compact(self, group: GroupId, index: int) -> None:
        """See ``Log``."""
        assert group == GROUP
        if self.alive:
            self._log.compact(index)

    def size(self, group: GroupId) -> LogSize:
        """See ``Log``."""
        assert group == GROUP
        return self._log.size()

    def _brought(self, done: Callable[[], None]) -> None:
        """Report a finished disk operation, and ask for a turn."""
        done()
        self._touch()

    def _touch(self) -> None:
        self.touched = True

    @property
    def applied_index(self) -> int:
        """See ``State``."""
        return self._state.applied_index

    @property
    def durable_index(self) -> int:
        """See ``State``. Stored rows survive every simulated crash."""
        return self._state.applied_index

    def checkpoint(self) -> None:
        """See ``State``."""

    def get(self, table: str, key: Sequence[Any]) -> tuple[Any, ...] | None:
        """See ``RowReader``."""
        return self._state.get(table, key)

    def candidates(self, prefixes: Mapping[str, tuple[Any, ...]]) -> set[str]:
        """See ``RowReader``."""
        return self._state.candidates(prefixes)

    def page(
        self, table: str, prefix: Sequence[Any], start: Any, limit: int
    ) -> list[tuple[Any, ...]]:
        """See ``RowReader``."""
        return self._state.page(table, prefix, start, limit)

    def scan(self, table: str, prefix: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """See ``RowReader``."""
        return self._state.scan(table, prefix)

    def write(self, rows: Sequence[RowWrite], applied_index: int) -> None:
        """See ``State``."""
        if self.alive:
            if self._checkers.secrecy is not None:
                self._checkers.secrecy.search_rows(rows, self.node)
            self._state.write(rows, applied_index)

    def flush(self, done: Callable[[], None]) -> None:
        """See ``State``."""
        if self.alive:
            self._state.flush(lambda: self._brought(done))

    @property
    def current(self) -> "NodeProcess":
        """See ``AppliedStates``. The process wraps the state, to drop writes after its death."""
        return self

    def copy(self, done: Callable[[CoreCopy | WorldError], None]) -> None:
        """See ``AppliedStates``."""
        if self.alive:
            self._states.copy(done)

    def drop_copy(self) -> None:
        """See ``AppliedStates``."""
        if self.alive:
            self._states.drop_copy()

    def incoming(self) -> CoreIncoming:
        """See ``AppliedStates``."""
        return self._states.incoming

    def replace(self) -> "NodeProcess":
        """See ``AppliedStates``."""
        self._states.replace()
        self._state = self._states.current
        return self

    def _carry(self, receiver: NodeId, envelope: GroupMessage) -> None:
        if self.alive:
            self._context.send(self.node, receiver, envelope)

    def point(self, run_id: RunId) -> None:
        """Count a point (see ``strike``): a step body is about to wait."""
        if self.alive:
            self._checkers.point(run_id, self.node)

    async def when_running(self) -> None:
        """Wait while the process is paused.

        Raises:
            ProcessDied: the process was killed.
        """
        while self.paused and self.alive:
            await self.woken.wait()
        self._go_on()

    def end_process(self, run_id: RunId) -> None:
        """End this process on behalf of a step, and tell the checkers which run did it."""
        if self.alive:
            self._checkers.killers.add(run_id)
            self._context.exited(self.node)

    # -- pause and end ----------------------------------------------------------------------------

    def pause(self) -> None:
        """Freeze the process as by SIGSTOP. Nothing is handled until ``resume``."""
        self.paused = True
        self.woken = trio.Event()

    def resume(self) -> None:
        """Continue a paused process."""
        self.paused = False
        self.woken.set()
        for sender, (life, wall_ns) in self._unread.items():
            self.meet(sender, life, wall_ns)
        self._unread.clear()
        self.group.wake()
        self.touched = True

    def die(self) -> None:
        """End the process. Nothing it still does has any effect."""
        self.alive = False
        self.woken.set()
        for scope in self.scopes:
            scope.cancel()
            unshield(scope)  # a killed process cannot clean up
        for actor in self._actors:
            actor.cancel_steps()
            actor.close()
        self._watched.clear()


def _nothing() -> None:
    pass
