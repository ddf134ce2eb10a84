"""The client of aiohttp. All its methods call ``_request``, and no public one does."""

from typing import Any

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.observers import http, sockets
from flowactor.testing.crashes.patching import observe


def _request(session: Any, method: str, str_or_url: Any, **options: Any) -> Effect | None:
    headers = {**session.headers, **dict(options.get("headers") or {})}
    url = f"{str_or_url}?{options['params']}" if options.get("params") else str_or_url
    return http.request(method, url, headers, options.get("json") or options.get("data"))


def install() -> None:
    """Register the patches."""
    observe("aiohttp.client:ClientSession._request", _request)
    for name in ("send_str", "send_bytes"):  # their socket is known, since it began with a request
        target = f"aiohttp.client_ws:ClientWebSocketResponse.{name}"
        observe(target, lambda *_, **__: sockets.UNKNOWN)
