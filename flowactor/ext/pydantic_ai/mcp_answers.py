"""Tells the answer of an MCP tool from a report that the answer was lost.

pydantic-ai turns both into a message for the model. If a lost answer were recorded like that, the
model would call the tool again, with a new idempotency key. So the attempt must fail instead.

Only the message reaches a durable unit, and even the SDK's error does not show whether the server
has sent it or the SDK has made it up for a proxy's error page. So this module observes two public
methods: the one that sends a request of a session, and the one that sends an HTTP request. It wraps
them in their classes, because a dynamic toolset creates its clients out of our reach. The wrappers
change nothing, and do nothing outside a tool call of a durable agent.
"""

import re
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, wraps
from http import HTTPStatus
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from flowactor.ext.pydantic_ai.answers import Body

_Send = Callable[..., Awaitable[Any]]

_MESSAGE_TYPES: Final = ("application/json", "text/event-stream")
"""The content types in which a server answers."""
_REFUSALS: Final = (
    (HTTPStatus.BAD_REQUEST, -32602),
    (HTTPStatus.BAD_REQUEST, -32021),
    (HTTPStatus.NOT_FOUND, -32601),
)
"""The answers that have an HTTP error as their status: invalid arguments, a capability that the
client lacks, and an unknown method.
"""
_ANY_404: Final = "Not Found"
"""The SDK makes up an unknown method with this message if a 404 has no JSON-RPC error."""
_NO_ANSWER: Final = (-32700, -32800, 408, 32600)
"""The error codes for an unreadable message and a cancelled request, followed by the codes that
version 1 of the SDK uses for a timeout and a lost session.
"""
_NO_ANSWER_TEXTS: Final = {
    -32000: re.compile(r"^(Connection closed$|SSE stream|HTTP request failed|Failed to send)"),
    -32001: re.compile(r"timed out|timeout", re.IGNORECASE),
}
"""Servers use the codes of a closed connection and of a timeout for the errors of their tools too,
so the message decides.
"""


@dataclass
class _ToolCall:
    """``lost`` is the error of the call's latest request, if that request got no answer."""

    lost: Exception | None = None


@dataclass
class _Request:
    """The latest HTTP response that could have the answer to a request. Other transports leave the
    defaults. That includes SSE, whose answers arrive on a separate connection.
    """

    status: int = HTTPStatus.OK
    content_type: str = _MESSAGE_TYPES[0]


_TOOL_CALL: Final = ContextVar[_ToolCall | None]("mcp_tool_call", default=None)
_REQUEST: Final = ContextVar[_Request | None]("mcp_request", default=None)


async def answer_of_tool(body: Body, tool: str) -> object:
    """Execute a call of a tool that may be on an MCP server, and return its recordable result.

    Raises:
        ConnectionError: the result is an error that does not come from the tool.
    """
    _observe_requests()
    call = _ToolCall()
    token = _TOOL_CALL.set(call)
    try:
        result = await body()
    finally:
        _TOOL_CALL.reset(token)
    match result:
        case {"kind": "model_retry" | "tool_failed"} if call.lost is not None:
            message = f"the MCP server did not answer the call of {tool}: {call.lost}"
            raise ConnectionError(message) from call.lost
    return result


def _is_answer(error: Any, request: _Request) -> bool:
    """True if the server has sent this JSON-RPC error in reply to the request."""
    if request.status != HTTPStatus.OK:
        return (request.status, error.code) in _REFUSALS and error.message != _ANY_404
    is_lost = error.code in _NO_ANSWER_TEXTS and _NO_ANSWER_TEXTS[error.code].search(error.message)
    is_message = request.content_type.startswith(_MESSAGE_TYPES)
    return is_message and not is_lost and error.code not in _NO_ANSWER


@cache
def _observe_requests() -> None:
    if find_spec("mcp") is None:  # an optional package, which a dynamic toolset may not need
        return
    session = import_module("mcp").ClientSession
    session.send_request = _noting_loss(session.send_request)
    for library in filter(find_spec, ("httpx", "httpx2")):  # for versions 1 and 2 of the SDK
        client = import_module(library).AsyncClient
        client.send = _noting_response(client.send)


def _noting_loss(send_request: _Send) -> _Send:
    @wraps(send_request)
    async def observed_request(*args: Any, **options: Any) -> Any:
        if (call := _TOOL_CALL.get()) is None:
            return await send_request(*args, **options)
        request = _Request()
        token = _REQUEST.set(request)  # the SDK passes the context on to the task that sends it
        try:
            result = await send_request(*args, **options)
        except Exception as error:
            reply = getattr(error, "error", None)
            call.lost = None if reply and _is_answer(reply, request) else error
            raise
        finally:
            _REQUEST.reset(token)
        call.lost = None
        return result

    return observed_request


def _noting_response(send_http: _Send) -> _Send:
    @wraps(send_http)
    async def observed_http(*args: Any, **options: Any) -> Any:
        response = await send_http(*args, **options)
        request = _REQUEST.get()
        if request and "text/event-stream" in response.request.headers.get("accept", ""):
            request.status = response.status_code
            request.content_type = response.headers.get("content-type", "").lower()
        return response

    return observed_http
