"""The operations of the API. To add one, write its answer and list it here."""

import inspect
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from itertools import groupby
from typing import Final

from attrs import evolve, frozen
from starlette.types import ASGIApp

from flowactor.codec.json.schema import Schema, Schemas
from flowactor.limits import REQUEST_NUMBER_MAX
from flowactor.machine.requests import CONTROLS, RunControl
from flowactor.protocol.built_ins import role_for
from flowactor.security import Role
from flowactor.web.http_api import answers, events
from flowactor.web.http_api import parameters as p
from flowactor.web.http_api.exchange import Exchange
from flowactor.web.http_api.problems import JSON_TYPE
from flowactor.web.http_api.shapes import ended, having, named
from flowactor.workflow import App, HandlerKind
from flowactor.workflow.definition import HandlerDefinition, WorkflowDefinition
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.keyed.definition import ActorDefinition

PROMISE_PATH: Final = "/promises/{token}"
_FOLDERS: Final = {
    HandlerKind.UPDATE: "updates",
    HandlerKind.SIGNAL: "signals",
    HandlerKind.QUERY: "queries",
}

MakeSchema = Callable[[Schemas], Schema]
"""Schemas are made only when somebody asks for the document. ``{}`` allows any value."""


@frozen
class Operation:
    """A path of the API.

    Attributes:
        path: below the API's root.
        text: its documentation. The first paragraph is the summary.
        answer: returns the response.
        parameters: what it reads from the address and the headers.
        responses: the meaning and the schema of each successful status.
        body: the schema of its body. An operation with a body is a POST, and any other a GET.
        needs: the role of its callers.
        workflow_type: the type of workflow or actor that it belongs to, if any.
        media_type: of its successful responses.
    """

    path: str
    text: str
    answer: Callable[[Exchange], Awaitable[ASGIApp]]
    parameters: Sequence[p.Parameter]
    responses: Mapping[HTTPStatus, tuple[str, MakeSchema]]
    body: MakeSchema | None = None
    needs: Role = Role.READER
    workflow_type: str | None = None
    media_type: str = JSON_TYPE

    @property
    def method(self) -> str:
        return "GET" if self.body is None else "POST"


def operations_of(app: App) -> Iterator[Operation]:
    """The operations for each type of the app, and those that every app has."""
    # The definitions are sorted by type and version, so ``versions[-1]`` is the newest.
    for name, group in groupby(app.definitions, lambda definition: definition.name):
        versions = list(group)
        is_actor = isinstance(versions[-1], ActorDefinition)
        own = [_delete_actor(name)] if is_actor else _start_and_result(versions)
        for operation in (*own, *_handlers(versions)):
            path = f"/{'actors' if is_actor else 'workflows'}/{name}{operation.path}"
            yield evolve(operation, path=path, workflow_type=name)
    yield from _COMMON
    yield from map(_control, CONTROLS)


def _ok(meaning: str, shape: str) -> dict[HTTPStatus, tuple[str, MakeSchema]]:
    """Describe a 200 response whose schema has the name ``shape`` in ``shapes``."""
    return {HTTPStatus.OK: (meaning, lambda _: named(shape))}


def _text_of(*sources: object) -> str:
    """The docstrings that the sources have themselves."""
    return "\n\n".join(inspect.cleandoc(each.__doc__) for each in sources if each.__doc__)


def _arguments_of(signature: Signature) -> MakeSchema:
    return lambda schemas: schemas.of_arguments(signature.hints, signature.defaults)


_CHANGED: Final = _ok("Done. `changed` is false if there was nothing to do.", "Changed")


def _start_and_result(versions: Sequence[WorkflowDefinition]) -> list[Operation]:
    definition = versions[-1]
    name = definition.name
    run = definition.run
    start = Operation(
        "/start",
        f"Start a run of {name}.\n\n{_text_of(run.function) or _text_of(definition.cls)}",
        partial(answers.start, definition),
        (p.NEW_ID, *p.START_OPTIONS, p.IDEMPOTENCY_KEY, p.CONTEXT),
        {
            HTTPStatus.CREATED: ("The run was created.", lambda _: named("Started")),
            **_ok("The run existed already.", "Started"),
        },
        _arguments_of(run),
        role_for(name),
    )
    result = Operation(
        "/result",
        _text_of(answers.result),
        partial(answers.result, versions),
        (p.ID, p.RUN, p.RESULT_WAIT),
        {
            HTTPStatus.OK: ("The run has ended.", lambda made: ended(made.of_output(run.returns))),
            HTTPStatus.ACCEPTED: ("The run is still open.", lambda _: named("Open")),
        },
    )
    return [start, result]


def _handlers(versions: Sequence[WorkflowDefinition]) -> Iterator[Operation]:
    """Return an operation for each handler in any version, since old runs may still be open."""
    handlers: dict[tuple[HandlerKind, str], dict[int, HandlerDefinition]] = {}
    for each in versions:
        for handler in (*each.updates.values(), *each.signals.values(), *each.queries.values()):
            # Handlers with two leading underscores are internal, and get no route.
            if not handler.name.startswith("__"):
                handlers.setdefault((handler.kind, handler.name), {})[each.version] = handler
    return (_handler(versions[-1], by_version) for by_version in handlers.values())


def _handler(
    definition: WorkflowDefinition, versions: Mapping[int, HandlerDefinition]
) -> Operation:
    """Return the operation for one handler. Its newest version supplies the documentation."""
    handler = versions[max(versions)]
    kind = handler.kind
    returns = handler.signature.returns
    target = (p.KEY,) if isinstance(definition, ActorDefinition) else (p.ID, p.RUN)
    parameters_by_kind = {
        HandlerKind.SIGNAL: (p.IDEMPOTENCY_KEY,),
        HandlerKind.UPDATE: (p.IDEMPOTENCY_KEY, p.UPDATE_WAIT),
        HandlerKind.QUERY: (),
    }
    responses = _ok("The signal is recorded.", "Recorded")
    if kind is not HandlerKind.SIGNAL:
        responses[HTTPStatus.OK] = ("Its result.", lambda x: having(result=x.of_output(returns)))
    return Operation(
        f"/{_FOLDERS[kind]}/{handler.name}",
        _text_of(handler.function) or f"Call the {kind.value} {handler.name}.",
        partial(answers.call_handler, definition, versions),
        (*target, *parameters_by_kind[kind], p.CONTEXT),
        responses,
        _arguments_of(handler.signature),
        Role.READER if kind is HandlerKind.QUERY else Role.OPERATOR,
    )


def _delete_actor(name: str) -> Operation:
    return Operation(
        "/delete",
        _text_of(answers.delete_actor),
        partial(answers.delete_actor, name),
        (p.KEY,),
        _CHANGED,
        lambda schemas: schemas.of_arguments({}, {}),
        Role.OPERATOR,
    )


def _body_of_control(kind: type[RunControl], schemas: Schemas) -> Schema:
    body = schemas.of_arguments(*answers.fields_of(kind))
    for field in body["properties"].values():
        for choice in field.get("anyOf", [field]):
            if choice.get("type") == "integer":
                # Nodes check the numbers of a request in ``protocol.validation``, which allows -1.
                choice.update(minimum=-1, maximum=REQUEST_NUMBER_MAX)
    return body


def _control(kind: type[RunControl]) -> Operation:
    """Return the operation for an operator's request, such as cancel or pause."""
    return Operation(
        f"/run/{kind.command}",
        _text_of(kind),
        partial(answers.control, kind),
        (p.ANY_ID, p.RUN),
        _CHANGED,
        partial(_body_of_control, kind),
        kind.needs,
    )


_COMMON: Final = (
    Operation(
        "/runs",
        _text_of(answers.list_runs),
        answers.list_runs,
        (p.SEARCH, p.LIMIT, p.PAGE),
        _ok("A page of runs.", "Runs"),
    ),
    Operation(
        "/run",
        _text_of(answers.show_run),
        answers.show_run,
        (p.ANY_ID, p.RUN),
        _ok("The run, with the same fields as in `flowactor show --json`.", "RunDetails"),
    ),
    Operation(
        "/stream",
        _text_of(events.stream),
        events.stream,
        (p.ANY_ID, p.RUN, p.STREAM, p.AFTER, p.FOLLOW, p.LAST_EVENT),
        {HTTPStatus.OK: ("The events.", lambda _: {})},
        media_type=events.EVENTS_TYPE,
    ),
    Operation(
        PROMISE_PATH,
        _text_of(answers.resolve),
        answers.resolve,
        (p.TOKEN,),
        _CHANGED,
        lambda _: {},
        Role.OPERATOR,
    ),
)
