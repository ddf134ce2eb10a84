"""The client of aiohttp. All its methods call ``_request``, and no public one does."""

from typing import Any

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.observers import http
from flowactor.testing.crashes.patching import observe


def _request(session: Any, method: str, str_or_url: Any, **options: Any) -> Effect | None:
    headers = {**session.headers, **dict(options.get("headers") or {})}
    body = [options.get(name) for name in ("json", "data", "params")]
    return http.request(method, str_or_url, headers, body)


def install() -> None:
    """Register the patches."""
    observe("aiohttp.client:ClientSession._request", _request)
