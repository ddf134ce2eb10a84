"""Clients at node depth: the real client library, on machines of their own, over the simulated
network. Calls on variables are recorded for the checkers.

The simulation cannot finish until ``waiting`` is 0, so every counted request must decrement it,
even after an error.

Clients with even numbers make their calls on variables through ``node.client``, like a program with
an embedded node. Such writes take a faster path than the writes of remote clients.
"""

import json
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Final

import trio

from flowactor.client import Client, connect
from flowactor.codec.json.numbers import exact_json
from flowactor.concurrency import Promise
from flowactor.errors import AlreadyExists, FlowactorError, NotFound, QueryFailed, Unavailable
from flowactor.identity import NodeId, RunId, SessionId, actor_of
from flowactor.node import Node
from flowactor.placement.operations import ManagementBody, RemoveNode
from flowactor.simulation.checks.checkers import Checkers
from flowactor.simulation.checks.clients import Held, ObservedCall, Wrote
from flowactor.simulation.checks.deliveries import Accepted
from flowactor.simulation.checks.features.answers import Observed, ObservedQuery, ObservedQueryError
from flowactor.simulation.checks.features.idempotency import Keyed, ObservedCancellation
from flowactor.simulation.network.network import Network
from flowactor.simulation.nodes import calls
from flowactor.simulation.nodes.cluster import transport_of
from flowactor.simulation.nodes.variables import RecordedVariable
from flowactor.simulation.orders import Order, request_of
from flowactor.simulation.runtime.random_streams import SeededEntropy
from flowactor.simulation.runtime.running import Runtime
from flowactor.simulation.scenario import (
    Act,
    AskQuery,
    Bulk,
    Cancel,
    CompareAndSet,
    Fork,
    Pause,
    Read,
    Redeliver,
    Reimport,
    Resolve,
    Resume,
    Signal,
    Start,
    Terminate,
    Update,
    Write,
)
from flowactor.simulation.trace import Kind
from flowactor.simulation.trace_labels import word_of_act

FIRST_MACHINE: Final = 100
"""Client ``n`` runs on machine ``100 + n``."""
PROBE: Final = 1000
"""First number of the clients that probe whether the cluster has recovered."""
OPERATOR: Final = 2000
"""First number of the clients that change the cluster."""
PROBE_NAME: Final = "flowactor healed"
VARIABLE_SECONDS: Final = 5.0
"""Time limit for a call on a variable. After that its outcome is recorded as unknown."""
RETRY_SECONDS: Final = 0.1

_RunAct = (
    Start
    | Signal
    | Update
    | Resolve
    | AskQuery
    | Cancel
    | Terminate
    | Pause
    | Resume
    | Fork
    | Bulk
    | Reimport
    | Redeliver
)


class NodeClients:
    """All clients of a run. See ``run_phases.SimulatedClients``.

    Args:
        runtime: the simulation.
        nursery: runs the clients.
        network: connects their machines.
        addresses: addresses of all nodes; each client starts with a different one.
        checkers: receives trace lines.
        serving: returns the nodes that can answer now, by machine.
        sockets: simulate WebSockets byte by byte, or pass whole frames; as for the nodes.
        patience_seconds: time limit for requests that do not concern variables.

    Attributes:
        operations: calls on variables, for the checkers.
        waiting: number of unanswered requests.
        started: workflow id -> run id, for acknowledged starts.
        accepted: acknowledged signals and cancellation requests.
        calls: other calls to runs and actors, such as updates, with their answers.
        acknowledged: always empty, because the client library hides its sessions.
        patience_seconds: see above.
    """

    def __init__(
        self,
        runtime: Runtime,
        nursery: trio.Nursery,
        network: Network,
        addresses: Sequence[str],
        checkers: Checkers,
        *,
        serving: Callable[[], Mapping[int, Node]],
        sockets: bool,
        patience_seconds: float,
    ) -> None:
        self.operations: Final[list[ObservedCall]] = []
        self.started: Final[dict[str, RunId]] = {}
        self.accepted: Final[list[Accepted]] = []
        self.acknowledged: Final[tuple[tuple[SessionId, int], ...]] = ()
        self.calls: Final[list[Observed]] = []
        self.waiting = 0
        self._probes: Final = count(PROBE)
        self._operators: Final = count(OPERATOR)
        self._runtime: Final = runtime
        self._nursery: Final = nursery
        self._network: Final = network
        self._addresses: Final = tuple(addresses)
        self._checkers: Final = checkers
        self.app: Final = checkers.app
        self._serving: Final = serving
        self._sockets: Final = sockets
        self.patience_seconds: Final = patience_seconds

    def begin(self, acts: Sequence[Act]) -> None:
        """See ``SimulatedClients``."""
        self.waiting += len(acts)
        for number in sorted({act.client for act in acts}):
            client_acts = [act for act in acts if act.client == number]
            self._spawn(number, partial(_Client.live, acts=client_acts))

    def heal(self, nodes: Collection[int]) -> None:
        """See ``SimulatedClients``. Does nothing: clients find a working node by themselves."""

    def probe(self, served: Callable[[], None], *, changes: bool) -> None:
        """See ``WaitingClients``."""
        number = next(self._probes)
        self._spawn(number, partial(_Client.probe, served=served, changes=changes))

    def remove(self, node: NodeId, removed: list[NodeId]) -> None:
        """Let a new client ask for the removal of a node. The node is added to ``removed`` when
        that is acknowledged.
        """
        self.waiting += 1
        live = partial(_Client.remove, node=node, removed=removed)
        self._spawn(next(self._operators), live)

    def order(self, order: Order, until: float) -> None:
        """Let a new client give an order. It retries until ``until`` if the order cannot be carried
        out yet.
        """
        self.waiting += 1

        def request() -> ManagementBody | None:
            topology = self._checkers.topology.topology
            return None if topology is None else request_of(order, topology, self._checkers.node_of)

        live = partial(_Client.order, request=request, what=str(order), until=until)
        self._spawn(next(self._operators), live)

    def _spawn(self, number: int, live: Callable[["_Client"], Awaitable[None]]) -> None:
        machine = FIRST_MACHINE + number
        with self._runtime.processes.of(machine):
            self._nursery.start_soon(
                self._connected, number, machine, live, name=f"client {number}"
            )

    async def _connected(
        self, number: int, machine: int, live: Callable[["_Client"], Awaitable[None]]
    ) -> None:
        """Connect a client, retrying until a node answers, and run its main function ``live``."""
        entropy = SeededEntropy(self._runtime.random(f"client {number}"))
        transport = transport_of(self._network.host(machine), sockets=self._sockets)
        for attempt in count(number):
            # If no node answered, start with another one. The first may be frozen, and would use up
            # the whole time limit for connecting.
            first = attempt % len(self._addresses)
            try:
                async with connect(
                    ",".join(self._addresses[first:] + self._addresses[:first]),
                    request_timeout=self.patience_seconds,
                    transport=transport,
                    entropy=entropy,
                ) as client:
                    await live(_Client(number, client, self))
                    return
            except Unavailable:
                await trio.sleep(RETRY_SECONDS)

    async def in_process(
        self, number: int, remote: Client, use: Callable[[Client], Awaitable[str]]
    ) -> str:
        """Call ``use`` with the client of a node, in a task of that node's process. Falls back to
        ``remote`` if no node is running.
        """
        nodes = list(self._serving().items())
        if not nodes:
            return await use(remote)
        # Only clients with even numbers get here. Halving spreads them over all nodes.
        machine, node = nodes[number // 2 % len(nodes)]
        answer = Promise[str]()
        scope = trio.CancelScope()

        async def call() -> None:
            with scope:
                try:
                    answer.set(await use(node.client))
                except FlowactorError as error:
                    answer.fail(error)

        with self._runtime.processes.of(machine):
            self._nursery.start_soon(call, name=f"client {number} in node {machine}")
        try:
            return await answer.wait()
        finally:
            scope.cancel()

    # -- reports of the clients -------------------------------------------------------------------

    @property
    def now_ns(self) -> int:
        """Virtual time."""
        return self._runtime.time.now_ns

    def trace_request(self, kind: str, client: int, number: int, what: str) -> None:
        """Trace a request or its answer under node 0, which means no node.

        ``number`` counts this client's requests. An operator's client makes only request 1.
        """
        if kind == Kind.ASKED:
            # The last field is the node that is asked, which the client library does not reveal.
            self._checkers.write(0, kind, client, number, what, 0)
        else:
            self._checkers.write(0, kind, client, number, what)


class _Client:
    """One connected client. It adds its observations to the lists of ``NodeClients``."""

    def __init__(self, number: int, client: Client, all_clients: NodeClients) -> None:
        self._number: Final = number
        self._client: Final = client
        self._all: Final = all_clients
        # The last version seen of each variable. The next compare-and-set expects it.
        self._versions: Final[dict[str, int]] = {}
        # The number of the latest request, which pairs it with its answer in the trace.
        self._asked = 0

    async def live(self, acts: Sequence[Act]) -> None:
        """Send each request at its time, without waiting for earlier ones."""
        async with trio.open_nursery() as nursery:
            for act in sorted(acts, key=lambda act: act.at):
                await trio.sleep_until(act.at)
                nursery.start_soon(self._perform, act)

    async def probe(self, served: Callable[[], None], *, changes: bool) -> None:
        """Write a variable if ``changes``, then read it; each until it succeeds."""
        variable = self._client.variable(PROBE_NAME, int)
        if changes:
            await self._retry(lambda: variable.set(1))
        await self._retry(variable.get)
        served()

    async def remove(self, node: NodeId, removed: list[NodeId]) -> None:
        """Ask the cluster to remove a node."""
        self._all.trace_request(Kind.ASKED, self._number, 1, f"remove node {node}")
        heard = "done"
        try:
            await self._client.manage(RemoveNode(node))
            removed.append(node)
        except FlowactorError as error:
            heard = type(error).__name__
        self._all.trace_request(Kind.ANSWERED, self._number, 1, heard)
        self._all.waiting -= 1

    async def order(
        self, request: Callable[[], ManagementBody | None], what: str, until: float
    ) -> None:
        """Ask the cluster to change its groups, until it does or the time is up."""
        self._all.trace_request(Kind.ASKED, self._number, 1, what)
        heard = "nothing to do"
        while True:
            body = request()
            try:
                if body is not None:
                    await self._client.manage(body)
                    heard = "done"
                    break
            except FlowactorError as error:
                heard = type(error).__name__
                if not isinstance(error, AlreadyExists | Unavailable):
                    break
            if trio.current_time() >= until:
                break
            await trio.sleep(RETRY_SECONDS)
        self._all.trace_request(Kind.ANSWERED, self._number, 1, heard)
        self._all.waiting -= 1

    async def _retry(self, ask: Callable[[], Awaitable[object]]) -> None:
        while True:
            try:
                await ask()
            except FlowactorError:
                await trio.sleep(RETRY_SECONDS)
            else:
                return

    async def _perform(self, act: Act) -> None:
        number = self._asked = self._asked + 1
        self._all.trace_request(Kind.ASKED, self._number, number, word_of_act(act))
        try:
            if isinstance(act, Read | Write | CompareAndSet):
                heard = await self._use_variable(number, act)
            else:
                heard = await self._ask_about_run(number, act)
        except FlowactorError as error:
            heard = type(error).__name__
        self._all.trace_request(Kind.ANSWERED, self._number, number, heard)
        self._all.waiting -= 1

    # -- runs -------------------------------------------------------------------------------------

    async def _ask_about_run(self, number: int, act: _RunAct) -> str:
        """Send a request about a run and return the answer as a label. Retries while the run is not
        found, because it may still be started.
        """
        deadline = trio.current_time() + self._all.patience_seconds
        while True:
            try:
                if isinstance(act, Keyed) and act.idempotency_key:
                    call = await calls.send_with_key(self._client, self._all.app, act)
                    self._all.calls.append(call)
                    return "done"
                if isinstance(act, Cancel) and act.idempotency_key:
                    if await calls.cancel_with_key(self._client, act):
                        self._all.calls.append(ObservedCancellation(act))
                    return "done"
                if isinstance(act, Start) and act.execute:
                    if (end := await calls.execute(self._client, self._all.app, act)) is None:
                        return "unknown"
                    self._all.calls.append(end)
                    return end.status.value
                return await self._ask_once(number, act)
            except NotFound:
                if trio.current_time() >= deadline:
                    raise
            await trio.sleep(RETRY_SECONDS)

    async def _ask_once(self, number: int, act: _RunAct) -> str:
        """Make the client call for an act, record it, and return a label for the trace."""
        handle = self._client.get_handle(act.id)
        match act:
            case Start():
                arguments = exact_json(act.arguments)
                started = await self._client.start_json(
                    act.workflow,
                    arguments,
                    id=act.id,
                    version=act.version,
                    if_running=act.if_running,
                    if_closed=act.if_closed,
                    delay=act.delay,
                    queue=act.queue,
                    key=act.key,
                    priority=act.priority,
                )
                self._all.started[act.id] = started.run_id
                return f"started {started.run_id}"
            case Signal():
                await handle.signal_json(act.name, exact_json(act.arguments))
                self._all.accepted.append(act)
                return "done"
            case Update():
                new_id = f"{self._number}-{number}"
                update = await calls.update(self._client, act, new_id, lambda: self._all.now_ns)
                self._all.calls.append(update)
                return "unknown" if update.answer is None else update.answer.outcome
            case Resolve():
                self._all.calls.append(await calls.resolve(self._client, act))
                return "done"
            case AskQuery():
                asked_ns = self._all.now_ns
                try:
                    answer = await handle.query_json(act.name, exact_json(act.arguments))
                except QueryFailed:
                    self._all.calls.append(ObservedQueryError(act))
                    raise
                self._all.calls.append(ObservedQuery(act, asked_ns, self._all.now_ns, answer))
                return json.dumps(answer, sort_keys=True)
            case Cancel():
                await handle.cancel("asked by the simulation")
                self._all.accepted.append(act)
                return "done"
            case Pause():
                return str(await handle.pause())
            case Resume():
                if act.choice:
                    return str(await handle.decide(act.choice, call=act.call))
                return str(await handle.resume())
            case Redeliver():
                actor = self._client.get_actor(*actor_of(act.id))
                if act.discard:
                    return str(await actor.discard(act.number))
                return str(await actor.redeliver(act.number))
            case Bulk():
                selection = self._client.select(id_prefix=act.id)
                return (await selection.begin(act.action, name=act.name, at_most=act.at_most)).id
            case Reimport():
                return await calls.reimport(self._client, act)
            case Fork():
                fork = await handle.fork(act.before, id=act.new_id, keys=act.keys)
                return f"started {fork.run_id}"
            case Terminate():
                await handle.terminate("asked by the simulation")
                return "done"

    # -- variables --------------------------------------------------------------------------------

    async def _use_variable(self, number: int, act: Read | Write | CompareAndSet) -> str:
        """Make one call on a variable, and return the answer as a label."""
        use = partial(self._call_variable, number, act, self._versions.get(act.name, 0))
        with trio.move_on_after(VARIABLE_SECONDS):
            if self._number % 2:
                return await use(self._client)
            return await self._all.in_process(self._number, self._client, use)
        return "unknown"

    async def _call_variable(
        self, number: int, act: Read | Write | CompareAndSet, expected: int, client: Client
    ) -> str:
        variable = RecordedVariable(
            client, act.name, (self._number, number), self._all.operations, lambda: self._all.now_ns
        )
        match act:
            case Read():
                await variable.read()
            case Write(value=value):
                await (variable.delete() if value is None else variable.set(value))
            case CompareAndSet(value=new, by_update=True):
                await variable.update(lambda _: new)
            case CompareAndSet(value=value):
                await variable.compare_and_set(expected, value)
        if isinstance(variable.answer, Held | Wrote):
            self._versions[act.name] = variable.answer.version
        return str(variable.answer)
