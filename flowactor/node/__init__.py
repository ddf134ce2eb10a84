"""``Node``: a member of a cluster that runs inside a program.

- This module: entering and leaving a node, choosing its thread, draining, and leaving the cluster.
- ``assembly``: creates the parts of a node, connects them, and runs their tasks.
- ``membership``: what a node knows about the members of its cluster, and how it stores that.
- ``identity``: finds out which member a node is, from its data directory or by joining a cluster.
- ``drain``: waits for the running steps before a node stops.
- ``leaving``: takes a node out of its cluster before it stops.
- ``sharing``: one node for several processes, such as the workers of a web server.
- ``redirection``: lets a test give the program's node another data directory and clock.

A ``World`` is a node's clock, randomness, network and disk, which simulations replace. A new node
joins through a *seed node*, which is a member that ``--join`` names. To *wind down* is to drain and
to leave the cluster, as configured.
"""

import logging
import math
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from contextvars import Context
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Final, Self

import sniffio
import trio
from attrs import evolve

from flowactor._support.conversions import to_optional_seconds
from flowactor._support.fork_safety import notice_fork
from flowactor._support.lazy_names import import_everything
from flowactor.client import Client
from flowactor.client.hosts import hosting
from flowactor.cluster.api.router import FIRST_GROUP
from flowactor.cluster.bootstrap import NodeIdentity
from flowactor.cluster.controller import NodeController
from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.group.replicas import Replicas
from flowactor.cluster.runs.run_actors import RunActors
from flowactor.cluster.system_clock import SystemClock
from flowactor.concurrency import single_error
from flowactor.concurrency.bridge import (
    EventLoop,
    LoopPortal,
    PortalCall,
    current_loop,
    has_mock_clock,
    in_own_thread,
    refuse_green_sockets,
)
from flowactor.concurrency.bridge.event_loops import shielded
from flowactor.concurrency.bridge.green_threads import refuse_starved_threads
from flowactor.concurrency.bridge.inherited_context import InheritedContext
from flowactor.errors import (
    CallerError,
    ConfigurationError,
    DeadlineExceeded,
    FlowactorError,
    InvalidInput,
)
from flowactor.identity import ClusterId, GroupId, NodeId
from flowactor.limits import LEAVE_SECONDS
from flowactor.machine.owners.waits import HandoverWait, Occasion, wait_for
from flowactor.metrics import NodeMetrics
from flowactor.node.assembly import Assembly
from flowactor.node.drain import drain
from flowactor.node.leaving import leave
from flowactor.node.redirection import REDIRECTIONS
from flowactor.node.sharing import SharedNode, using_directory
from flowactor.node_config import NodeConfig, World, is_seconds, open_sink, open_tokens, open_world
from flowactor.placement.state import NodeState
from flowactor.security.key_file import read_ring
from flowactor.steps import StepExecutor
from flowactor.steps.task_modules import load_declarations
from flowactor.steps.worker import HAS_STARTED_HOST
from flowactor.storage import DirectoryDisk
from flowactor.transport.contacts import contact_of_node
from flowactor.transport.websocket import WebSocketTransport
from flowactor.workflow import App, Resources

_LOGGER: Final = logging.getLogger("flowactor")


class Node:
    """A member of a cluster, embedded in this process.

    ``async with Node(app, config) as node`` serves until the block ends. ``node.client`` uses the
    cluster through this node. If the node fails, the block raises a single ``FlowactorError``.
    Its events are logged with ``logging.getLogger("flowactor")``. When the block ends, the node
    waits up to 7 seconds for running steps (``NodeConfig.drain``), and then cancels them.

    The node has an event loop in its own thread, so your program cannot block it. Async steps
    run in the event loop that enters the node, if they are written for it, and can share events and
    connections with the rest of the program. That loop also calls ``on_event``.

    With ``NodeConfig(shared=True)``, several processes can enter a node with the same data
    directory. One of them runs it (see ``is_holder``), and ``node.client`` works in all of them. If
    a shared node fails after it was entered, the error is logged and another process takes over.

    A shared node can be a member of a cluster, but cannot use ``leave=True``. Its processes talk
    through a Unix socket in the data directory, and need no credentials. If async steps run in your
    event loop, each process opens the app's lifespan. ``address``, ``node_id``, ``cluster_id`` and
    the ``/metrics`` route of ``flowactor.metrics.asgi`` work only in the holder.

    A node often starts during the first request that uses it, so steps never inherit the
    ``contextvars`` of a WSGI or ASGI request. They inherit the variables that were set when the
    main thread created the node, and those that the app's lifespan sets. If the same thread or task
    creates the node and enters its block, the values at the start of the block count instead. The
    same holds for a ``Worker``. Each step gets its own copy of the ``decimal`` context and of
    asgiref's ``Local`` objects, but other values are shared. Steps reuse threads, so a
    ``threading.local`` can keep what an earlier step has put there.

    ``on_event`` must not block. With ``sync.Node`` or ``embedded=False``, it runs in its own
    thread, and misses events if it falls more than 10,000 behind.

    With ``leave=True``, a stopping node waits up to 5 minutes for the others to take over its data.
    If it cannot leave, it logs a warning, sets ``leave_error`` and stops.

    Args:
        embedded: if False, the node runs in the event loop that enters it, and steps in threads.

    Raises (on entering):
        ConfigurationError: a setting is invalid, or the address is in use.
        StorageError: the data directory cannot be used.
        WorldError: no seed node could be reached.
    """

    def __init__(
        self, app: App, config: NodeConfig, world: World | None = None, *, embedded: bool = True
    ) -> None:
        config.check()
        import_everything()
        # The original arguments, from which ``_configure`` starts again if a test redirects the
        # node.
        self._given: Final = app, config, world
        self._inherited: Final = InheritedContext()
        self.metrics: Final = NodeMetrics(world.clock if world else SystemClock(), config.data)
        self._embedded: Final = embedded
        self._is_simulated: Final = world is not None
        self._resources: Final = Resources()
        self._has_resources = False  # ``open_resources`` has entered the app's lifespan
        self._configure()
        self._shared: SharedNode | None = None  # set by ``serve`` if the node is shared
        self.leave_error: FlowactorError | None = None
        """The error that kept ``NodeConfig.leave`` from succeeding. Set when the block ends."""
        self.on_long_wait: Callable[[float], None] = lambda _: None
        """For the command ``node``; see ``node.drain.drain``."""
        # True inside the node's block, even if another process runs the shared node.
        self._is_serving = False

    def _configure(self) -> None:
        """Apply the given settings, or those that a test puts in their place."""
        app, config, world = self._given
        redirection = self._redirection = None if self._is_simulated else REDIRECTIONS.active
        if redirection is not None:
            app, config = redirection.settings(app, config)
        self.app: App = app
        self.config: NodeConfig = config
        occasion = Occasion.SHARED_STOP if config.shared else Occasion.EMBEDDED_STOP
        self.stop_wait = wait_for(occasion, config.drain)
        """How long a stop waits for steps. The command ``node`` replaces it."""
        self.metrics.data = config.data
        self._observe = open_sink(config, world, self.metrics.observe)
        self._world = open_world(config, world, self._observe)
        if redirection is not None:
            self._world = evolve(self._world, clock=redirection.clock)
        self._tokens = open_tokens(config, self._observe)
        self._assembly = self._new_assembly()

    def _new_assembly(self) -> Assembly:
        return Assembly(
            self.app,
            self.config,
            self._world,
            observer=self._observe,
            metrics=self.metrics,
            tokens=self._tokens,
            is_simulated=self._is_simulated,
        )

    # -- available once the node is entered -------------------------------------------------------

    @property
    def client(self) -> Client:
        """The client that uses the cluster through this node."""
        return (self._shared or self._assembly).client

    @property
    def is_holder(self) -> bool:
        """True while this process runs the node. For a shared node that is one process at a time,
        and the others raise ``CallerError`` for ``address``, ``node_id`` and ``cluster_id``.
        """
        return self._assembly.is_running

    @property
    def address(self) -> str:
        """The ``HOST:PORT`` on which the node listens."""
        return self._parts.address

    @property
    def web_address(self) -> str | None:
        """The ``HOST:PORT`` of the dashboard, if this process serves one."""
        return None if self._is_elsewhere else self._assembly.web_address

    @property
    def metrics_address(self) -> str | None:
        """The ``HOST:PORT`` of the metrics, if this process serves them on their own address."""
        return None if self._is_elsewhere else self._assembly.metrics_address

    @property
    def node_id(self) -> NodeId:
        """The number of this node in its cluster."""
        return self.membership.node

    @property
    def cluster_id(self) -> ClusterId:
        """The id of the cluster."""
        return self.membership.cluster

    # -- for the command line, the simulator and tests --------------------------------------------

    @property
    def gone(self) -> NodeState | None:
        """The state in which this node left the cluster, once it knows that it was removed."""
        return self._assembly.gone

    @property
    def winds_down(self) -> bool:
        """True if the node drains or leaves before it stops."""
        return bool(self.stop_wait.long_seconds or self.config.leave or self.config.shared)

    @property
    def membership(self) -> NodeIdentity:
        """The identity of this node, and the members that it knows."""
        return self._parts.membership.identity

    @property
    def controller(self) -> NodeController:
        """The part that carries out changes of the topology on this node."""
        return self._parts.controller

    @property
    def steps(self) -> StepExecutor:
        """The part that runs step bodies."""
        return self._parts.steps

    @property
    def group(self) -> ExecutionGroup:
        """The first execution group, if this node has a replica of it."""
        return self.groups[FIRST_GROUP]

    @property
    def groups(self) -> Mapping[GroupId, ExecutionGroup]:
        """The execution groups of which this node has a replica."""
        return self._replicas.groups

    @property
    def instances(self) -> RunActors:
        """The run actors of the first execution group."""
        return self._parts.runtimes[FIRST_GROUP].run_actors

    @property
    def _replicas(self) -> Replicas:
        return self._parts.replicas

    @property
    def _portal(self) -> LoopPortal | None:
        """Lets other threads call into the node's event loop. None before the node has started."""
        return (self._shared or self._assembly).portal

    @property
    def _is_elsewhere(self) -> bool:
        """True if the node is shared, and this process is currently only a client of it."""
        return self._shared is not None and not self.is_holder

    @property
    def _parts(self) -> Assembly:
        """The parts of the node. Raises ``CallerError`` if another process runs it."""
        if self._is_elsewhere:
            raise CallerError(
                f"this process does not run the shared node of {self.config.data}, so it has no"
                " address, id or groups here: check node.is_holder first, or ask"
                " node.client.status(), which works in every process"
            )
        return self._assembly

    # -- entering and leaving ---------------------------------------------------------------------

    _stack: AsyncExitStack  # everything that ``__aenter__`` has opened, for ``__aexit__`` to close

    async def __aenter__(self) -> Self:
        if not self._is_simulated:
            load_declarations(self.app.around)
        with single_error():
            async with AsyncExitStack() as opening:
                context = self._inherited.for_block()
                if self._embedded:
                    await self.open_resources(opening)
                await opening.enter_async_context(self._open(context))
                # Pushed last, so that it runs first on exit, while the node still serves.
                if self.winds_down:
                    opening.push_async_exit(self._on_exit)
                self._stack = opening.pop_all()
        return self

    async def _on_exit(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Drain and leave while the node still serves. Programs are often stopped by an exception
        or a cancellation, so an embedded node also does this then. Another cancellation aborts it.
        """
        if error is None or (self._embedded and not isinstance(error, GeneratorExit)):
            assert self._portal is not None, "a node that winds down has a portal"
            # CallerError: the node has failed, and the block raises the reason.
            with suppress(CallerError), nullcontext() if error is None else shielded():
                await self._portal.ask(PortalCall.run, partial(self._wind_down, error))

    async def open_resources(self, opening: AsyncExitStack) -> None:
        """Enter the app's lifespan here, if steps share this event loop with the program."""
        # Otherwise the node enters the lifespan later, in the event loop of its steps.
        steps_run_here = self.app.loop == sniffio.current_async_library()
        if self.app.lifespan is not None and steps_run_here:
            await opening.enter_async_context(self._resources.opened(self.app.lifespan))
            self._has_resources = True

    def _open(self, context: Context) -> AbstractAsyncContextManager[None]:
        """Run the node in its own thread. Virtual time and in-memory connections belong to one
        event loop, so a node that uses either runs in the current loop instead.
        """
        if has_mock_clock():
            return self.serve(None)
        here = current_loop()
        host = here if self._embedded else None
        is_on_network = isinstance(self._world.transport, WebSocketTransport)
        wants_own_thread = self._embedded and is_on_network
        if here.kind == "trio" and not wants_own_thread:
            return self.serve(host)
        return in_own_thread(partial(self.serve, host), "flowactor node", context)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        with single_error():
            return await self._stack.__aexit__(kind, error, traceback)

    @asynccontextmanager
    async def serve(self, host: EventLoop | None) -> AsyncIterator[None]:
        """Run the node in this Trio event loop. ``host`` is the loop of the surrounding program."""
        notice_fork()
        HAS_STARTED_HOST.set()
        refuse_starved_threads()
        with self._serving():
            await self._check_sockets()
            self._deliver_events_to(host)
            self._resources.share()  # for ``open_steps``
            if self.config.shared and not has_mock_clock():  # virtual time has only one process
                if self.config.keys is not None:
                    read_ring(self.config.keys)  # fail now, rather than when taking over
                take_over = partial(self._take_over, host)
                self._shared = SharedNode(self.app, self.config, self._world.entropy, take_over)
                self.metrics.is_elsewhere = True
            async with self._run(host) if self._shared is None else self._shared.joined():
                self._is_serving = True
                with self._hosting():
                    yield

    def _hosting(self) -> AbstractContextManager[None]:
        """Let ``enqueue`` find this node. Whoever simulates a cluster lists its client instead."""
        if self._is_simulated:
            return nullcontext()
        config = self.config
        address = self.address if self.is_holder else config.listen
        contact = contact_of_node(address, config.tls)
        return hosting(self.app, self.client, contact, is_from_test=self._redirection is not None)

    @contextmanager
    def _serving(self) -> Iterator[None]:
        """Apply a test's redirection while the node runs, and close the event sink afterwards.

        A redirection gives the node another data directory and clock. A node that was created at
        import time may be started by a test, so it is configured again if the active redirection
        has changed since then.
        """
        try:
            if not self._is_simulated and self._redirection is not REDIRECTIONS.active:
                self._observe.close()
                self._configure()
            if not self._is_simulated and self._redirection is None:
                REDIRECTIONS.unredirected.add(self)
            with nullcontext() if self._redirection is None else self._redirection.serving(self):
                yield
        finally:
            REDIRECTIONS.unredirected.discard(self)
            self._is_serving = False
            self._observe.close()

    @asynccontextmanager
    async def _run(self, host: EventLoop | None) -> AsyncIterator[None]:
        """Run the current assembly in this process until the block ends."""
        is_on_disk = self._embedded and self._world.disk is DirectoryDisk
        with using_directory(self.config) if is_on_disk else nullcontext():
            resources = None if self._has_resources else self._resources
            async with self._assembly.running(host, resources):
                yield

    @asynccontextmanager
    async def _take_over(self, host: EventLoop | None) -> AsyncIterator[Assembly]:
        """Run a shared node in this process, with new parts each time."""
        self._assembly = self._new_assembly()
        try:
            async with self._run(host):
                self.metrics.is_elsewhere = False
                yield self._assembly
        finally:
            self.metrics.is_elsewhere = True

    async def _check_sockets(self) -> None:
        """Refuse sockets that a green-thread library has patched. A single embedded node only
        warns, because it can serve its own program without them.
        """
        if isinstance(self._world.transport, WebSocketTransport):
            try:
                await refuse_green_sockets()
            except ConfigurationError as error:
                if not self._embedded or self.config.join or self.config.peers:
                    raise
                _LOGGER.warning("only node.client will work: %s", error)

    def _deliver_events_to(self, host: EventLoop | None) -> None:
        """Call ``on_event`` in the program's event loop, or else in a separate thread."""
        if host is not None and host is not current_loop():
            self._observe.call = partial(current_loop().call, host)
        elif host is None and not has_mock_clock():
            self._observe.call_apart()

    # -- draining, and leaving the cluster --------------------------------------------------------

    async def drain(self, timeout: float | timedelta | None = None) -> None:
        """Start no more steps on this node, and wait until the outcomes of the running steps are
        recorded. This cannot be undone, so end the node's block afterwards, which then does not
        wait again. A process that does not run its shared node just stops competing for it.

        Args:
            timeout: the longest wait in seconds; by default there is no limit.

        Raises:
            DeadlineExceeded: the timeout expired first. The steps keep running.
            CallerError: the node is not running.
        """
        seconds = self._drain_seconds(timeout)
        assert self._portal is not None, "a running node has a portal"
        await self._portal.call(self._drain, seconds)

    def _drain_seconds(self, timeout: float | timedelta | None) -> float:
        """Validate a call of ``drain``, and return its time limit."""
        if not self._is_serving:
            raise CallerError("the node is not running: call drain() inside the block of the node")
        timeout = to_optional_seconds(timeout)
        if timeout is not None and not is_seconds(timeout):
            raise InvalidInput(
                f"timeout is {timeout!r}, but it must be a non-negative number of seconds"
            )
        return math.inf if timeout is None else timeout

    async def _drain(self, seconds: float) -> None:
        if self._shared is not None and not self.is_holder:
            await self._shared.withdraw()
        else:
            await self.drain_by(wait_for(Occasion.PLANNED, seconds))

    async def drain_by(self, wait: HandoverWait) -> None:
        """Like ``drain``, with both time limits. Call this in the node's event loop."""
        await drain(self._assembly, wait, self.on_long_wait)

    async def _wind_down(self, error: BaseException | None) -> None:
        """Drain and leave as configured. ``error`` is what ended the block, if anything did."""
        if self._shared is not None:
            await self._shared.withdraw()
            return
        membership = self._assembly.membership
        self._assembly.checks.is_stopping = True
        if self.config.leave:
            # ``Membership`` cancels this scope once the node has left, which ends ``leave`` below.
            membership.leaving = trio.CancelScope()
        has_had_its_time = self._assembly.has_drained and self.config.drain is None
        wait = self.stop_wait
        if wait.long_seconds and not has_had_its_time:
            if self._assembly.steps.slots.taken:
                _LOGGER.info("stopping: waiting up to %g s for running steps", wait.step_seconds)
            try:
                await self.drain_by(wait)
            except DeadlineExceeded as late:
                _LOGGER.warning("%s", late)
        if membership.leaving is not None:
            with membership.leaving:
                seconds = LEAVE_SECONDS if self._embedded else math.inf
                lease_seconds = self.config.owner_lease_seconds
                self.leave_error = await leave(self._assembly, lease_seconds, seconds)
            if self.leave_error is not None and self._embedded:  # the command prints it itself
                _LOGGER.warning(
                    "node %d has not left its cluster: %s", self.node_id, self.leave_error
                )
        if error is not None:  # the node is cancelled next, and could not do this later
            await self._assembly.hand_over()
