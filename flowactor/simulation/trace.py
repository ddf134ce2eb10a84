"""Records every event of a simulation in order, and computes the digest of that trace.

Two runs are identical exactly if their digests are equal. So a trace must not contain anything that
may differ between processes: no ``id``, no ``repr`` of an object, no set, no computed float.
"""

import marshal
from hashlib import blake2b
from typing import Final

Detail = int | str | bytes | None
Line = tuple[int, int, str, tuple[Detail, ...]]
"""(virtual nanoseconds, node or 0 for the whole cluster, kind, details)."""

CHUNK_LINES: Final = 512
MARSHAL_VERSION: Final = 2
"""The last version that does not encode object sharing, which differs between processes."""


class Kind:
    """The kinds of trace lines, with their details."""

    FAULT = "fault"
    """node 0: (kind of fault, its source, 1 at its beginning or 0 at its end)"""
    STARTED = "started"
    """a node's process started: (applied index, last index of its log)"""
    WORKER = "worker"
    """a worker's process started: (name,). Its later lines are STEP, EFFECT and STOPPED"""
    STOPPED = "stopped"
    """a node's process ended: (reason,)"""
    SENT = "sent"
    """a node sent a message: (message number, receiver, type, term)"""
    RECEIVED = "received"
    """a node received a message: (message number, sender)"""
    ROLE = "role"
    """a node changed its role: (role, term, leader)"""
    APPENDED = "appended"
    """entries became durable in a node's log: (first index, last index, term)"""
    COMMITTED = "committed"
    """a node applied an entry: (index, term, digest of the entry's data)"""
    DELETED = "deleted"
    """a node left the group and is about to delete its replica: ()"""
    INSTALLED = "installed"
    """a node installed a snapshot: (index, term)"""
    OPENED = "opened"
    """a run started, at the first node that applied it: (run id, workflow id, type, owner, index)
    """
    OWNER = "owner"
    """a run got a new owner: (run id, owner, epoch, index)"""
    ADVANCED = "advanced"
    """a run advanced: (run id, position, number of commands, index)"""
    CLOSED = "closed"
    """a run ended: (run id, status, index)"""
    STEP = "step"
    """a node executes a step: (run id, step, attempt, event: started, completed, failed ...)"""
    EFFECT = "effect"
    """a step had an effect on the outside world: (ledger, key, number of the entry)"""
    ASKED = "asked"
    """a client sent a request: (client, request number, request, receiving node)"""
    ANSWERED = "answered"
    """a client got an answer: (client, request number, answer)"""
    PHASE = "phase"
    """node 0: (faults, healing or done,)"""
    FAILED = "failed"
    """node 0: (checker, message)"""


class Trace:
    """Collects trace lines and hashes them in chunks.

    Args:
        keep: keep all lines in memory, for a timeline. There are many.
    """

    def __init__(self, *, keep: bool = False) -> None:
        self.lines: Final[list[Line]] = []
        self._keep: Final = keep
        self._chunk: list[Line] = []
        self._hash: Final = blake2b(digest_size=16)
        self.count = 0

    def add(self, at_ns: int, node: int, kind: str, *details: Detail) -> None:
        """Append one line."""
        chunk = self._chunk
        chunk.append((at_ns, node, kind, details))
        if len(chunk) >= CHUNK_LINES:
            self._fold()

    def add_line(self, line: Line) -> None:
        """Like ``add``, for callers that have the details as a tuple."""
        self._chunk.append(line)
        if len(self._chunk) >= CHUNK_LINES:
            self._fold()

    def finish(self) -> str:
        """The digest of all lines so far, as 32 hexadecimal digits."""
        self._fold()
        return self._hash.hexdigest()

    def _fold(self) -> None:
        """Add the buffered lines to the digest, and update ``lines`` and ``count``."""
        chunk = self._chunk
        self._chunk = []
        if self._keep:
            self.lines.extend(chunk)
        self.count += len(chunk)
        self._hash.update(marshal.dumps(chunk, MARSHAL_VERSION))
