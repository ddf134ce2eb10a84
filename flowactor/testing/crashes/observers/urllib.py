"""``http.client`` and urllib3, and therefore ``urllib.request`` and botocore."""

from typing import Any

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.observers import http
from flowactor.testing.crashes.patching import cover, observe


def _request(
    _connection: Any, method: str, url: str, body: Any = None, headers: Any = None, **_: Any
) -> Effect | None:
    return http.request(method, url, headers, body)


def install() -> None:
    """Register the patches."""
    observe("http.client:HTTPConnection.request", _request)
    observe("urllib3.connection:HTTPConnection.request", _request)
    cover("http.client:HTTPConnection._tunnel", "urllib3.connection:HTTPSConnection.connect")
