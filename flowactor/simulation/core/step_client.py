"""The client that step bodies get at core depth.

It is the real client, and the real request handlers of the group answer it. Core depth has no
management group and no SQL, so a request that needs one of them ends the simulation with the advice
to use node depth.
"""

from contextvars import ContextVar
from random import Random
from typing import Any, Final, NoReturn

import sniffio
import trio
from attrs import evolve, frozen

from flowactor.client import Client
from flowactor.client.in_steps import inline_client
from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.runs.owner_leases import OwnerLeases
from flowactor.cluster.runs.run_actors import RunActors
from flowactor.cluster.runs.run_spans import RunSpans
from flowactor.cluster.runs.variable_actors import VariableActors
from flowactor.cluster.service.context import RequestContext, rejection_of
from flowactor.cluster.service.dispatch import HANDLERS, GroupService
from flowactor.cluster.service.queries import RunQueries
from flowactor.cluster.user_code import UserCode
from flowactor.errors import DeadlineExceeded, FlowactorError, Unavailable, WorkflowMisuse
from flowactor.identity import NodeId
from flowactor.protocol import validation
from flowactor.protocol.requests import Answer, Request
from flowactor.simulation.core.cluster_context import ClusterContext
from flowactor.simulation.core.step_tasks import ProcessDied, ProcessStepTasks, StepProcess
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.runtime.random_streams import SeededEntropy

_NEEDS_NODE_DEPTH: Final = (
    "a step uses its client to list runs, read histories or manage the cluster, which core depth"
    " does not simulate: use --depth node, or Depth.NODE"
)
# Marks the tasks that are inside ``serve``, and the tasks that they start.
_SERVED_BY: Final[ContextVar["StepRequests | None"]] = ContextVar("served by", default=None)


class StepRequests(trio.abc.Instrument):
    """Answers the requests of the step bodies of one process. Handlers run in the body's task, and
    the actors of a process have no tasks, so this schedules their turn whenever a handler has run.

    Attributes:
        client: sends its requests here.
    """

    def __init__(
        self,
        process: StepProcess,
        cluster: ClusterContext,
        incarnation: str,
        *,
        group: ExecutionGroup,
        run_actors: RunActors,
        variables: VariableActors,
        leases: OwnerLeases,
        code: UserCode,
    ) -> None:
        self._process: Final = process
        self._cluster: Final = cluster
        self._variables: Final = variables
        self._tasks: Final = ProcessStepTasks(process, cluster.bodies)
        self._is_started = False
        states = _NoStateFiles(self)
        self._service: Final = GroupService(
            RequestContext(
                node=process.node,
                app=cluster.app,
                group=group,
                run_actors=run_actors,
                variables=variables,
                queries=RunQueries(group=group, run_actors=run_actors, states=states),  # type: ignore[arg-type]
                leases=leases,
                peers=_Peers(cluster),
                spans=RunSpans(group, process.node, incarnation, group.clock, None),  # type: ignore[arg-type]
                code=code,
                serve=self.serve,
            )
        )
        entropy = SeededEntropy(Random(f"client of the steps of {incarnation}"))
        tasks: Any = self._tasks  # all that the client needs of a nursery is start_soon
        library = sniffio.thread_local.name
        sniffio.thread_local.name = "trio"
        try:  # the first caller may be an asyncio body, but the client belongs to Trio's loop
            self.client: Final[Client] = inline_client(self.serve, entropy, tasks)
        finally:
            sniffio.thread_local.name = library
        # The relay of an outbox asks for this, and only a management group could answer.
        self.client._sender.lineage = ("simulated", "simulated", ())  # noqa: SLF001

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        """See ``Instrument``.

        A handler may have left work for the process's actors, so give them a turn.
        """
        if task.context.get(_SERVED_BY) is self:
            self._process.poke()

    async def serve(self, request: Request) -> Answer:
        """Answer a request of a step body, which may run in another process."""
        await self._process.when_running()
        token = _SERVED_BY.set(self)
        try:
            if not self._is_started:
                self._is_started = True
                trio.lowlevel.add_instrument(self)
                self._tasks.start_soon(self._variables.run)
            answer = await self._answer(request)
        finally:
            _SERVED_BY.reset(token)
            self._process.poke()
        await self._process.when_running()
        return answer

    async def _answer(self, request: Request) -> Answer:
        try:
            validation.check_limits(request)
            if type(request.body) not in HANDLERS:
                self.refuse()
            return await self._service.answer(request)
        except FlowactorError as error:
            return rejection_of(error)
        except trio.TooSlowError:
            reason = self._service.explain_timeout(request.timeout_ms / 1000)
            return rejection_of(DeadlineExceeded(reason))

    def refuse(self) -> NoReturn:
        """Fail the request, and also the simulation, because the step may catch the error."""
        heap = self._cluster.heap
        heap.post(heap.now_ns, _fail_simulation)
        raise WorkflowMisuse(_NEEDS_NODE_DEPTH)


def _fail_simulation() -> NoReturn:
    raise CheckFailed("depth", _NEEDS_NODE_DEPTH)


class _NoStateFiles:
    """Takes the place of the SQLite files that some queries read."""

    def __init__(self, requests: StepRequests) -> None:
        self._requests: Final = requests

    @property
    def current(self) -> Any:
        self._requests.refuse()


@frozen
class _Peers:
    """``Peers`` whose relays are direct calls. Faults of the network do not affect them."""

    _cluster: ClusterContext

    async def relay(self, peer: NodeId, request: Request) -> Answer:
        serve = self._cluster.server_of(peer)
        if serve is None:
            raise Unavailable(f"node {peer} can answer this request, but is down")
        try:
            return await serve(evolve(request, hops=request.hops + 1))
        except ProcessDied:
            error = Unavailable(f"node {peer} died before it had answered")
            error.outcome_unknown = True
            raise error from None

    def connected(self, peer: NodeId) -> bool:
        return self._cluster.server_of(peer) is not None

    is_alive = connected
