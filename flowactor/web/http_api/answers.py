"""The functions that answer requests. Some docstrings are part of the OpenAPI document.

An ``Exchange`` is a request whose caller and parameters have been checked. ``exchange[parameter]``
is a parameter's value, and ``arguments`` and ``named`` validate and convert the JSON body. The
body's fingerprint reveals an idempotency key that is reused with other arguments.

A sequence of ``versions`` is sorted, so its last item is the newest. A ``Run`` is (workflow id, run
id), and an empty run id means the current run of that workflow id.
"""

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from http import HTTPStatus
from typing import Any

import attrs
from starlette.responses import Response

from flowactor.client.calls.encoded import Run
from flowactor.client.calls.results import check_readable
from flowactor.client.streams import POLL_SECONDS
from flowactor.client.views import runs as views
from flowactor.codec.json.api import result_to_api_json
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput, NotFound, Refused, UnencodableValue
from flowactor.machine.interaction.promises import parse_token
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests import RunControl
from flowactor.protocol.refusal_kinds import is_endless_actor
from flowactor.protocol.run_views import RunView
from flowactor.protocol.selection import ListPlace
from flowactor.web.http_api import parameters
from flowactor.web.http_api.exchange import Exchange
from flowactor.web.http_api.problems import ParameterConflict, json_response, readable_json
from flowactor.workflow import Call, HandlerKind, actor_id
from flowactor.workflow.definition import HandlerDefinition, WorkflowDefinition
from flowactor.workflow.keyed.definition import ActorDefinition


async def start(definition: WorkflowDefinition, exchange: Exchange) -> Response:
    """Start a run of this version."""
    call = Call(definition.name, await exchange.arguments(definition.run), Any, definition.version)
    options = {each.name: exchange[each] for each in parameters.START_OPTIONS}
    for name in ("key", "priority"):
        if options[name] is not None and options["queue"] is None:
            raise ParameterConflict(f"the parameter {name} needs the parameter queue")
    workflow_id, key = exchange[parameters.NEW_ID], exchange[parameters.IDEMPOTENCY_KEY]
    # Derive the id from the key, so that a repeated request finds the same run. Changing this
    # formula would start a second run for a request that is repeated across an upgrade.
    if key and not workflow_id:
        digest = blake2b(f"{definition.name}\n{key}".encode(), digest_size=16).hexdigest()
        workflow_id = f"{definition.name:.100}-{digest}"
    fingerprint = await exchange.fingerprint() if workflow_id else b""
    started = await exchange.calls.start(call, workflow_id, options, key, fingerprint)
    status = HTTPStatus.CREATED if started.created else HTTPStatus.OK
    return json_response(views.started(started), status)


async def result(versions: Sequence[WorkflowDefinition], exchange: Exchange) -> Response:
    """Get the result of a run, or wait for it."""
    view = await _run_of_type(versions[-1].name, exchange)
    definition = next((x for x in versions if x.version == view.version), versions[-1])
    run = (view.workflow_id, view.run_id)
    seconds_left = exchange[parameters.RESULT_WAIT]
    ended = await exchange.calls.status(run, min(seconds_left, POLL_SECONDS))
    while ended.status.is_open and (seconds_left := seconds_left - POLL_SECONDS) > 0:
        ended = await exchange.calls.status(run, min(seconds_left, POLL_SECONDS))
    check_readable(ended)
    # The result is converted separately, with the return type of the run's version.
    shown = views.ended(view.workflow_id, attrs.evolve(ended, result=b""))
    status = HTTPStatus.ACCEPTED if ended.status.is_open else HTTPStatus.OK
    return json_response(
        shown | {"result": result_to_api_json(ended.result, definition.run.returns)}, status
    )


async def _run_of_type(workflow_type: str, exchange: Exchange) -> RunView:
    """Describe the run that a request names, and check its type. Otherwise the route of one type
    could call a handler with the same name on a run of another type.
    """
    handle = exchange.client.get_handle(exchange[parameters.ID], exchange[parameters.RUN])
    view = await handle.describe()
    if view.workflow_type != workflow_type:
        raise NotFound(f"{handle.id!r} is a run of {view.workflow_type}, not of {workflow_type}")
    return view


async def call_handler(
    definition: WorkflowDefinition, versions: Mapping[int, HandlerDefinition], exchange: Exchange
) -> Response:
    """Call a signal, an update or a query. ``versions`` has its definition in each version."""
    handler = versions[max(versions)]
    run: Run
    if isinstance(definition, ActorDefinition):
        run = (actor_id(definition.name, exchange[parameters.KEY]), "")
    else:
        try:
            view = await _run_of_type(definition.name, exchange)
        except NotFound:
            await exchange.arguments(handler.signature)  # a wrong body is reported first
            raise
        run = (view.workflow_id, view.run_id)
        handler = versions.get(view.version, handler)
    arguments = await exchange.arguments(handler.signature)
    calls = exchange.calls
    key = exchange[parameters.IDEMPOTENCY_KEY]
    fingerprint = await exchange.fingerprint() if key else b""
    if handler.kind is HandlerKind.SIGNAL:
        await calls.signal(run, handler.name, arguments, key, fingerprint)
        return json_response({"id": run[0]})
    if handler.kind is HandlerKind.UPDATE:
        seconds = exchange[parameters.UPDATE_WAIT]
        value = await calls.update(run, handler.name, arguments, key, seconds, fingerprint)
    else:
        value = await calls.query(run, handler.name, arguments)
    try:
        return json_response({"result": result_to_api_json(value, handler.signature.returns)})
    except UnencodableValue as error:
        error.outcome_unknown = handler.kind is HandlerKind.UPDATE  # it has been applied
        raise


async def delete_actor(actor_type: str, exchange: Exchange) -> Response:
    """Delete the state and the reminders of an actor, after its earlier messages."""
    exchange.named({}, {}, "delete")
    actor = exchange.client.get_actor(actor_type, exchange[parameters.KEY])
    return json_response({"id": actor.id, "changed": await actor.delete()})


def fields_of(kind: type[RunControl]) -> tuple[dict[str, Any], dict[str, Any]]:
    """The types and the defaults of what a control takes besides its run."""
    fields = [each for each in attrs.fields(kind) if each.name not in ("workflow_id", "run_id")]
    defaults = {each.name: "" if each.default is attrs.NOTHING else each.default for each in fields}
    return {each.name: each.type for each in fields}, defaults


async def control(kind: type[RunControl], exchange: Exchange) -> Response:
    """Cancel a run, pause it, and so on."""
    hints, defaults = fields_of(kind)
    given = exchange.named(hints, defaults, kind.command)
    payloads.encode_exact(given, Any, kind.command)  # refuses invalid Unicode
    handle = exchange.client.get_handle(exchange[parameters.ANY_ID], exchange[parameters.RUN])
    try:
        changed = await handle.control(kind, **defaults | given)
    except InvalidInput as error:
        if is_endless_actor(error, handle.id):  # the request itself is valid
            raise Refused(str(error)) from None
        raise
    return json_response({"id": handle.id, "changed": changed})


async def show_run(exchange: Exchange) -> Response:
    """Get the status of a run or an actor, and what it is waiting for."""
    handle = exchange.client.get_handle(exchange[parameters.ANY_ID], exchange[parameters.RUN])
    view = await handle.describe()
    failure = None
    if view.status is RunStatus.FAILED:
        failure = (await exchange.calls.status((view.workflow_id, view.run_id), 0)).failure
    variables = {name: readable_json(value) for name, value in view.variables}
    return json_response(views.run_in_full(view, failure) | {"variables": variables})


async def list_runs(exchange: Exchange) -> Response:
    """List runs, newest first."""
    after = None
    limit = exchange[parameters.LIMIT]
    if text := exchange[parameters.PAGE]:
        started_ns, run_id, workflow_id = text.split(":", 2)
        after = ListPlace(int(started_ns), workflow_id, run_id)
    found = await exchange.client.search(exchange[parameters.SEARCH]).page(limit, after=after)
    last = found.runs[-1] if len(found.runs) == limit else None
    return json_response(
        {
            "runs": [views.run(run) for run in found.runs],
            "total": found.total,
            "next": last and f"{last.started_ns}:{last.run_id}:{last.workflow_id}",
        }
    )


async def resolve(exchange: Exchange) -> Response:
    """Resolve a promise. The body is its value. Only the first answer counts."""
    token = exchange[parameters.TOKEN]
    try:
        workflow_id, _ = parse_token(token)
    except InvalidInput as error:
        raise NotFound(str(error)) from None
    changed = await exchange.client.resolve_json(token, exchange.body or "null")
    return json_response({"id": workflow_id, "changed": changed})
