"""The calls that a visitor can make through a form: a start, a signal, an update, a query, or the
answer to a promise. Each can be sent with converted arguments, or as JSON if its type is unknown.

A ``Run`` is a pair of a workflow id and a run id. In a redirect, ``did`` selects the confirmation
on the run's page: ``start:1`` means that the call took effect, and ``start:`` that it had none.

``attach_context`` adds the caller's ``fa.context`` to a payload.
"""

from collections.abc import Mapping
from typing import Any, Protocol

from attrs import frozen
from starlette.responses import Response

from flowactor.client.calls.encoded import EncodedCalls, Run
from flowactor.codec.payloads import api as payloads
from flowactor.errors import AlreadyExists
from flowactor.machine.interaction.promises import parse_token
from flowactor.protocol.call_types import START, ReadCallType, ReadPromiseType
from flowactor.web.actions import SIGNAL, UPDATE_SECONDS
from flowactor.web.visit import Visit
from flowactor.workflow import Call, HandlerKind, attach_context

Arguments = bytes | str
"""A payload that a node has converted, or else JSON as the command line takes it."""


@frozen
class CallResult:
    """The result of an update or a query, as a payload."""

    payload: bytes


class FormCall(Protocol):
    """The call that a form sends."""

    def type_request(self, arguments: str, /) -> ReadCallType | ReadPromiseType:
        """The request for its type, which also converts ``arguments``."""

    async def send(
        self, visit: Visit, arguments: Arguments, options: Mapping[str, Any], /
    ) -> Response | CallResult:
        """Make the call."""


@frozen
class StartCall:
    """Starts a run. Version 0 is the newest."""

    workflow_type: str
    version: int

    def type_request(self, arguments: str, /) -> ReadCallType:
        return ReadCallType(self.workflow_type, self.version, START, "", arguments)

    async def send(
        self, visit: Visit, arguments: Arguments, options: Mapping[str, Any], /
    ) -> Response:
        others = {name: value for name, value in options.items() if name != "id"}
        workflow_id = options.get("id") or f"{self.workflow_type:.100}-{visit.submission:.16}"
        try:
            if isinstance(arguments, str):
                started = await visit.client.start_json(
                    self.workflow_type, arguments, id=workflow_id, version=self.version, **others
                )
            else:
                call = Call(self.workflow_type, attach_context(arguments), Any, self.version)
                started = await EncodedCalls(visit.client).start(call, workflow_id, others)
        except AlreadyExists:
            if options.get("id"):
                raise
            # The same form was sent twice, and a default such as ``uuid4`` has changed the input.
            return visit.redirect("/run", id=workflow_id, did="start:1")
        # A run with a generated id can only have been started by this form.
        is_started_here = started.created or not options.get("id")
        did = "start:1" if is_started_here else "start:"
        return visit.redirect("/run", id=workflow_id, run=started.run_id, did=did)


@frozen
class HandlerCall:
    """Calls a signal, an update or a query of a run or an actor."""

    workflow_type: str
    version: int
    run: Run
    kind: HandlerKind
    name: str

    def type_request(self, arguments: str, /) -> ReadCallType:
        return ReadCallType(self.workflow_type, self.version, self.kind.value, self.name, arguments)

    async def send(
        self, visit: Visit, arguments: Arguments, options: Mapping[str, Any], /
    ) -> Response | CallResult:
        run = self.run
        name = options.get("name", self.name)
        if "key" in options:  # the key of an actor
            # An empty run id selects the current run.
            run = (visit.client.get_actor(self.workflow_type, options["key"]).id, "")
        if self.kind is HandlerKind.SIGNAL:
            return await _signal(visit, run, name, arguments)
        update_id = visit.submission
        if isinstance(arguments, bytes):
            calls = EncodedCalls(visit.client)
            arguments = attach_context(arguments)
            if self.kind is HandlerKind.QUERY:
                return CallResult(await calls.query(run, name, arguments))
            return CallResult(await calls.update(run, name, arguments, update_id, UPDATE_SECONDS))
        handle = visit.client.get_handle(*run)
        if self.kind is HandlerKind.QUERY:
            value = await handle.query_json(name, arguments)
        else:
            value = await handle.update_json(name, arguments, id=update_id, timeout=UPDATE_SECONDS)
        return CallResult(payloads.encode_exact(value, Any, f"result of {name}"))


async def _signal(visit: Visit, run: Run, name: str, arguments: Arguments) -> Response:
    if isinstance(arguments, str):
        await visit.client.get_handle(*run).signal_json(name, arguments)
    else:
        await EncodedCalls(visit.client).signal(run, name, attach_context(arguments), None)
    workflow_id, run_id = run
    return visit.redirect("/run", id=workflow_id, run=run_id, did=f"{SIGNAL.name}:1")


@frozen
class PromiseCall:
    """Resolves a promise."""

    run: Run
    token: str

    def type_request(self, arguments: str, /) -> ReadPromiseType:
        # A token consists of a workflow id and the promise's key.
        return ReadPromiseType(*self.run, parse_token(self.token)[1], arguments)

    async def send(
        self, visit: Visit, arguments: Arguments, _options: Mapping[str, Any], /
    ) -> Response:
        if isinstance(arguments, str):
            changed = await visit.client.resolve_json(self.token, arguments)
        else:
            key = parse_token(self.token)[1]
            changed = await EncodedCalls(visit.client).resolve(self.run, key, arguments)
        return self.answered(visit, changed=changed)

    def answered(self, visit: Visit, *, changed: bool) -> Response:
        """Go back to the page of the run."""
        did = f"promise:{'1' if changed else ''}"
        workflow_id, run_id = self.run
        return visit.redirect("/run", id=workflow_id, run=run_id, did=did)
