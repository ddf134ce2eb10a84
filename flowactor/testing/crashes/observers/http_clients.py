"""Lets the crash test observe the HTTP requests of a step.

Two kinds of libraries are patched:

- Clients, such as requests and httpx. They are patched above their transports, so a request is seen
  even if a mock answers it. ``http.request`` decides whether it is an effect or only a read.
- Mocking libraries, such as responses and respx. Their patches report whether a response is *fixed*
  (prepared in advance) or computed by a callback of the test.

That decides what a retry gets when it repeats a request of the crashed attempt. A fixed response is
replayed. A callback's response is replayed if the call ``is_recognized`` as a repetition. Each
``StandInCall`` starts with the source "service", a real server that gets every request, until a
mocking library's patch corrects that with ``answered_by``.
"""

import copy
import inspect
import io
from collections.abc import Callable
from functools import partial
from typing import Any

from flowactor.testing.crashes.answers import StandInCall, answered_by, steady
from flowactor.testing.crashes.effects import Effect, ObservedAttempt, covered, current_attempt
from flowactor.testing.crashes.observers import http, sockets
from flowactor.testing.crashes.observers.services import answering
from flowactor.testing.crashes.patching import cover, observe, replace
from flowactor.testing.crashes.sources import is_users_file

Request = tuple[Any, Any, Any, Any]
"""The method, the URL, the headers and the body."""


def _of_requests(_session: Any, request: Any, **_: Any) -> Request:
    return request.method, request.url, request.headers, request.body


def _of_httpx(_client: Any, request: Any, **_: Any) -> Request:
    try:
        body = request.content
    except RuntimeError:  # it is streamed
        body = b""
    return request.method, request.url, request.headers, body


def _of_aiohttp(session: Any, method: str, str_or_url: Any, **options: Any) -> Effect | None:
    headers = {**session.headers, **dict(options.get("headers") or {})}
    url = f"{str_or_url}?{options['params']}" if options.get("params") else str_or_url
    return http.request(method, url, headers, options.get("json") or options.get("data"))


def _of_urllib(
    _connection: Any, method: str, url: str, body: Any = None, headers: Any = None, **_: Any
) -> Effect | None:
    return http.request(method, url, headers, body)


def _duplicate(response: Any) -> Any:
    """Copy a response so that it can be returned again. The stream of a response of requests can be
    read only once, so both copies get a new one.
    """
    if not hasattr(response, "raw"):  # httpx
        return response
    content = response.content
    other = copy.copy(response)
    response.raw, other.raw = io.BytesIO(content), io.BytesIO(content)
    return other


def _begin(attempt: ObservedAttempt, request: Request) -> tuple[StandInCall, Any]:
    """Return the call for a request, and the context manager in which to send it. A repeated
    request is recognized by its method, its URL, and its idempotency key or else its body.
    """
    method, url, _, body = request
    effect = http.request(*request)
    # Only an idempotency key is a string. The key of PUT and DELETE is a tuple with their path.
    has_key = effect is not None and isinstance(effect.key, str)
    text = repr(body) if isinstance(body, str | bytes) else ""
    # ``steady`` masks generated ids and times, which differ between attempts.
    key_or_body = effect.key if effect and has_key else steady(text)
    identity = method, steady(str(url)), key_or_body
    call = StandInCall(attempt, identity, "service", is_read=effect is None, keep=_duplicate)
    if effect is None:
        return call, covered()  # hides the read from the observer of sockets
    # This raises ``Crash`` in a dead attempt, and may pause so that a second attempt overtakes it.
    attempt.before_write(effect.what)
    call.is_recognized = has_key or attempt.recorder.is_harmless(effect.what)
    return call, attempt.happening(effect)


def _sending(describe: Callable[..., Request], send: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a client's ``send`` method. ``describe`` extracts the request from its arguments."""

    def plain(*args: Any, **kwargs: Any) -> Any:
        if (attempt := current_attempt()) is None:
            return send(*args, **kwargs)
        call, recording = _begin(attempt, describe(*args, **kwargs))
        return call.make(recording, partial(send, *args, **kwargs))

    async def awaited(*args: Any, **kwargs: Any) -> Any:
        if (attempt := current_attempt()) is None:
            return await send(*args, **kwargs)
        call, recording = _begin(attempt, describe(*args, **kwargs))
        return await call.make_async(recording, partial(send, *args, **kwargs))

    return awaited if inspect.iscoroutinefunction(send) else plain


def _playing(play: Callable[..., Any]) -> Callable[..., Any]:
    """Observe a request that VCR answers, since VCR replaces the functions that are patched
    otherwise. After a crash, rewind the cassette so that the retry gets the same response.
    """

    def played(cassette: Any, request: Any) -> Any:
        answered_by(is_fixed=True)
        if (attempt := current_attempt()) is None:
            return play(cassette, request)
        before = cassette.play_counts.copy()
        if effect := http.request(request.method, request.uri, request.headers, request.body):
            attempt.happens(effect)
        response = play(cassette, request)
        attempt.after_death.append(
            partial(cassette.play_counts.subtract, cassette.play_counts - before)
        )
        return response

    return played


def _choosing(choose: Callable[..., Any]) -> Callable[..., Any]:
    """Report whether pytest-httpx gives a fixed response. It wraps those in callbacks too, so the
    callback's file has to show who wrote it.
    """

    def chosen(*args: Any, **kwargs: Any) -> Any:
        callback = choose(*args, **kwargs)
        code = getattr(callback, "__code__", None)
        answered_by(is_fixed=code is not None and not is_users_file(code.co_filename))
        return callback

    return chosen


def install() -> None:
    """Register the patches."""
    replace("requests.sessions:Session.send", partial(_sending, _of_requests))
    # Its pytest plugin has usually saved the original before this runs.
    replace(
        "requests_mock.mocker:_original_send", partial(_sending, _of_requests), is_optional=True
    )
    for module in ("httpx", "httpx2"):
        replace(f"{module}:Client.send", partial(_sending, _of_httpx))
        replace(f"{module}:AsyncClient.send", partial(_sending, _of_httpx))
        # The function passed to ``answering`` returns whether the response is fixed.
        answering(f"{module}:MockTransport.handle_request", lambda *_: False)
        answering(f"{module}:MockTransport.handle_async_request", lambda *_: False)
    # All of aiohttp's requests pass through this private method, but through no single public one.
    observe("aiohttp.client:ClientSession._request", _of_aiohttp)
    for name in ("send_str", "send_bytes"):  # their socket is known, since it began with a request
        target = f"aiohttp.client_ws:ClientWebSocketResponse.{name}"
        observe(target, lambda *_, **__: sockets.UNKNOWN)
    observe("http.client:HTTPConnection.request", _of_urllib)
    observe("urllib3.connection:HTTPConnection.request", _of_urllib)
    # Setting up a tunnel or TLS changes nothing, so it is hidden from the observer of sockets.
    cover("http.client:HTTPConnection._tunnel", "urllib3.connection:HTTPSConnection.connect")

    replace("vcr.cassette:Cassette.play_response", _playing)
    replace("pytest_httpx._httpx_mock:HTTPXMock._get_callback", _choosing, is_optional=True)
    answering("responses:Response.get_response", lambda *_: True)
    answering("responses:CallbackResponse.get_response", lambda *_: False)
    answering("respx.models:Route.resolve", lambda route, *_: not route.is_pass_through)
    answering("respx.models:Route._call_side_effect", lambda *_: False)
    answering(
        "requests_mock.response:_MatcherResponse.get_response",
        lambda own, *_: not any(map(callable, own._params.values())),  # noqa: SLF001
    )
