"""Encrypts and authenticates connections with TLS, below the WebSockets. A peer without a
certificate gets no further than the handshake.

``Tls`` performs the handshakes, and ends the slowest ones if there are too many. ``TlsStream`` is
the encrypted stream. While a cluster changes to TLS, both sides may still be plain: the first byte
of a connection tells which it is.

Only TLS 1.3 is used, without session resumption. A connection counts towards the node's limit only
after its handshake. Each send and receive checks that the peer's certificate has not expired or
been revoked, and silent connections are checked every 2 seconds. Any authority in ``ca.crt`` is
trusted, even if it is not a root. Removing one closes all connections, so that they are verified
again.
"""

import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

import trio

from flowactor.errors import ConfigurationError, Refused, Unavailable
from flowactor.limits import (
    CERTIFICATE_LOOK_SECONDS,
    CLOSE_TIMEOUT_SECONDS,
    HANDSHAKES_MAX,
    NANOSECONDS,
    RECEIVE_BYTES_MAX,
    RECEIVE_BYTES_MIN,
)
from flowactor.observability.connection_events import CertificateChanged, CertificateProblem
from flowactor.security.certificates import Certificate, Credentials
from flowactor.transport.handshake import NothingSaid

if TYPE_CHECKING:
    from flowactor.observability.events import Observer

HANDSHAKE: Final = b"\x16"
"""The first byte of a TLS connection. No HTTP request begins with it."""
WARNING_SECONDS: Final = 86_400.0
"""How often to warn that a certificate will expire soon."""


class TlsStream(trio.abc.Stream):
    """An encrypted stream. One task may send while another receives.

    Unlike ``trio.SSLStream`` it needs no locks, because in TLS 1.3 receiving never waits for
    sending. It breaks in both directions when the other side is no longer trusted.

    Args:
        is_over: returns True if a peer's certificate must no longer be trusted.
        received: bytes that the caller has already read from ``stream``.

    Attributes:
        certificate: the peer's certificate, after the handshake.
        alert: the reason why the other side refused this side's certificate, if it did.
        wire: the stream that carries the records.
        read_wire: receives from it. May be replaced by a faster way.
    """

    certificate: Certificate  # ``Tls`` sets it, and no data may be sent or received before that

    def __init__(
        self,
        stream: trio.abc.Stream,
        context: ssl.SSLContext,
        *,
        is_server: bool,
        is_over: Callable[[Certificate], bool],
        received: bytes = b"",
    ) -> None:
        self.alert = ""
        self._has_ended = False  # the other side has shut TLS down
        self.wire: Final = stream
        self.read_wire: Callable[[int], Awaitable[bytes | bytearray]] = stream.receive_some
        self._incoming: Final = ssl.MemoryBIO()
        self._outgoing: Final = ssl.MemoryBIO()
        self._is_over: Final = is_over
        self.tls: Final = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._incoming.write(received)

    async def do_handshake(self) -> None:
        """Perform the handshake.

        Raises:
            ssl.SSLError: a side refuses the other. The other was told.
            trio.BrokenResourceError: the other side hung up.
        """
        while True:
            is_done = True
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                is_done = False
            finally:
                if written := self._outgoing.read():  # also the alert of a refusal
                    await self.wire.send_all(written)
            if is_done:
                return
            data = await self.wire.receive_some(RECEIVE_BYTES_MIN)
            if not data:
                raise trio.BrokenResourceError("it hung up during the TLS handshake")
            self._incoming.write(data)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See ``trio.abc.SendStream``."""
        await self.wire.send_all(self.encrypt(data))

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Return the records of ``data``. They must be sent on ``wire`` before any later ones.

        Raises:
            trio.BrokenResourceError: the other side is no longer trusted, or has sent an alert.
        """
        left = memoryview(data)
        self._check_trust()
        try:
            while left:  # one record each time
                left = left[self.tls.write(left) :]
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(_reason(error)) from error
        return self._outgoing.read()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See ``trio.abc.ReceiveStream``."""
        size = max_bytes or RECEIVE_BYTES_MAX
        while not (data := self._decrypt(size)) and not self._has_ended:
            received = await self.read_wire(size)
            if not received:
                return b""
            self._check_trust()
            self._incoming.write(received)
        return data

    @property
    def is_distrusted(self) -> bool:
        """True if the other side's certificate was accepted, but is no longer valid."""
        return hasattr(self, "certificate") and self._is_over(self.certificate)

    def _check_trust(self) -> None:
        if self._is_over(self.certificate):
            raise trio.BrokenResourceError("the certificate of the other side is no longer valid")

    def _decrypt(self, size: int) -> bytes:
        """All records that have arrived, up to ``size`` bytes."""
        records = []
        try:
            # Asking first is much cheaper than the exception of a read that finds nothing.
            while size > 0 and (self._incoming.pending or self.tls.pending()):
                if not (record := self.tls.read(size)):
                    self._has_ended = True
                    break
                records.append(record)
                size -= len(record)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self.alert = _reason(error)
            raise trio.BrokenResourceError(self.alert) from error
        return b"".join(records)

    async def wait_send_all_might_not_block(self) -> None:
        """See ``trio.abc.SendStream``."""
        await self.wire.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """Close without a TLS shutdown, because WebSockets have their own close frame."""
        await self.wire.aclose()


class FirstBytes(trio.abc.Stream):
    """A stream of which some bytes were read already."""

    def __init__(self, stream: trio.abc.Stream, received: bytes) -> None:
        self._stream: Final = stream
        self._received = received

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return the first bytes, then the bytes from the stream."""
        if data := self._received[:max_bytes]:
            await trio.lowlevel.checkpoint()
            self._received = self._received[len(data) :]
            return data
        return bytes(await self._stream.receive_some(max_bytes))

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Forwards to the stream."""
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        """Forwards to the stream."""
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """Forwards to the stream."""
        await self._stream.aclose()


def speaks_plain(error: BaseException) -> bool:
    """Whether a handshake failed because the other side does not speak TLS."""
    return isinstance(error, trio.BrokenResourceError) or (
        isinstance(error, ssl.SSLError)
        and error.reason in {"WRONG_VERSION_NUMBER", "UNEXPECTED_EOF_WHILE_READING"}
    )


class Tls:
    """Mutual TLS with the certificates of a directory.

    Args:
        credentials: this side's certificate, and whom it trusts.
        now_ns: the wall clock.
        accepts_plain: also accept connections without TLS, and open them where there is none.
    """

    def __init__(
        self, credentials: Credentials, now_ns: Callable[[], int], *, accepts_plain: bool = False
    ) -> None:
        self.credentials: Final = credentials
        self.accepts_plain: Final = accepts_plain
        self._now_ns: Final = now_ns
        # Two ordered sets: the unfinished inbound handshakes, oldest first, and all streams.
        self._handshakes: Final[dict[trio.CancelScope, None]] = {}
        self._streams: Final[WeakKeyDictionary[TlsStream, None]] = WeakKeyDictionary()
        self._warned_ns = 0  # when the last warning about the certificate's expiry was given
        self._is_watched = False  # ``keep_fresh`` reloads the files, so ``offer`` need not

    async def offer(self, stream: trio.abc.Stream, remote: str) -> TlsStream:
        """Perform the client's side of the handshake.

        Raises:
            Refused: the other side is not a node of this cluster.
            ssl.SSLError, trio.BrokenResourceError: it does not speak TLS (``speaks_plain``).
        """
        if not self._is_watched:
            with suppress(ConfigurationError):  # it is being renewed; the old one may still do
                self.credentials.refresh()
        tls = self._wrap(stream, is_server=False)
        try:
            await tls.do_handshake()
        except ssl.SSLError as error:
            if speaks_plain(error):
                raise
            raise Refused(f"{remote} is not trusted: {_reason(error)}") from error
        tls.certificate = self.credentials.check_peer(tls.tls, is_node=True)
        return tls

    async def accept(self, stream: trio.abc.Stream, remote: str) -> trio.abc.Stream:
        """Perform the server's side of the handshake. The caller limits the time.

        Returns:
            An encrypted stream, or if ``accepts_plain`` perhaps one that is not.

        Raises:
            Unavailable: the other side hung up, or was too slow while many others came.
            Refused: it has no certificate, or a wrong one.
        """
        with trio.CancelScope() as scope:
            self._handshakes[scope] = None
            if len(self._handshakes) > HANDSHAKES_MAX:
                oldest = next(iter(self._handshakes))
                del self._handshakes[oldest]
                oldest.cancel()
            try:
                return await self._accept(stream, remote)
            finally:
                self._handshakes.pop(scope, None)
        raise Unavailable(f"{remote}: more than {HANDSHAKES_MAX} TLS handshakes are unfinished")

    async def _accept(self, stream: trio.abc.Stream, remote: str) -> trio.abc.Stream:
        first = b""
        with suppress(trio.BrokenResourceError):
            first = bytes(await stream.receive_some(RECEIVE_BYTES_MIN))
        if not first:
            raise NothingSaid(f"{remote} hung up during the TLS handshake")
        try:
            if self.accepts_plain and not first.startswith(HANDSHAKE):
                return FirstBytes(stream, first)
            tls = self._wrap(stream, is_server=True, received=first)
            await tls.do_handshake()
            # False only drops the requirement, so both nodes and clients are accepted.
            tls.certificate = self.credentials.check_peer(tls.tls, is_node=False)
        except ssl.SSLError as error:
            if first.startswith(HANDSHAKE):
                await _read_to_end(stream)
            raise Refused(f"{remote} has no valid certificate: {_reason(error)}") from error
        except trio.BrokenResourceError as error:
            raise Unavailable(f"{remote} hung up during the TLS handshake") from error
        return tls

    def _wrap(
        self, stream: trio.abc.Stream, *, is_server: bool, received: bytes = b""
    ) -> TlsStream:
        is_over = partial(self._is_over, self.credentials.generation)  # before the context is read
        context = self.credentials.server if is_server else self.credentials.client
        tls = TlsStream(stream, context, is_server=is_server, is_over=is_over, received=received)
        self._streams[tls] = None
        return tls

    def _is_over(self, generation: int, certificate: Certificate) -> bool:
        """True if a peer is no longer trusted. ``generation`` is the value from the start of its
        connection, which differs from the current value once an authority has been removed.
        """
        return (
            generation != self.credentials.generation
            or certificate.expires_ns <= self._now_ns()
            or self.credentials.is_revoked(certificate)
        )

    async def keep_fresh(self, observe: "Observer") -> None:
        """Use changed certificates, and report those that end soon. Close the connections that are
        no longer trusted, even if nothing is being sent on them. Never returns.
        """
        self._is_watched = True
        reported = None
        last_problem = ""
        while True:
            try:
                await trio.to_thread.run_sync(self.credentials.refresh)
                last_problem = ""
            except ConfigurationError as error:
                if str(error) != last_problem:
                    last_problem = str(error)
                    observe(CertificateProblem(f"{error}; the last good files stay in use"))
            for stream in [each for each in self._streams if each.is_distrusted]:
                del self._streams[stream]
                await trio.aclose_forcefully(stream)
            if self.credentials.own != reported:
                reported = self.credentials.own
                observe(CertificateChanged(reported.account.name, reported.expires_ns))
            now_ns = self._now_ns()
            warning = self.credentials.own.expiry_warning(now_ns)
            if warning and now_ns - self._warned_ns >= WARNING_SECONDS * NANOSECONDS:
                self._warned_ns = now_ns
                observe(CertificateProblem(warning))
            await trio.sleep(CERTIFICATE_LOOK_SECONDS)


async def _read_to_end(stream: trio.abc.Stream) -> None:
    """Give the other side time to read why it was refused: the kernel discards the reason if a
    socket is closed with unread bytes.
    """
    with trio.move_on_after(CLOSE_TIMEOUT_SECONDS), suppress(trio.BrokenResourceError):
        while await stream.receive_some(RECEIVE_BYTES_MIN):
            pass


def _reason(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return str(error.verify_message)
    return (error.reason or str(error)).lower().replace("_", " ")
