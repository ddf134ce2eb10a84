"""Tells callers the declared types of calls and promises, and converts their JSON to those types.

Nothing here is replicated, so during an upgrade only the nodes that a request passes through must
support it. A node that lacks the workflow's code relays the request to a node that has it.
"""

import inspect
from functools import lru_cache, partial
from typing import Any, Final

from flowactor.cluster.service.context import RequestContext
from flowactor.codec import records
from flowactor.codec.json.typed_input import TypedInput, typed_input
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput, NotFound
from flowactor.protocol import validation
from flowactor.protocol.call_types import START, CallType, ReadCallType, ReadPromiseType
from flowactor.protocol.requests import Answer, Request
from flowactor.workflow import HandlerKind, Signature
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.engine.prechecks import PRECHECK, DescribePromise


async def read_call_type(context: RequestContext, request: Request, body: ReadCallType) -> Answer:
    """List the handlers of a workflow or an actor, and describe the arguments of one call."""
    version = body.version or await context.newest_version(body.workflow_type)
    definition = context.app.find(body.workflow_type, version)
    if definition is None:
        return await context.relay(request, body.workflow_type, version)
    every = (*definition.updates.values(), *definition.signals.values())
    handlers = tuple(
        (each.kind.value, each.name)
        for each in (*every, *definition.queries.values())
        if not each.name.startswith("__")
    )
    if not body.kind:
        return CallType(version, handlers)
    signature, text = _call_of(definition, body.kind, body.name)
    convert = partial(_input_of, signature, body.arguments)
    # This may call users' classes, so it runs in the thread for workflow code.
    found = await context.code.call(convert if body.arguments else partial(_type_of, signature))
    return CallType(version, handlers, inspect.cleandoc(text or ""), found)


def _call_of(definition: WorkflowDefinition, kind: str, name: str) -> tuple[Signature, str | None]:
    """The signature and the docstring of a call."""
    if kind == START:
        validation.check_startable(definition, None)
        return definition.run, definition.run.function.__doc__ or definition.cls.__doc__
    finders = {
        HandlerKind.SIGNAL.value: definition.signal_named,
        HandlerKind.UPDATE.value: definition.update_named,
        HandlerKind.QUERY.value: definition.query_named,
    }
    if kind not in finders:
        raise InvalidInput(f"the kind of a call is {START}, {', '.join(finders)}, not {kind!r:.80}")
    handler = finders[kind](name)
    return handler.signature, handler.function.__doc__


@lru_cache(256)
def _type_of(signature: Signature) -> TypedInput:
    """Describe a signature's input.

    This is cached because building the schema of a nested model blocks workflows for tens of
    milliseconds.
    """
    return _input_of(signature, "")


def _input_of(signature: Signature, text: str) -> TypedInput:
    """Convert the JSON arguments in ``text``, or return their schema if ``text`` is empty."""

    def encode(values: dict[str, Any]) -> bytes:
        return payloads.for_request(signature.encode, (), values)

    return typed_input(signature.hints, signature.defaults, text, encode)


async def read_promise_type(
    context: RequestContext, request: Request, body: ReadPromiseType
) -> Answer:
    """Describe the type of the value that a promise waits for, or convert JSON to that type.

    This asks the run's interpreter, preferably on the node that owns the run. The history has only
    the name of the type, which may be ambiguous, and the code may have computed the type.
    """
    await context.barrier(request)
    run = context.find(body.workflow_id, body.run_id)
    if not context.has_promise(run, body.key):
        raise NotFound(f"run {run.workflow_id!r} does not wait for this promise")
    run = await context.wake(request, run)
    if context.may_relay(request, run.owner):
        return await context.relay(request, run.workflow_type, run.version, (run.owner,))
    if context.app.find(run.workflow_type, run.version) is None:
        return await context.relay(request, run.workflow_type, run.version)
    # ``PRECHECK`` is a reserved query name, which flowactor answers instead of the user's code.
    check = records.encode(DescribePromise(body.key, body.arguments))
    found = records.decode(await context.run_actors.query(run.run_id, PRECHECK, check))
    return CallType(run.version, input=found)


HANDLERS: Final = (read_call_type, read_promise_type)
