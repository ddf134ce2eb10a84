"""Connections whose rights come from a token, and which end when the token is revoked or changed.

Every frame of such a client or worker passes ``TokenConnection``, in both directions. The code
behind it can therefore use one ``Account`` for the whole connection. ``transport/tls.py`` does the
same for certificates.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, NoReturn

import trio

from flowactor.errors import Refused
from flowactor.limits import TOKEN_LOOK_SECONDS
from flowactor.ports import Connection
from flowactor.security import Account, TokenFile, Tokens

REVOKED: Final = "this node no longer accepts the token"
CHANGED: Final = "the rights of the token have changed"


class TokenConnection:
    """A ``Connection`` that carries frames only while ``token`` stands for ``account``.

    Attributes:
        refusal: ``REVOKED`` or ``CHANGED`` once the connection has lost its rights.
        scope: surrounds the code that serves the connection. It is cancelled at that moment.
    """

    def __init__(
        self, connection: Connection, tokens: TokenFile, token: str, account: Account
    ) -> None:
        self._connection: Final[Any] = connection
        self._file: Final = tokens
        self._token: Final = token
        self._account: Final = account
        # The contents of the token file at the last check. Only new contents need another lookup.
        self._checked: Tokens | None = None
        self.refusal = ""
        self.scope: Final = trio.CancelScope()

    def check(self, tokens: Tokens) -> bool:
        """Return True if the connection still has its rights. Otherwise end it."""
        if tokens is not self._checked and not self.refusal:
            self._checked, account = tokens, tokens.find(self._token)
            if account != self._account:
                self.refusal = REVOKED if account is None else CHANGED
                self.scope.cancel()
        return not self.refusal

    async def _require_rights(self) -> None:
        if not self.check(self._file.current()):
            await trio.lowlevel.checkpoint()  # ``scope`` is cancelled
            raise Refused(self.refusal)

    async def receive(self) -> bytes:
        """Return the next frame, if the token is still valid when it arrives."""
        frame: bytes = await self._connection.receive()
        await self._require_rights()
        return frame

    async def send(self, frame: bytes) -> None:
        """Send a frame, if the token is still valid."""
        await self._require_rights()
        await self._connection.send(frame)

    async def aclose(self, reason: str = "") -> None:
        """Close the connection. This needs no rights."""
        await self._connection.aclose(reason)

    @property
    def remote(self) -> str:
        """The address of the other side."""
        return str(self._connection.remote)

    @property
    def can_send_now(self) -> bool:
        """True if ``send_now`` may be called. This is also its only check of the token."""
        return getattr(self._connection, "can_send_now", False) and self.check(self._file.current())

    def send_now(self, frame: bytes) -> bool:
        """Take a frame without waiting. False if a part of it waits for the next ``send``."""
        return bool(self._connection.send_now(frame))

    @property
    def frames_per_pass(self) -> int:
        """How many buffered frames ``receive`` returns before other tasks run."""
        return getattr(self._connection, "frames_per_pass", 1)

    @frames_per_pass.setter
    def frames_per_pass(self, count: int) -> None:
        if hasattr(self._connection, "frames_per_pass"):
            self._connection.frames_per_pass = count

    @property
    def on_progress(self) -> Callable[[], None]:
        """Called whenever a further part of a large frame has arrived."""
        return getattr(self._connection, "on_progress", lambda: None)

    @on_progress.setter
    def on_progress(self, callback: Callable[[], None]) -> None:
        if hasattr(self._connection, "on_progress"):
            self._connection.on_progress = callback


class TokenConnections:
    """The open connections that use the tokens of a file."""

    def __init__(self, tokens: TokenFile) -> None:
        self.tokens: Final = tokens
        self._open: Final[dict[TokenConnection, None]] = {}

    @contextmanager
    def guarded(
        self, connection: Connection, token: str, account: Account
    ) -> Iterator[TokenConnection]:
        """The connection for the block to use. The block is cancelled if it loses its rights."""
        guarded = TokenConnection(connection, self.tokens, token, account)
        self._open[guarded] = None
        try:
            with guarded.scope:
                yield guarded
        finally:
            del self._open[guarded]

    async def watch(self) -> NoReturn:
        """Also end the connections on which nothing is being sent."""
        while True:
            await trio.sleep(TOKEN_LOOK_SECONDS)
            if self._open:
                tokens = self.tokens.current()
                for connection in self._open:
                    connection.check(tokens)
