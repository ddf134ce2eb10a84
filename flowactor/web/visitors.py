"""Identifies the visitors of the dashboard, and gives each a client with their rights.

Pages need not check roles to be safe: each request of ``Visit.client`` passes the same ``Access``
as a request from a client on the network, which also writes the audit log.
"""

from functools import lru_cache
from typing import Final, Protocol

from attrs import evolve, frozen
from starlette.requests import Request

from flowactor.client import Client
from flowactor.cluster.api.access import Access
from flowactor.concurrency.bridge import LoopPortal
from flowactor.observability.events import AccountActed, AccountRefused, Observer
from flowactor.protocol.validation import Serve
from flowactor.security import Account, Role
from flowactor.security.tokens import without_tokens
from flowactor.web.logins import Logins

ANYBODY: Final = Account("anonymous", Role.ADMIN)
"""The visitor of a dashboard without a login."""
CERTIFIED: Final = "flowactor.account"
"""The key in the ASGI scope under which a node's server puts the account of a certificate."""

_CLIENTS_MAX: Final = 256


def remote_of(request: Request, through: str = "dashboard") -> str:
    """The remote address of a request, for the audit log."""
    return f"{request.client.host if request.client else 'unknown'} ({through})"


class Visitors(Protocol):
    """Decides who may come in, and as whom."""

    @property
    def logins(self) -> Logins | None:
        """None if there are no tokens to log in with."""

    def account_of(self, request: Request, /) -> Account | None:
        """The account of the caller, or None if the caller must log in."""

    def caller_of(self, request: Request, /) -> Account | None:
        """Like ``account_of``, for the HTTP API, where a cookie never counts."""

    def must_be_local(self, request: Request, /) -> bool:
        """Whether the request must name this machine as its host. Without a login, a page of
        another site could otherwise use the browser to read this one (DNS rebinding).
        """

    def client_of(self, account: Account, remote: str, /) -> Client:
        """A client with the rights of an account."""

    async def report(self, event: AccountActed | AccountRefused, /) -> None:
        """Add an event to the audit log that the cluster does not see, such as a login."""


@frozen
class TrustedVisitors:
    """Lets everybody in, with the rights of one client: for a service with a login of its own."""

    client: Client
    logins: None = None

    def account_of(self, _: Request, /) -> Account:
        return ANYBODY

    def caller_of(self, _: Request, /) -> Account:
        return ANYBODY

    def must_be_local(self, _: Request, /) -> bool:
        return False

    def client_of(self, _account: Account, _remote: str, /) -> Client:
        return self.client

    async def report(self, _: AccountActed | AccountRefused, /) -> None:
        """Do nothing, because auditing is up to the surrounding service."""


class NodeVisitors:
    """Knows visitors by their token, or else by their certificate.

    Args:
        serve, observe: answer requests and take events, in the node's loop, behind ``portal``.
    """

    def __init__(
        self, serve: Serve, portal: LoopPortal, observe: Observer, logins: Logins | None
    ) -> None:
        self.logins = logins
        self._serve: Final = serve
        self._portal: Final = portal
        self._observe: Final = observe
        self._clients: Final = lru_cache(_CLIENTS_MAX)(self._new_client)  # each has a session

    def account_of(self, request: Request, /) -> Account | None:
        certified: Account | None = request.scope.get(CERTIFIED)
        if self.logins is None:
            return certified or ANYBODY
        # An invalid login does not fall back to the certificate, which may have more rights.
        has_login = self.logins.cookie in request.cookies
        return self.logins.account_of(request) if has_login else certified

    def caller_of(self, request: Request, /) -> Account | None:
        certified: Account | None = request.scope.get(CERTIFIED)
        if self.logins is None:
            return certified or ANYBODY
        if "authorization" not in request.headers:
            return certified
        scheme, _, token = request.headers["authorization"].partition(" ")
        return self.logins.tokens.find(token.strip()) if scheme.lower() == "bearer" else None

    def must_be_local(self, request: Request, /) -> bool:
        return self.logins is None and CERTIFIED not in request.scope

    def client_of(self, account: Account, remote: str, /) -> Client:
        return self._clients(account, remote)

    def _new_client(self, account: Account, remote: str) -> Client:
        return Client(Access(account, self._serve, self._observe, remote), home=self._portal)

    async def report(self, event: AccountActed | AccountRefused, /) -> None:
        if isinstance(event, AccountRefused):  # it quotes the address, which may have a token
            what, target, reason = map(without_tokens, (event.request, event.target, event.reason))
            event = evolve(event, request=what, target=target, reason=reason)

        async def observe() -> None:
            self._observe(event)

        await self._portal.call(observe)
