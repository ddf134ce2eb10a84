"""Carries jobs from the node to a worker process, so that the node can take them back.

Each job has a number. Its data travels through a socket, and its number through a pipe, as a
*ticket*. The worker begins a job only after it has read the ticket. The node keeps the reading end
of that pipe open too, and takes jobs back by reading their tickets itself. Each ticket is read
exactly once, so the node always knows which jobs have begun, even if the worker is busy or dead.

The worker skips the data of the jobs whose tickets it never got.
"""

import os
import select
import struct
from collections.abc import Iterator
from typing import IO, Final

_TICKET: Final = struct.Struct("!Q")
_HEAD: Final = struct.Struct("!QQ")
"""The number of a job, and the size of its data."""


def framed(number: int, data: bytes) -> bytes:
    """Return what the node writes to the socket for a job."""
    return _HEAD.pack(number, len(data)) + data


def write_tickets(descriptor: int, numbers: range) -> None:
    """Let the worker begin these jobs. They must be few, so that the write is atomic."""
    os.write(descriptor, b"".join(map(_TICKET.pack, numbers)))


def take_tickets(descriptor: int) -> int:
    """Take all tickets that the worker has not read, and return how many they were."""
    try:
        return len(os.read(descriptor, select.PIPE_BUF)) // _TICKET.size
    except BlockingIOError:
        return 0


def received_jobs(tickets: int, stream: IO[bytes]) -> Iterator[bytes]:
    """In the worker: yield the data of each job that it must run, until the node has no more."""
    poll = select.poll()
    poll.register(tickets, select.POLLIN)
    while True:
        try:
            ticket = os.read(tickets, _TICKET.size)
        except BlockingIOError:  # the node shares this end of the pipe, and must never block
            poll.poll()
            continue
        if not ticket:
            return
        (wanted,) = _TICKET.unpack(ticket)
        number, data = _read_job(stream)
        while number != wanted:
            number, data = _read_job(stream)
        yield data


def _read_job(stream: IO[bytes]) -> tuple[int, bytes]:
    number, size = _HEAD.unpack(_read_exactly(stream, _HEAD.size))
    return number, _read_exactly(stream, size)


def _read_exactly(stream: IO[bytes], size: int) -> bytes:
    data = stream.read(size)
    if len(data) < size:
        raise EOFError
    return data
