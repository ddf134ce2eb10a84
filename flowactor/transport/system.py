"""The real network: TCP, and Unix sockets between the processes of a shared node.

A socket that a forked child inherits would stay open after this process dies. ``hide_from_forks``
keeps it out of later children. ``FORKS.events`` changes with each fork, and so reveals one that
happened before the socket was hidden.
"""

import errno
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from flowactor._support.fork_safety import FORKS, hide_from_forks, hide_port_from_forks
from flowactor.limits import CONNECT_TIMEOUT_SECONDS
from flowactor.security.certificates import Credentials
from flowactor.transport.addresses import format_address
from flowactor.transport.tls import Tls

SILENCE_SECONDS: Final = int(CONNECT_TIMEOUT_SECONDS)
"""A connection ends if sent bytes are not acknowledged for this long. Without this limit, TCP
retries at growing intervals for a quarter of an hour, and a link stays dead for minutes after a
partition has healed.
"""
LISTEN_BACKLOG: Final = 1024
_CONNECTS_MAX: Final = 3
"""How often a connection is opened while the process keeps forking. The last one is kept."""
_resolve: Final = trio.socket.getaddrinfo
_DROP_TIME_OF_MACOS: Final = 0x80
"""``TCP_RXT_CONNDROPTIME``, which Python does not name: the user timeout of macOS."""
_UNIX_PATH_BYTES_MAX: Final = 100
"""The address of a Unix socket has 108 bytes on Linux, and 104 on macOS."""
_NUMERIC: Final = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV


class TcpNetwork:
    """Streams over TCP. Trio sets TCP_NODELAY on each."""

    async def open_stream(self, host: str, port: int) -> trio.SocketStream:
        """Connect to the first address of the host that answers."""
        stream = await _connect(partial(trio.open_tcp_stream, host, port))
        _limit_silence(stream.socket)
        return stream

    async def listen(self, host: str, port: int) -> tuple[Sequence[trio.SocketListener], int]:
        """Listen on all addresses of ``host`` that this machine has. ``localhost`` often has an
        IPv6 address in containers that have no IPv6. With port 0, listen only on the first address,
        because the others might not get the same port.
        """
        listeners: list[trio.SocketListener] = []
        missing: OSError | None = None
        for address in await _addresses(host, port):
            try:
                listeners += await trio.open_tcp_listeners(
                    port, host=address, backlog=LISTEN_BACKLOG
                )
                hide_port_from_forks(listeners[-1].socket)
            except OSError as error:
                if error.errno not in {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}:
                    for listener in listeners:
                        await listener.aclose()
                    raise
                missing = error
            if listeners and port == 0:
                break
        if not listeners:
            raise missing or OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        for listener in listeners:
            _limit_silence(listener.socket)  # accepted sockets inherit it
        bound: int = listeners[0].socket.getsockname()[1]
        return listeners, bound

    def remote_name(self, stream: trio.abc.Stream) -> str:
        """``host:port`` of the other end, or ``unknown`` if it has already disconnected."""
        assert isinstance(stream, trio.SocketStream)
        try:
            host, port, *_ = stream.socket.getpeername()
        except OSError:
            return "unknown"
        return format_address(host, port)


class UnixNetwork:
    """Streams over the Unix socket at ``path``. Hosts and ports are ignored."""

    def __init__(self, path: Path) -> None:
        self._path: Final = path

    async def open_stream(self, host: str, port: int) -> trio.SocketStream:
        """Connect to the socket."""
        del host, port
        with _short_path(self._path) as path:
            return await _connect(partial(trio.open_unix_socket, path))

    async def listen(self, host: str, port: int) -> tuple[Sequence["_UnixListener"], int]:
        """Create the socket. It replaces an existing one, so the caller must hold a lock."""
        del host
        sock = hide_from_forks(trio.socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        try:
            self._path.unlink(missing_ok=True)
            with _short_path(self._path) as path:
                await sock.bind(path)
            sock.listen(LISTEN_BACKLOG)
        except BaseException:
            sock.close()
            raise
        return [_UnixListener(sock)], port

    def remote_name(self, stream: trio.abc.Stream) -> str:
        """The other end of a Unix socket has no address."""
        del stream
        return "a local process"


class _UnixListener(trio.abc.Listener[trio.SocketStream]):
    """Accepts connections that no forked child has, so clients notice when this process dies."""

    def __init__(self, sock: trio.socket.SocketType) -> None:
        self._listener: Final = trio.SocketListener(sock)

    async def accept(self) -> trio.SocketStream:
        while True:
            await trio.lowlevel.wait_readable(self._listener.socket)
            forks = FORKS.events
            stream = await self._listener.accept()
            hide_from_forks(stream.socket)
            if FORKS.events == forks:
                return stream
            # The process has forked meanwhile, so the child may have inherited this socket.
            with stream.socket, suppress(OSError):  # the client connects again
                stream.socket.shutdown(socket.SHUT_RDWR)

    async def aclose(self) -> None:
        await self._listener.aclose()


@contextmanager
def _short_path(path: Path) -> Iterator[str]:
    """A name for ``path`` that fits into a socket address, if necessary through a symbolic link."""
    if len(os.fsencode(path)) <= _UNIX_PATH_BYTES_MAX:
        yield str(path)
        return
    with TemporaryDirectory(prefix="flowactor-", dir="/tmp") as folder:  # TMPDIR may be long too
        link = Path(folder, "to")
        link.symlink_to(path.parent)
        yield str(link / path.name)


class BareSocket:
    """Uses the socket of a stream with fewer system calls and passes of the event loop."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._socket: Final = stream.socket

    def send_some(self, data: bytes) -> int:
        """Return how many bytes the system has taken. An error is left for the stream to find."""
        try:
            return os.write(self._socket.fileno(), data)
        except OSError:
            return 0

    async def receive_some(self, bytes_max: int) -> bytes:
        """Wait first, then read: there is rarely anything yet. Empty if the stream has ended."""
        while (descriptor := self._socket.fileno()) >= 0:
            await trio.lowlevel.wait_readable(descriptor)
            try:
                # Ask again, because the socket may have been closed and its number reused.
                return os.read(self._socket.fileno(), bytes_max)
            except BlockingIOError:
                continue
            except OSError:
                break
        return b""


async def _connect(open_stream: Callable[[], Awaitable[trio.SocketStream]]) -> trio.SocketStream:
    """Open a connection that no forked child has. A child that was forked while the connection was
    being opened has inherited it, so that connection is shut down and replaced.
    """
    tries = 0
    while True:
        forks = FORKS.events
        tries = tries + 1
        stream = await open_stream()
        hide_from_forks(stream.socket)
        if FORKS.events == forks or tries == _CONNECTS_MAX:
            return stream
        with stream.socket, suppress(OSError):
            stream.socket.shutdown(socket.SHUT_RDWR)


async def _addresses(host: str, port: int) -> list[str]:
    """The numeric addresses to listen on, each once."""
    found = await _resolve(host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    names = (socket.getnameinfo(address, _NUMERIC) for _, _, _, _, address in found)
    return list(dict.fromkeys(numeric_host for numeric_host, _ in names))


def _limit_silence(sock: trio.socket.SocketType) -> None:
    """Set keep-alive and the user timeout, so that a dead peer is detected even on an idle
    connection, such as between two nodes that have nothing to tell each other.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = {
        "TCP_KEEPIDLE": SILENCE_SECONDS,
        "TCP_KEEPALIVE": SILENCE_SECONDS,  # the name on macOS
        "TCP_KEEPINTVL": max(1, SILENCE_SECONDS // 3),
        "TCP_KEEPCNT": 3,
        "TCP_USER_TIMEOUT": SILENCE_SECONDS * 1000,
    }
    for name, value in options.items():
        if (option := getattr(socket, name, None)) is not None:  # not all exist on every system
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
    if sys.platform == "darwin":
        sock.setsockopt(socket.IPPROTO_TCP, _DROP_TIME_OF_MACOS, SILENCE_SECONDS)


def random_mask() -> bytes:
    """An unpredictable masking key for one WebSocket frame."""
    return os.urandom(4)


def open_tls(directory: Path, *, accepts_plain: bool = False, is_node: bool = False) -> Tls:
    """TLS with the certificate in a directory, on the clock of this machine.

    Raises:
        ConfigurationError: the certificate cannot be used.
    """
    return Tls(Credentials(directory, is_node=is_node), time.time_ns, accepts_plain=accepts_plain)
