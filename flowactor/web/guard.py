"""Checks each request before a page sees it, and adds the headers that restrict what pages can do.

Requests that change something must come from a page of this site: a browser tells the origin, and
the form repeats a random token from a cookie that other sites cannot read. The middleware does not
check that. The code that accepts a form must call ``is_from_this_site``.
"""

import ipaddress
from collections.abc import Awaitable, Callable
from hmac import compare_digest
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from flowactor.web.proxies import public_hosts

FORM_FIELD: Final = "form_token"
FORM_COOKIE: Final = "flowactor_form"
"""Holds the CSRF token, which each form repeats in ``FORM_FIELD``."""

_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
_HEADERS: Final = {
    "content-security-policy": _POLICY,
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "referrer-policy": "same-origin",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
}
_FOREIGN_PAGE: Final = "Pages of other sites may not send requests to this address.\n"
_FOREIGN_HOST: Final = (
    "This dashboard has no login, so it answers only to names of this machine, such as localhost or"
    " 127.0.0.1. To open it under another name, configure tokens.\n"
)
_PUBLIC_NAME: Final = (
    "This address is on loopback, so it answers only to names of this machine. Connect to localhost"
    " or 127.0.0.1, or let your proxy send that name in the Host header.\n"
)


class Guard:
    """Middleware that adds the security headers to every response.

    If ``must_be_local`` is true for a request, its ``Host`` must name this machine. That protects a
    dashboard without a login from DNS rebinding.
    """

    def __init__(self, app: ASGIApp, must_be_local: Callable[[Request], bool]) -> None:
        self._app: Final = app
        self._must_be_local: Final = must_be_local

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        answer = self._app
        request = Request(scope)
        if self._must_be_local(request) and not is_this_machine(request.headers.get("host", "")):
            answer = PlainTextResponse(_FOREIGN_HOST, 421)
        await answer(scope, receive, _with_headers(send))


class Filter:
    """Middleware that answers a request with what ``refusal`` returns for it, if anything."""

    def __init__(self, app: ASGIApp, refusal: Callable[[Request], Response | None]) -> None:
        self._app: Final = app
        self._refusal: Final = refusal

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        refusal = self._refusal(Request(scope)) if scope["type"] == "http" else None
        await (refusal or self._app)(scope, receive, send)


def refuse_foreign_pages(request: Request) -> Response | None:
    """Refuse a request that a script of another site makes. Its links may still lead here."""
    headers = request.headers
    if "origin" not in headers or headers.get("sec-fetch-mode") == "navigate":
        return None
    return None if has_own_origin(request) else PlainTextResponse(_FOREIGN_PAGE, 403)


def refuse_all_pages(request: Request) -> Response | None:
    """For a port that serves no pages, so that every origin is foreign."""
    return PlainTextResponse(_FOREIGN_PAGE, 403) if "origin" in request.headers else None


def refuse_public_names(own_name: str, request: Request) -> Response | None:
    """Protect a port on loopback from DNS rebinding, after which a page's requests have no
    ``Origin``. ``own_name`` is the host that the operator has chosen to listen on.
    """
    host = request.headers.get("host", "")
    name = host.lower().partition(":")[0]
    # The public DNS has no names below .internal. Containers reach their host by such a name.
    if name in {"", own_name.lower()} or name.endswith(".internal") or is_this_machine(host):
        return None
    return PlainTextResponse(_PUBLIC_NAME, 421)


def _with_headers(send: Send) -> Callable[[Message], Awaitable[None]]:
    async def sending(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            for name, value in _HEADERS.items():
                headers.setdefault(name, value)
            headers.setdefault("cache-control", "no-store")
        await send(message)

    return sending


def is_this_machine(host: str) -> bool:
    """True if the ``Host`` header names a loopback address."""
    try:
        name = urlsplit(f"//{host}").hostname or ""
        return f".{name}".endswith(".localhost") or ipaddress.ip_address(name).is_loopback
    except ValueError:
        return False


def is_from_this_site(request: Request, cookie: str, field: str) -> bool:
    """True if a page of this site has sent the form."""
    is_own = has_own_origin(request)
    return is_own and bool(cookie) and compare_digest(cookie.encode(), field.encode())


def has_own_origin(request: Request) -> bool:
    """False if a browser reports that a page of another site has made the request."""
    headers = request.headers
    if site := headers.get("sec-fetch-site"):  # also right behind a proxy that changes the host
        return site == "same-origin"
    # A request with neither header is taken to come from a program, not from a page.
    origin = headers.get("origin")
    return origin is None or origin.partition("//")[2] in public_hosts(request)
