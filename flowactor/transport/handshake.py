"""The WebSocket opening handshake. trio-websocket performs it on a stream that is then taken back.

trio-websocket handles HTTP upgrades well, but its frames are expensive: a reader task and a channel
operation per message. It therefore sees the stream only up to the blank line that ends the HTTP
head. It then ends as if the other side had hung up, and ``websocket_frames`` handles the rest of
the stream. Only its public API is used.
"""

import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio
import trio_websocket

from flowactor.errors import MalformedDataError, Refused, Unavailable, WorldError
from flowactor.limits import RECEIVE_BYTES_MIN

HEAD_END = b"\r\n\r\n"
HEAD_BYTES_MAX = 64 * 1024
"""More than any HTTP head, or the error page of a proxy."""
RESOURCE = "/flowactor"
UPGRADE = b"HTTP/1.1 101"
NO_ROOM = 503
_FOREIGN_PAGE = (
    "web pages may not connect to a node. A program must send no Origin header, or connect by the"
    " node's IP address or advertised name"
)
_FORBIDDEN = (
    "HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain\r\nConnection: close\r\n"
    f"Content-Length: {len(_FOREIGN_PAGE)}\r\n\r\n{_FOREIGN_PAGE}"
).encode()


class NothingSaid(Unavailable):
    """The other side connected and closed without a byte, as load balancers do to see whether a
    port is open.
    """


async def offer_handshake(stream: trio.abc.Stream, host: str) -> bytes:
    """Perform the client's side. Returns bytes received after the handshake: the start of the first
    frame.

    Raises:
        Refused: the other side speaks HTTP, but does not accept a WebSocket.
        MalformedDataError: it does not speak HTTP.
        Unavailable: it hung up or has reached its connection limit; ``host`` names it in errors.
    """
    head = _HeadStream(stream, is_client=True)
    async with _handshake_nursery(head, host) as nursery:
        await trio_websocket.wrap_client_stream(
            nursery,
            head,  # type: ignore[arg-type]  # annotated more narrowly than documented
            host,
            RESOURCE,
        )
    return head.leftover


async def accept_handshake(
    stream: trio.abc.Stream, remote: str, is_foreign: Callable[[str, str], bool]
) -> bytes:
    """Perform the server's side. Returns bytes received after the handshake.

    If the request has the header ``Origin``, ``is_foreign`` gets its value and the ``Host``.

    Raises:
        Refused: the request comes from a web page.
        MalformedDataError: the other side did not send a WebSocket handshake.
        NothingSaid: it hung up before it sent anything.
        Unavailable: it hung up.
    """
    head = _HeadStream(stream, is_client=False)
    async with _handshake_nursery(head, remote) as nursery:
        request = await trio_websocket.wrap_server_stream(nursery, head)
        origin = head.header("origin")
        is_refused = origin is not None and is_foreign(origin, head.header("host") or "")
        if is_refused:
            nursery.cancel_scope.cancel()
        else:
            await request.accept()
    if is_refused:
        await stream.send_all(_FORBIDDEN)
        raise Refused(f"its origin is {origin!r:.80}, and {_FOREIGN_PAGE}")
    return head.leftover


@asynccontextmanager
async def _handshake_nursery(head: "_HeadStream", remote: str) -> AsyncIterator[trio.Nursery]:
    """A nursery for trio-websocket's reader. Cancelled as soon as the handshake cannot succeed."""
    error: WorldError | None = None
    try:
        async with trio.open_nursery() as nursery:
            head.give_up = nursery.cancel_scope
            yield nursery
            head.done.set()
    except* trio_websocket.ConnectionRejected as group:
        error = _explain_rejection(remote, group)
    except* trio_websocket.ConnectionClosed:
        error = Unavailable(f"{remote} hung up during the handshake")
    except* Exception:  # noqa: BLE001  # its parser raises many types for data that is not HTTP
        error = head.explain_malformed(remote)
    if error is None and not head.done.is_set():
        error = head.explain(remote)
    if error is not None:
        raise error


def _explain_rejection(remote: str, group: BaseExceptionGroup[BaseException]) -> WorldError:
    [rejection, *_] = group.exceptions
    assert isinstance(rejection, trio_websocket.ConnectionRejected)
    body = (rejection.body or b"")[:HEAD_BYTES_MAX].decode(errors="replace")
    text = " ".join(body.split())[:200]
    if rejection.status_code == NO_ROOM:
        return Unavailable(f"{remote} takes no more connections: {text}")
    text = text or "is it a web server or a dashboard? Use the address of the node's --listen"
    return Refused(f"{remote} answers the WebSocket handshake with {rejection.status_code}: {text}")


class _HeadStream(trio.abc.Stream):
    """Exposes a stream up to the end of the HTTP head, then blocks, then reports its end.

    Attributes:
        done: set when the handshake has succeeded, which lets trio-websocket's reader end.
        give_up: cancels the handshake.
    """

    def __init__(self, stream: trio.abc.Stream, *, is_client: bool) -> None:
        self.done = trio.Event()
        self.give_up = trio.CancelScope()
        self._stream = stream
        self._is_client = is_client
        self._seen = bytearray()  # all bytes received so far
        self._end = -1  # the offset in ``_seen`` after the head, or -1 until it is complete
        self._malformed = False  # the handshake failed on bad data, rather than a disconnect

    @property
    def leftover(self) -> bytes:
        """The bytes received after the head."""
        return bytes(self._seen[self._end :])

    def header(self, name: str) -> str | None:
        """The value of a header of the complete head. trio-websocket does not pass ``Host`` on."""
        head = self._seen[: self._end].decode("latin-1")
        found = re.search(rf"^{name}:(.*)", head, re.IGNORECASE | re.MULTILINE)
        return found[1].strip() if found else None

    def explain(self, remote: str) -> WorldError:
        """The reason why the handshake was cancelled."""
        if self._malformed:
            return self.explain_malformed(remote)
        if self._is_client and not self._seen:
            return Unavailable(
                f"{remote} hung up during the handshake: if it uses TLS, connect with a certificate"
                " (tls=, --tls) that is not revoked"
            )
        kind = Unavailable if self._seen else NothingSaid
        return kind(f"{remote} hung up during the handshake")

    def explain_malformed(self, remote: str) -> WorldError:
        """The error for a peer that speaks another protocol."""
        kind = "node" if self._is_client else "client"
        return MalformedDataError(f"{remote} does not speak WebSocket: is it a flowactor {kind}?")

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return bytes of the head, or of a response that is not an upgrade."""
        del max_bytes  # trio-websocket asks for little; bytes after the head are kept here
        if self._end >= 0:
            await self.done.wait()
            return b""
        try:
            data = bytes(await self._stream.receive_some(RECEIVE_BYTES_MIN))
        except trio.BrokenResourceError:
            data = b""
        before = len(self._seen)
        self._seen += data
        if not data or len(self._seen) > HEAD_BYTES_MAX:
            self._malformed = bool(data)
            self.give_up.cancel()
            return b""
        if not self._is_upgrade():
            return data  # everything including the body: trio-websocket raises an error with it
        # The blank line may have begun in the previous read.
        blank_line_at = self._seen.find(HEAD_END, max(0, before - len(HEAD_END)))
        if blank_line_at < 0:
            return data
        self._end = blank_line_at + len(HEAD_END)
        return bytes(self._seen[before : self._end])

    def _is_upgrade(self) -> bool:
        """True if frames may follow the head. A server assumes so, and a client needs status
        101.
        """
        return not self._is_client or self._seen.startswith(UPGRADE)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Forwards to the stream, and gives up if the other side has reset the connection."""
        try:
            await self._stream.send_all(data)
        except trio.BrokenResourceError:
            # trio-websocket would swallow the error, and wait for an answer that never comes.
            self.give_up.cancel()
            raise

    async def wait_send_all_might_not_block(self) -> None:
        """Forwards to the stream."""
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """Called when trio-websocket gives up. The owner of the stream closes it."""
        if not self.done.is_set():
            self._malformed = True
            self.give_up.cancel()
        await trio.lowlevel.checkpoint()
