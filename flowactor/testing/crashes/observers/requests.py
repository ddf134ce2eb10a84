"""requests, with any adapter."""

from typing import Any

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.observers import http
from flowactor.testing.crashes.patching import observe


def _send(_session: Any, request: Any, **_: Any) -> Effect | None:
    return http.request(request.method, request.url, request.headers, request.body)


def install() -> None:
    """Register the patches."""
    observe("requests.sessions:Session.send", _send)
