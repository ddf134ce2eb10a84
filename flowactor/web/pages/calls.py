"""The pages that start a run, call a signal, an update or a query, and answer a promise.

``open_form`` builds a form and submits it on a POST. It returns the form to show, or the response
after a successful call. The dashboard asks a node for the handlers of a type. If no node can tell,
``unknown`` has the reason, and the user types the handler's name.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import anyio
from starlette.responses import Response

from flowactor.client.calls.encoded import EncodedCalls, Run
from flowactor.codec.json.schema import Schema
from flowactor.errors import FlowactorError, Forbidden, InvalidInput, NotFound, PromiseRejected
from flowactor.identity import ACTOR_VERSION, BACKUP_TYPE, BUILT_IN_TYPES
from flowactor.protocol.call_types import ReadCallType
from flowactor.protocol.run_views import RunView
from flowactor.security import Role
from flowactor.web.actions import SIGNAL, UPDATE
from flowactor.web.call_form import is_type_unknown, open_form
from flowactor.web.calls import HandlerCall, PromiseCall, StartCall
from flowactor.web.http_api.parameters import START_OPTIONS
from flowactor.web.panels import RunPageData
from flowactor.web.typed_forms.scalars import QUIET
from flowactor.web.visit import Visit
from flowactor.workflow import HandlerKind

_NEEDS: Final = {"update": UPDATE.needs, "signal": SIGNAL.needs, "query": Role.READER}
"""The kinds of handlers in the order of the page, and the role that may call each."""
_HANDLERS_SECONDS: Final = 1.0
"""How long the page of a run waits for the list of its handlers."""
_NAME: Final[Schema] = {"type": "string", "minLength": 1, QUIET: True}
_KEY_TEXT: Final = "An update or a signal creates the actor if it does not exist yet."
_START_OPTIONS: Final[Schema] = {
    "properties": {
        "id": _NAME | {"title": "Workflow id", "description": "Leave it empty for a random id."},
        "if_closed": {
            "type": "string",
            "enum": ["retry", "replace"],
            "title": "If a closed run has this id",
            "description": (
                "Choose retry to start again unless that run has completed, or replace to start"
                " again in any case."
            ),
            QUIET: True,
        },
        **{
            each.name: {**each.schema, "description": each.description, QUIET: True}
            for each in START_OPTIONS
            if not each.name.startswith("if_")
        },
    }
}


async def start(visit: Visit) -> Response:
    """The types that can be started, or the form for one of them."""
    await visit.require(Role.OPERATOR, "start")
    name = visit.asked("type")
    types = await _types(visit)
    if not name:
        return visit.page("calls/types.html", types=types)
    if types.get(name) == [ACTOR_VERSION]:
        return visit.redirect("/call", actor=name)
    call = StartCall(name, visit.number("version"))
    form = await open_form(visit, call, _START_OPTIONS)
    if isinstance(form, Response):
        return form
    return form.page("calls/start.html", name=name, versions=types.get(name, ()))


async def _types(visit: Visit) -> dict[str, list[int]]:
    """The versions of each type that the visitor may act on, newest first."""
    versions: dict[str, set[int]] = {}
    for node in (await visit.client.cluster.view()).nodes:
        # A node lists its types as "Order v2" or "Cart actor".
        for name, _, version in (each.rpartition(" ") for each in node.workflows):
            is_user_defined = name not in BUILT_IN_TYPES and name != BACKUP_TYPE
            if is_user_defined and visit.user.may(Role.OPERATOR, name):
                number = ACTOR_VERSION if version == "actor" else int(version[1:])
                versions.setdefault(name, set()).add(number)
    return {name: sorted(versions[name], reverse=True) for name in sorted(versions, key=str.lower)}


async def handlers_of(visit: Visit, run: RunView) -> Sequence[tuple[str, str]] | None:
    """The kind and the name of each handler of a run, or None if they are unknown."""
    # The page must not wait for a node that has the code, or fail because of its buttons.
    with anyio.move_on_after(_HANDLERS_SECONDS), suppress(Forbidden, NotFound):
        handlers, unknown = await _handlers(visit, run.workflow_type, run.version)
        return None if unknown else handlers
    return None


def kinds_of(page: RunPageData) -> list[str]:
    """The kinds of handlers that the visitor can call on a run, for the buttons on its page."""
    run = page.run
    handlers = page.handlers
    kinds = _allowed_kinds(page.visit, run.workflow_type, is_open=run.status.is_open)
    return [kind for kind in kinds if handlers is None or kind in dict(handlers)]


def _allowed_kinds(visit: Visit, workflow_type: str, *, is_open: bool) -> list[str]:
    allowed = (kind for kind, role in _NEEDS.items() if visit.user.may(role, workflow_type))
    return [kind for kind in allowed if is_open or kind == "query"]


async def _handlers(
    visit: Visit, workflow_type: str, version: int
) -> tuple[Sequence[tuple[str, str]], str]:
    """The kind and the name of each handler, or else the reason why they are unknown."""
    try:
        found = await EncodedCalls(visit.client).type_of(ReadCallType(workflow_type, version))
    except FlowactorError as error:
        if not is_type_unknown(error):
            raise
        return (), str(error)
    if found.version != version:
        raise NotFound(f"{workflow_type} is a workflow, not an actor")
    return found.handlers, ""


async def call_handler(visit: Visit) -> Response:
    """The form for a handler of a run, or of an actor that need not exist yet."""
    if not await visit.may_read_values():
        await visit.require(Role.OPERATOR, "a call in a cluster that encrypts values")
    actor = visit.asked("actor")
    run = None
    if not actor:
        run = await visit.client.get_handle(visit.asked("id"), visit.asked("run")).describe()
    workflow_type, version = (run.workflow_type, run.version) if run else (actor, ACTOR_VERSION)
    kinds = _allowed_kinds(visit, workflow_type, is_open=run is None or run.status.is_open)
    handlers, unknown = await _handlers(visit, workflow_type, version)
    if unknown:
        menu = [(kind, "") for kind in kinds]
    else:
        menu = [(kind, name) for kind, name in handlers if kind in kinds]
    kind = visit.asked("kind") or next((each for each, _ in menu), "query")
    if kind not in _NEEDS:
        raise InvalidInput(f"kind in the address must be update, signal or query, not {kind!r:.40}")
    await visit.require(_NEEDS[kind], kind)
    name = visit.asked("name") or next((each for of, each in handlers if of == kind), "")
    # The fields besides the arguments: the actor's key, and the handler's name if it is unknown.
    options: Schema = {} if run else {"key": _NAME | {"description": _KEY_TEXT}}
    # The inputs of these fields have the prefix "option.". A submitted name keeps its field, even
    # if the handlers have become known since the form was shown.
    if "option.name" in visit.form or (unknown and not name):
        options["name"] = _NAME | {"title": f"Name of the {kind}"}
    elif not name:
        raise NotFound(f"{workflow_type} has no {kind} handlers")
    # An actor has no target yet, because its key comes from the form.
    target: Run = (run.workflow_id, run.run_id) if run else ("", "")
    call = HandlerCall(workflow_type, version, target, HandlerKind(kind), name)
    form = await open_form(visit, call, {"properties": options, "required": [*options]}, unknown)
    if isinstance(form, Response):
        return form
    key = visit.form.get("option.key", visit.asked("key"))
    if run is None:
        key_field = form.options.children[0]
        key_field.text = key
    recipient = {"id": run.workflow_id, "run": run.run_id} if run else {"actor": actor, "key": key}
    return form.page(
        "calls/handler.html", run=run, calls=menu, kind=kind, name=name, recipient=recipient
    )


async def answer(visit: Visit) -> Response:
    """The forms that resolve and reject a promise. The address has only the start of its token."""
    await visit.require(Role.OPERATOR, "resolve")
    run = await visit.client.get_handle(visit.asked("id"), visit.asked("run")).describe()
    prefix = visit.asked("promise")
    promises = [each for each in run.calls.promises if each.token.startswith(prefix)]
    if not prefix or len(promises) != 1:
        return visit.redirect("/run", id=run.workflow_id, run=run.run_id, did="promise:closed")
    call = PromiseCall((run.workflow_id, run.run_id), promises[0].token)
    if visit.form.get("answer") == "reject":
        error = PromiseRejected(visit.form.get("reason", "").strip() or "rejected")
        return call.answered(visit, changed=await visit.client.reject(call.token, error))
    form = await open_form(visit, call)
    if isinstance(form, Response):
        return form
    return form.page("calls/promise.html", run=run, promise=promises[0])
