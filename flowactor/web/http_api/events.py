"""Sends the stream of a run to an HTTP client as server-sent events."""

from functools import partial
from http import HTTPStatus
from typing import Any, Final

from starlette.types import ASGIApp, Receive, Scope, Send

from flowactor.errors import FlowactorError
from flowactor.limits import API_KEEPALIVE_SECONDS
from flowactor.protocol.calls import StreamPage
from flowactor.web.http_api import parameters
from flowactor.web.http_api.exchange import Exchange
from flowactor.web.http_api.problems import json_text, problem_of, readable_json

EVENTS_TYPE: Final = "text/event-stream"
_HEADERS: Final = (
    (b"content-type", EVENTS_TYPE.encode()),
    (b"cache-control", b"no-store"),
    (b"x-accel-buffering", b"no"),  # or nginx would hold the events back
)
_COMMENT: Final = ": keep-alive\n\n"


async def stream(exchange: Exchange) -> ASGIApp:
    """Follow a stream of a run, as server-sent events.

    Each value is an event whose `data` is JSON and whose `id` is its offset. The last event is
    `end`, or `error` with a problem as its data.
    """
    workflow_id, name = exchange[parameters.ANY_ID], exchange[parameters.STREAM]
    resumed, follows = exchange[parameters.LAST_EVENT], exchange[parameters.FOLLOW]
    # A client that reconnects sends the id of its last event, which overrides ``after``.
    after = exchange[parameters.AFTER] if resumed is None else resumed
    # An error in the first page can still be the status of the response.
    first = await exchange.calls.stream(
        (workflow_id, exchange[parameters.RUN] or ""), name, after, 0
    )
    run = (workflow_id, first.run_id)
    seconds = API_KEEPALIVE_SECONDS if follows else 0

    async def respond(_scope: Scope, _receive: Receive, send: Send) -> None:
        async def write(text: str, *, is_last: bool = False) -> None:
            body = {"body": text.encode(), "more_body": not is_last}
            await send({"type": "http.response.body", **body})

        await send({"type": "http.response.start", "status": HTTPStatus.OK, "headers": [*_HEADERS]})
        page = first
        offset = after
        try:
            while True:
                await write(_events_of(page, offset) or _COMMENT)
                offset += len(page.values)
                if page.is_last or not (follows or page.values):
                    break
                read = partial(exchange.calls.stream, run, name, offset, seconds)
                page = await exchange.while_allowed(read)
            last = _event("event: end", {"run_id": first.run_id, "closed": page.is_last})
        except FlowactorError as error:
            last = _event("event: error", problem_of(error))
        await write(last, is_last=True)

    return respond


def _events_of(page: StreamPage, after: int) -> str:
    values = enumerate(page.values, after + 1)
    return "".join(_event(f"id: {offset}", readable_json(value)) for offset, value in values)


def _event(head: str, data: Any) -> str:
    return f"{head}\ndata: {json_text(data)}\n\n"
