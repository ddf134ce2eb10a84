"""Remembers who has logged in to one dashboard.

Browsers send cookies to all ports of a host. So a cookie has no token, but a random id that only
this process knows, and only for a while.
"""

from typing import Final

from attrs import field, frozen
from starlette.requests import Request

from flowactor.limits import NANOSECONDS, WEB_LOGIN_SECONDS, WEB_LOGINS_MAX
from flowactor.ports import Clock, Entropy
from flowactor.security import Account, TokenFile
from flowactor.security.tokens import TOKEN_BYTES

LOGIN_COOKIES: Final = "flowactor_login_"
"""The prefix of the names of these cookies."""


@frozen
class _Login:
    token: str = field(repr=False)
    ends_ns: int


class Logins:
    """Remembers with which token each browser has logged in.

    Attributes:
        cookie: the cookie's name. It differs between nodes, because they may share a host name.
    """

    def __init__(self, tokens: TokenFile, clock: Clock, entropy: Entropy) -> None:
        self.tokens: Final = tokens
        self.cookie: Final = LOGIN_COOKIES + entropy.token_hex(4)
        self._clock: Final = clock
        self._entropy: Final = entropy
        # The logins by the value of their cookie, oldest first.
        self._known: Final[dict[str, _Login]] = {}

    def begin(self, token: str) -> str:
        """Return the value of the cookie for a valid token."""
        same = [secret for secret, login in self._known.items() if login.token == token]
        while len(same) >= WEB_LOGINS_MAX:
            del self._known[same.pop(0)]
        secret = self._entropy.token_hex(TOKEN_BYTES)
        self._known[secret] = _Login(token, self._clock.now_ns() + WEB_LOGIN_SECONDS * NANOSECONDS)
        return secret

    def account_of(self, request: Request) -> Account | None:
        """Return the current account of this browser's token, or None without a valid login."""
        login = self._known.get(request.cookies.get(self.cookie, ""))
        if login is None or login.ends_ns <= self._clock.now_ns():
            return None
        return self.tokens.find(login.token)

    def end(self, request: Request) -> None:
        """Log this browser out, which also invalidates every copy of its cookie."""
        self._known.pop(request.cookies.get(self.cookie, ""), None)
