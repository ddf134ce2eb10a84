"""Reads the address that the browser has used from the headers of a reverse proxy.

Anybody can send these headers, so they never grant access. They only shape the links and cookies in
the response to the same request.
"""

import re
from collections.abc import Container
from typing import Final

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from flowactor.errors import ConfigurationError

_PREFIX_HEADER: Final = "X-Forwarded-Prefix"
_SEGMENT: Final = re.compile(r"(?!\.\.?$)[A-Za-z0-9._~@:+=-]+")
"""Needs no quoting in a link or a cookie, and cannot lead to another path or site."""


def checked_prefix(text: str, where: str) -> str:
    """Return a path prefix with a leading slash and no trailing one. The root is the empty string.

    Raises:
        ConfigurationError: it is not a plain path. ``where`` names its source in the message.
    """
    path = text.removeprefix("/").removesuffix("/")
    if path and not all(map(_SEGMENT.fullmatch, path.split("/"))):
        raise ConfigurationError(f"{where} must be a plain path such as /flows, not {text!r:.80}")
    return f"/{path}" if path else ""


def is_encrypted(request: Request) -> bool:
    """True if the browser uses HTTPS, even if that ends at a proxy."""
    schemes = _reported(request.headers, "x-forwarded-proto", "proto")
    return (
        request.scope.get("scheme") == "https"
        or (bool(schemes) and schemes[0].lower() == "https")
        or request.headers.get("origin", "").startswith("https://")
    )


def public_hosts(request: Request) -> list[str]:
    """The ``Host`` header, and the hosts that proxies report having replaced."""
    headers = request.headers
    return [*headers.getlist("host"), *_reported(headers, "x-forwarded-host", "host")]


def _reported(headers: Headers, name: str, parameter: str) -> list[str]:
    """The values of an ``X-Forwarded-`` header, then the values of a parameter of ``Forwarded``
    (RFC 7239). In each, the proxy nearest to the browser comes first.
    """
    standard = re.findall(
        rf'(?:^|[;,])\s*{parameter}="?([^";,\s]+)',
        ",".join(headers.getlist("forwarded")),
        re.IGNORECASE,
    )
    return [*_values(headers, name), *standard]


def _values(headers: Headers, name: str) -> list[str]:
    return [value.strip() for line in headers.getlist(name) for value in line.split(",")]


class BelowPrefix:
    """Middleware that adds the proxy's path prefix to the ``root_path`` of each request. The proxy
    may remove the prefix from the path, or leave it there.

    Args:
        prefix: from ``checked_prefix``. If it is empty, ``X-Forwarded-Prefix`` is used.
        paths: the paths of the site's routes. They are never mistaken for the prefix.
    """

    def __init__(self, app: ASGIApp, prefix: str, paths: Container[str]) -> None:
        self._app: Final = app
        self._prefix: Final = prefix
        self._paths: Final = paths

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        answer = self._app
        if scope["type"] == "http":
            try:
                scope = self._moved(scope)
            except ConfigurationError as error:
                answer = PlainTextResponse(f"{error}\n", 400)
        await answer(scope, receive, send)

    def _moved(self, scope: Scope) -> Scope:
        """Return the scope with the prefix at the start of both ``root_path`` and ``path``."""
        reported = _values(Headers(scope=scope), _PREFIX_HEADER)
        prefix = self._prefix or "".join(checked_prefix(each, _PREFIX_HEADER) for each in reported)
        root = scope.get("root_path", "")
        path = scope["path"]
        if not prefix or _is_below(root, prefix):  # the server of a service may know it already
            return scope
        # With the prefix "/run", the path "/run" is the page of a run whose prefix was removed.
        # That is why the site's own paths are excluded.
        has_proxy_kept_prefix = not root and path not in self._paths and _is_below(path, prefix)
        if not has_proxy_kept_prefix:
            path = prefix + path
        return {**scope, "root_path": prefix + root, "path": path}


def _is_below(path: str, prefix: str) -> bool:
    return f"{path}/".startswith(f"{prefix}/")
