"""Carries the reports of a step body from its worker process to the node, over a socket pair."""

import socket
import struct
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.reduction import ForkingPickler
from typing import Final

import trio
from attrs import frozen

from flowactor.actors import single_error
from flowactor.errors import Overloaded, Refused
from flowactor.steps.outcomes import Outcome
from flowactor.workflow import Reporter, encode_failure

__all__ = ["ReportLine", "with_reports"]

_HEAD: Final = struct.Struct("!HI")
"""The sizes of a stream's name and of a payload. A heartbeat has no name."""
_READ_BYTES: Final = 16 * 1024


@frozen
class ReportLine:
    """What a worker process needs to report: a pickled socket, which can be opened once."""

    _socket: bytes
    _last_details: bytes

    @contextmanager
    def opened(self) -> Iterator[Reporter]:
        """In the worker process."""
        with ForkingPickler.loads(self._socket) as line:
            line.setblocking(True)  # the socket's interface
            try:
                yield _Writer(line, self._last_details)
            finally:
                with suppress(OSError):  # children of the body may have the socket, too
                    line.shutdown(socket.SHUT_WR)


class _Writer:
    """A ``Reporter``. It blocks while the node does not read."""

    def __init__(self, line: socket.socket, last_details: bytes) -> None:
        self.last_details = last_details
        self._line: Final = line
        self._lock: Final = threading.Lock()

    def begin(self) -> None:
        self.heartbeat(b"")

    def heartbeat(self, details: bytes) -> None:
        self.send("", details)

    def send(self, stream: str, value: bytes) -> None:
        name = stream.encode()
        with self._lock:
            self._line.sendall(_HEAD.pack(len(name), len(value)) + name + value)


async def with_reports(
    reporter: Reporter, perform: Callable[[ReportLine], Awaitable[Outcome]]
) -> Outcome:
    """Return the outcome of ``perform``, after all its reports were passed to ``reporter``."""
    ours, theirs = socket.socketpair()
    with trio.socket.from_stdlib_socket(ours) as reading:
        with theirs:
            line = ReportLine(bytes(ForkingPickler.dumps(theirs)), reporter.last_details)
        try:
            with single_error():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_read, reading, reporter)
                    return await perform(line)
        except (Overloaded, Refused) as error:
            return encode_failure(error)
    raise AssertionError("nothing cancels the nursery")


async def _read(line: trio.socket.SocketType, reporter: Reporter) -> None:
    buffer = bytearray()
    while data := await line.recv(_READ_BYTES):
        buffer += data
        while len(buffer) >= _HEAD.size:
            name_size, size = _HEAD.unpack_from(buffer)
            start = _HEAD.size + name_size
            if len(buffer) < start + size:
                break
            name, payload = buffer[_HEAD.size : start].decode(), bytes(buffer[start : start + size])
            del buffer[: start + size]
            if name:
                reporter.send(name, payload)
            else:
                reporter.heartbeat(payload)
