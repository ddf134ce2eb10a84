"""Carries heartbeats, stream values, log records and outcomes from a worker process to the node.

The worker's threads and the children that it forks all write to one pipe. Each message is cut into
chunks that the system writes atomically, so writers need no lock, and one that is killed in the
middle of a message does not damage the others.
"""

import os
import pickle
import select
import struct
from collections import defaultdict
from collections.abc import Iterator
from enum import IntEnum
from itertools import count
from typing import Final

from flowactor.workflow import Cancelled

_HEAD: Final = struct.Struct("!QQBH")
"""The writer's process id, its number for the message, the kind, and the size of the chunk."""
_CHUNK_BYTES: Final = select.PIPE_BUF - _HEAD.size


class ReportKind(IntEnum):
    """The kinds of messages."""

    PART = 0
    """Not the last chunk of its message."""
    HEARTBEAT = 1
    VALUE = 2
    """The name of a stream and a payload."""
    LOG = 3
    READY = 4
    """The body begins."""
    OUTCOME = 5
    """A pickled ``Ending``."""
    WAITING = 6
    """One byte: 1 when the body begins to wait for a database connection, and 0 afterwards."""
    LOADED = 7
    """The code of a step is imported."""
    SETUP_FAILED = 8
    """A pickled ``SetupFailure``. The worker exits."""


class ReportWriter:
    """The worker's end of the pipe. It blocks while the node does not read."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor: Final = descriptor
        self._numbers: Final = count()

    def write(self, kind: ReportKind, data: bytes = b"") -> None:
        """Send one message."""
        message_id = os.getpid(), next(self._numbers)
        # An empty message still needs one chunk.
        for start in range(0, len(data) or 1, _CHUNK_BYTES):
            chunk = data[start : start + _CHUNK_BYTES]
            is_last = start + _CHUNK_BYTES >= len(data)
            head = _HEAD.pack(*message_id, kind if is_last else ReportKind.PART, len(chunk))
            os.write(self._descriptor, head + chunk)


class ReportReader:
    """Reassembles messages from the bytes of the pipe."""

    def __init__(self) -> None:
        self._buffer: Final = bytearray()
        self._parts: Final = defaultdict[tuple[int, int], bytearray](bytearray)

    def feed(self, data: bytes | bytearray) -> Iterator[tuple[ReportKind, bytes]]:
        """Yield the messages that ``data`` completes."""
        self._buffer.extend(data)
        while len(self._buffer) >= _HEAD.size:
            process, number, kind, size = _HEAD.unpack_from(self._buffer)
            end = _HEAD.size + size
            if len(self._buffer) < end:
                return
            self._parts[process, number] += self._buffer[_HEAD.size : end]
            del self._buffer[:end]
            if kind != ReportKind.PART:
                yield ReportKind(kind), bytes(self._parts.pop((process, number)))


class PipeReporter:
    """The ``Reporter`` of one attempt in a worker process.

    Attributes:
        is_over: the body has ended. A thread that it left behind must not report for the next one.
    """

    def __init__(self, writer: ReportWriter, last_details: bytes) -> None:
        self.last_details = last_details
        self.is_over = False
        self._writer: Final = writer

    def begin(self) -> None:
        """Do nothing, because ``READY`` has started the node's heartbeat timeout."""

    def add_wait(self, seconds: float) -> None:
        """Do nothing, because a body in a process does not share the GIL with other bodies."""

    def set_waiting(self, is_waiting: bool) -> None:
        """See ``Reporter``. Nothing holds back a body in a process."""

    def heartbeat(self, details: bytes) -> None:
        """See ``Reporter``."""
        self._write(ReportKind.HEARTBEAT, details)

    def send(self, stream: str, value: bytes) -> None:
        """See ``Reporter``."""
        self._write(ReportKind.VALUE, pickle.dumps((stream, value)))

    def _write(self, kind: ReportKind, data: bytes) -> None:
        if self.is_over:
            raise Cancelled("the attempt has ended")
        self._writer.write(kind, data)
