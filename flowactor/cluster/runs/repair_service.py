"""Checks and starts forks."""

from functools import partial

from attrs import evolve, frozen

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.protocol import validation
from flowactor.cluster.protocol.requests import Answer, Request
from flowactor.cluster.runs.call_service import ServiceParts
from flowactor.cluster.runs.trio_isolation import without_trio
from flowactor.cluster.user_code import UserCode
from flowactor.errors import DeterminismViolation
from flowactor.identity import NodeId
from flowactor.machine.requests import ForkRun
from flowactor.machine.start_policy import StartPolicy
from flowactor.workflow import Activated, App, RunInfo, WorkflowDefinition, replay

__all__ = ["RepairService"]


@frozen
class RepairService:
    """The part of a ``GroupService`` that answers these requests."""

    _node: NodeId
    _app: App
    _group: ExecutionGroup
    _code: UserCode
    _parts: ServiceParts

    async def answer(self, request: Request, body: ForkRun) -> Answer:
        """Return the answer."""
        await self._parts.announced()
        validation.check_level(body, self._group.machine.level, self._group.name)
        return body.malformed() or await self._fork(request, body)

    async def _fork(self, request: Request, fork: ForkRun) -> Answer:
        """A fork whose code disagrees with its history would take the id only to be parked."""
        code = (fork.start.workflow_type, fork.start.version)
        definition = self._app.find(*code)
        if definition is None:
            return await self._parts.relay(request, *code, NodeId(0))
        validation.check_startable(definition, fork.start.filing)
        await self._code.call(partial(_replay, definition, fork))
        start = evolve(fork.start, origin=NodeId(0), policy=StartPolicy(place=fork.start.place))
        return await self._parts.change(request, evolve(fork, start=start))


def _replay(definition: WorkflowDefinition, fork: ForkRun) -> None:
    origin = fork.plan.origin
    info = RunInfo(origin.workflow_id, origin.run_id, definition.name, definition.version, 0)
    kept = (
        Activated(one.now_ns, one.events, one.commands, one.last_turn) for one in fork.plan.kept
    )
    try:
        replay(definition, info, kept, without_trio).close()
    except DeterminismViolation as error:
        advice = "the code differs in what the fork would keep: fork before an earlier step"
        raise DeterminismViolation(f"{advice}. {error}") from None
