"""Starts many runs of one group with a single task, for the relay of an outbox.

A task, a cancel scope and a trip to the workflow thread for each start would cost more than the
state machine's work. Each start remains an operation of its own, with its own sequence number, and
all of them are proposed at once, so they share a log entry. Other nodes see nothing new.

This handles only the usual outcome. For anything else, such as a conflict, missing code or a moved
hash slot, the client repeats that request in the ordinary way (``runs.start``). Its session keeps
the repetition from being applied twice.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from attrs import define

from flowactor.cluster.group.proposals import PendingOperation
from flowactor.cluster.service import runs
from flowactor.cluster.service.context import RequestContext, leave_admission, rejection_of
from flowactor.errors import FlowactorError, Unavailable
from flowactor.machine.entries import ClientOperation
from flowactor.machine.replies import Rejected, Started
from flowactor.machine.requests import StartRun
from flowactor.protocol.requests import Answer, Request
from flowactor.workflow import WorkflowDefinition
from flowactor.workflow.engine.plain_types import has_plain_types

_CHECKS_AT_ONCE: Final = 32
"""Other runs wait while the workflow thread validates this many starts."""
_UNKNOWN: Final = Rejected(
    Unavailable.__name__, "the outcome of this start is not known yet", outcome_unknown=True
)


@define(eq=False)
class BatchedStart:
    """A small start in a batch.

    Attributes:
        body: the body of the request.
        answer: what the client may assume if the batch ends now. None means that nothing has been
            applied, and that the request needs the ordinary way.
    """

    request: Request
    body: StartRun
    answer: Answer | None = None


async def start_together(context: RequestContext, starts: Sequence[BatchedStart]) -> None:
    """Start these runs in their order, and set their answers."""
    checked = await _checked(context, starts)
    await context.leases.announced()
    operations = dict[BatchedStart, ClientOperation]()
    for start, body in checked.items():
        with suppress(FlowactorError):
            ready = await runs.ready_for_log(context, body)
            operations[start] = await context.operation_for(start.request, ready)
    started = await _commit(context, operations)
    leave_admission()
    queues = set[str]()
    for start, reply in started.items():
        refusal = await context.until_known(reply.workflow_id, queues) if start.body.place else None
        start.answer = refusal or reply


async def _checked(
    context: RequestContext, starts: Sequence[BatchedStart]
) -> dict[BatchedStart, StartRun]:
    """Validate the starts whose code this node has, and return the valid ones."""
    known = list[tuple[BatchedStart, WorkflowDefinition]]()
    for start in starts:
        name = start.body.workflow_type
        with suppress(FlowactorError):
            version = start.body.version or await context.newest_version(name)
            if definition := context.app.find(name, version):
                known.append((start, definition))
    checked = dict[BatchedStart, StartRun]()
    for first in range(0, len(known), _CHECKS_AT_ONCE):
        some = known[first : first + _CHECKS_AT_ONCE]
        checks = [runs.start_check(context, start.body, definition) for start, definition in some]
        check_all = partial(_results_of, checks)
        with suppress(FlowactorError):
            is_quick = all(has_plain_types(definition.run) for _, definition in some)
            bodies = check_all() if is_quick else await context.code.call(check_all)
            checked |= {start: body for (start, _), body in zip(some, bodies, strict=True) if body}
    return checked


def _results_of(checks: Sequence[runs.StartCheck]) -> list[StartRun | None]:
    results: list[StartRun | None] = [None] * len(checks)
    for index, check in enumerate(checks):
        with suppress(FlowactorError):
            results[index] = check()
    return results


async def _commit(
    context: RequestContext, operations: dict[BatchedStart, ClientOperation]
) -> dict[BatchedStart, Started]:
    """Propose the operations, and return the replies of the successful ones."""
    asked = dict[BatchedStart, PendingOperation]()
    started = dict[BatchedStart, Started]()
    try:
        with suppress(FlowactorError):  # the group's mailbox is full
            for start, operation in operations.items():
                asked[start] = context.group.ask(operation, start.request.timeout_ms / 1000)
                start.answer = _UNKNOWN
        for start, pending in asked.items():
            promise = pending.promise
            try:
                reply = promise.result() if promise.done else await promise.wait()
            except FlowactorError as error:
                reply = rejection_of(error)
            if isinstance(reply, Started):
                started[start] = reply
            elif not (isinstance(reply, Rejected) and reply.outcome_unknown):
                start.answer = None
    finally:
        for start, pending in asked.items():
            context.group.leave(operations[start], pending)
    return started
