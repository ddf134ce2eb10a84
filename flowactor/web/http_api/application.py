"""The ASGI application: checks the caller and the request, and lets an operation answer.

An ``Operation`` is one route of the API. ``Api._answer`` takes a request through these stages: find
its operation, authorize the caller, read the parameters and the body, and call the operation.
Errors become the JSON responses in ``problems``. The *document* is the OpenAPI description.

Two kinds of token occur here. A login token identifies a caller. The token of a promise is the last
part of ``PROMISE_PATH``, and lets a webhook resolve that promise without a login.
"""

import logging
import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import aclosing, suppress
from functools import lru_cache, partial
from typing import Any, Final, TypeVar

import anyio
from starlette.requests import ClientDisconnect, Request
from starlette.routing import Mount
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from flowactor._support.text import decode_text
from flowactor.client import Client
from flowactor.codec.payloads.api import parse_json
from flowactor.codec.payloads.context import blob_advice
from flowactor.errors import (
    AlreadyClosed,
    FlowactorError,
    Forbidden,
    InternalError,
    InvalidInput,
    MalformedDataError,
    NotFound,
    WorldError,
)
from flowactor.limits import API_BODY_BYTES_MAX, NAME_BYTES_MAX
from flowactor.machine.interaction.promises import parse_token
from flowactor.observability.events import AccountRefused
from flowactor.security import Account, Role
from flowactor.security.tokens import without_tokens
from flowactor.web.guard import has_own_origin
from flowactor.web.http_api import problems
from flowactor.web.http_api.document import document_of
from flowactor.web.http_api.exchange import Exchange
from flowactor.web.http_api.operations import PROMISE_PATH, Operation, operations_of
from flowactor.web.http_api.parameters import CONTEXT, TOKEN, refuse_unknown
from flowactor.web.request_input import check_address, read_body
from flowactor.web.revocation import RightsLost, while_allowed
from flowactor.web.visitors import ANYBODY, TrustedVisitors, Visitors, remote_of
from flowactor.workflow import App
from flowactor.workflow.contexts import context, current_context, in_context

T = TypeVar("T")

_log: Final = logging.getLogger("flowactor.web")
_DOCUMENT_PATH: Final = "/openapi.json"
_WEBHOOK: Final = Account("webhook", Role.OPERATOR)
"""Whoever has the token of a promise. It is used for that one route."""
_UNKNOWN: Final = "there is no promise with this token, or its run has ended"
_DOCUMENTS_MAX: Final = 16
_DISCARD_SECONDS: Final = 2


class Api:
    """The HTTP API of an app, for Trio and asyncio.

    Args:
        visitors: identifies callers, and has a client with the rights of each.
        app: its workflows and actors get routes.
        webhooks: the token of a promise is enough to resolve it.
        origins: other sites whose pages may call the API.
    """

    def __init__(
        self, visitors: Visitors, app: App, *, webhooks: bool = False, origins: Collection[str] = ()
    ) -> None:
        self._visitors: Final = visitors
        # True inside the user's own web app, and False if a node serves the API.
        self._is_mounted: Final = isinstance(visitors, TrustedVisitors)
        self._app: Final = app
        self._webhooks: Final = webhooks
        self._origins: Final = origins
        self._operations: Final = {each.path: each for each in operations_of(app)}
        self._documents: Final = lru_cache(_DOCUMENTS_MAX)(self._document)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "websocket":
            await send({"type": "websocket.close"})  # which becomes a 403
        if scope["type"] != "http":
            return
        request = Request(scope, receive)
        if request.method != "GET":  # a change is made even if its caller hangs up
            await self._serve(request, send)
            return
        async with anyio.create_task_group() as tasks:

            async def stop_at_disconnect() -> None:
                while (await receive())["type"] != "http.disconnect":
                    pass
                tasks.cancel_scope.cancel()

            tasks.start_soon(stop_at_disconnect)
            await self._serve(request, send)
            tasks.cancel_scope.cancel()

    async def _serve(self, request: Request, send: Send) -> None:
        """Send the response to a request, or the problem response for its error."""
        try:
            response = await self._answer(request)
        except ClientDisconnect:
            return
        except FlowactorError as error:
            response = problems.problem_response(error)
            if request.method != "GET":
                send = _discarding(request, send)
        except Exception:  # noqa: BLE001  # it is logged
            _log.exception(
                "the HTTP API failed to answer %r", without_tokens(request.scope["path"])
            )
            failed = InternalError("the request failed; the server's log has the details")
            failed.outcome_unknown = True
            response = problems.problem_response(failed)
        with suppress(OSError):  # the caller has hung up
            await response(request.scope, request.receive, send)

    async def _answer(self, request: Request) -> ASGIApp:
        root = request.scope.get("root_path", "")
        path = request.scope["path"].removeprefix(root)
        if path.rpartition("/")[0] == PROMISE_PATH.rpartition("/")[0]:
            path = PROMISE_PATH  # which also keeps the token out of the audit log
        operation = self._operations.get(path)
        account = await self._admit(request, path, operation)
        if operation is None and path != _DOCUMENT_PATH:
            raise NotFound(f"there is no route {path!r:.200}; {root}{_DOCUMENT_PATH} lists them")
        method = "GET" if operation is None else operation.method
        if request.method != method:
            raise problems.MethodNotAllowed(method)
        if operation is None:
            servers = {"servers": [{"url": root or "/"}]}
            return problems.json_response(self._documents(account.types) | servers)
        # Webhooks add parameters of their own, and an EventSource can send a login only that way.
        if path != PROMISE_PATH and operation.media_type == problems.JSON_TYPE:
            refuse_unknown(request, operation.parameters)
        check_address(request)
        values = {each: each.read(request) for each in operation.parameters}
        client = self._visitors.client_of(account, remote_of(request, "HTTP API"))
        guarded = partial(self._while_allowed, request, path, account)
        if account is _WEBHOOK:
            await self._check_webhook(request, client, values[TOKEN])
        body = await guarded(partial(_read_body, request)) if operation.body else ""
        answer = partial(operation.answer, Exchange(client, values, body, guarded))
        with in_context(self._context_of(values.get(CONTEXT))):
            return await guarded(answer, is_change=operation.needs is not Role.READER)

    async def _while_allowed(
        self,
        request: Request,
        path: str,
        account: Account,
        work: Callable[[], Awaitable[T]],
        *,
        is_change: bool = False,
    ) -> T:
        """Await ``work``, but abort it if the caller's token is revoked or changed meanwhile.

        ``is_change`` means that the work writes, so its outcome is then unknown. Without login
        tokens, a caller's rights cannot change during a request.
        """
        if self._visitors.logins is None:
            return await work()
        try:
            return await while_allowed(lambda: self._caller_of(request, path) == account, work)
        except RightsLost:
            error = problems.Unauthenticated("the token was revoked or changed during this request")
            error.outcome_unknown = is_change
            raise error from None

    async def _check_webhook(self, request: Request, client: Client, token: str) -> None:
        """Raise unless the token belongs to a promise. The error is the same for all other tokens,
        so it does not reveal which runs exist. An operator with a login gets the usual errors.
        """
        caller = self._visitors.caller_of(request)
        if caller and caller is not ANYBODY and caller.may(Role.OPERATOR) and not caller.types:
            return
        try:
            is_known = await _is_token_of_promise(client, token)
        except WorldError as error:  # its message describes the cluster
            raise type(error)("the promise cannot be resolved right now: retry later") from None
        if not is_known:
            remote = remote_of(request, "HTTP API")
            what = f"POST {PROMISE_PATH}"
            await self._visitors.report(
                AccountRefused("unknown", "none", remote, what, "", _UNKNOWN)
            )
            raise NotFound(_UNKNOWN)

    def _context_of(self, header: str | None) -> Mapping[str, str]:
        """Return the ``fa.context`` for a request, given its context header. Values from the
        service's own middleware take precedence, because it may have taken the tenant from a login.
        """
        trusted = current_context() if self._is_mounted else {}
        if header is None:
            return trusted
        where = f"the header {CONTEXT.name}"
        claimed = parse_json(_text_of(header.encode("latin-1"), where), where)
        if not isinstance(claimed, dict):
            raise InvalidInput(f"{where} must be a JSON object of strings, not {header!r:.80}")
        try:
            # ``context`` validates and merges the values. The later block overrides the earlier
            # one.
            with in_context({}), context(claimed), context(trusted):
                return current_context()
        except InvalidInput as error:
            raise InvalidInput(f"{where}: {error}") from None

    def _caller_of(self, request: Request, path: str) -> Account | None:
        is_webhook = self._webhooks and path == PROMISE_PATH
        return _WEBHOOK if is_webhook else self._visitors.caller_of(request)

    async def _admit(self, request: Request, path: str, operation: Operation | None) -> Account:
        """Return the caller, or report and raise ``Forbidden``."""
        account = self._caller_of(request, path)
        origin = request.headers.get("origin")
        what = f"{request.method} {path:.200}"
        try:
            if account is None:
                raise problems.Unauthenticated(
                    "send a valid token in the header Authorization: Bearer TOKEN"
                )
            if origin is not None and origin not in self._origins and not has_own_origin(request):
                raise Forbidden(f"pages of {origin!r:.80} may not call this API")  # noqa: TRY301
            if operation is None:
                account.check(Role.READER, what)
            else:
                account.check(operation.needs, what, operation.workflow_type)
        except Forbidden as error:
            name, role = (account.name, account.role.value) if account else ("unknown", "none")
            remote = remote_of(request, "HTTP API")
            await self._visitors.report(AccountRefused(name, role, remote, what, "", str(error)))
            raise
        return account

    def _document(self, types: tuple[str, ...]) -> dict[str, Any]:
        """Return the OpenAPI document for an account that may use these types. Empty means all."""
        operations = self._operations.values()
        shown = (each for each in operations if not types or each.workflow_type in (None, *types))
        has_tokens = self._visitors.logins is not None
        return document_of(self._app, shown, has_tokens=has_tokens, webhooks=self._webhooks)


def mounted(api: Api) -> Mount:
    """The route at which a node serves the API."""
    route = Mount("/api", api)
    # Or the dashboard would answer for a path with a line break, and redirect to its login.
    route.path_regex = re.compile(route.path_regex.pattern, re.DOTALL)
    return route


async def _is_token_of_promise(client: Client, token: str) -> bool:
    """Check a token without side effects, by trying to resolve its promise with the empty string.
    That is not valid JSON, so it never succeeds.
    """
    try:
        workflow_id, _ = parse_token(token)
    except InvalidInput:
        return False
    if len(workflow_id.encode()) > NAME_BYTES_MAX:
        return False
    try:
        with suppress(InvalidInput):  # the promise is open, so its run has checked the value
            await client.resolve_json(token, "")
    except (NotFound, AlreadyClosed):
        return False
    return True


async def _read_body(request: Request) -> str:
    """Return the text of a JSON body. Requiring that content type prevents cross-site requests,
    because a page of another site cannot send it unless the server has agreed.
    """
    media_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if media_type != problems.JSON_TYPE:
        raise problems.NotJson(
            f"the header Content-Type must be {problems.JSON_TYPE}, not {media_type!r:.80}"
        )
    body = await read_body(request, API_BODY_BYTES_MAX)
    if body is None:
        raise problems.TooLarge(f"the body has more than {API_BODY_BYTES_MAX} bytes{blob_advice()}")
    return _text_of(body, "the body")


def _discarding(request: Request, send: Send) -> Send:
    """Send an early answer at once, but discard the request's body before ending the answer. The
    server closes a connection whose request was not read to its end, and the caller might then see
    a reset instead of the answer.
    """

    async def sending(message: Message) -> None:
        if message["type"] == "http.response.body":
            await send({**message, "more_body": True})
            # Starlette raises RuntimeError if the body has been read.
            with anyio.move_on_after(_DISCARD_SECONDS), suppress(ClientDisconnect, RuntimeError):
                async with aclosing(request.stream()) as chunks:
                    async for _ in chunks:
                        pass
            message = {"type": "http.response.body"}
        await send(message)

    return sending


def _text_of(data: bytes | bytearray, where: str) -> str:
    try:
        return decode_text(bytes(data))
    except MalformedDataError as error:
        raise InvalidInput(f"{where} is {error}") from None
