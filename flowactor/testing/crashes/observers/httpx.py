"""httpx, and its fork httpx2, with any transport."""

from typing import Any

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.observers import http
from flowactor.testing.crashes.patching import observe


def _send(_client: Any, request: Any, **_: Any) -> Effect | None:
    try:
        body = request.content
    except RuntimeError:  # it is streamed
        body = b""
    return http.request(request.method, request.url, request.headers, body)


def install() -> None:
    """Register the patches."""
    for module in ("httpx", "httpx2"):
        observe(f"{module}:Client.send", _send)
        observe(f"{module}:AsyncClient.send", _send)
