"""Ensures that every client operation is applied at most once (rule *proposal_once*).

Suppose that request 7 of a session is applied, but the connection breaks before the reply arrives.
The client sends request 7 again, and gets the stored reply. A later request *acknowledges* the
reply, so that the group can forget it.

A session remembers the reply to each sequence until the client acknowledges it, and returns the
same reply to a repeated request. Sequences below its ``floor`` are forgotten, so requests with them
are refused. The floor rises when the client acknowledges replies, or when more than
``SESSION_REPLIES_MAX`` replies are unacknowledged. A session expires after
``SESSION_EXPIRY_SECONDS`` of log time without use.

Each reply is a row. A reply that is acknowledged before the next ``take_writes`` never becomes one.

**Rejected alternatives.**

- *Refusing new requests from a client that never acknowledges.* A late duplicate of a refused
  request could then be applied. The oldest replies are dropped instead.
- *Expiring sessions with a timer.* It would wake an idle cluster. The next entry removes them, with
  the same observable result.

**What a change must preserve.** A reply may be forgotten only by raising the floor past it, or with
its whole session, and the floor never falls. Otherwise a duplicate would be applied again. See
``tests/machine/test_sessions.py``.
"""

from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from typing import Any, Final, TypeGuard

from attrs import Factory, define

from flowactor.codec import records
from flowactor.identity import SessionId
from flowactor.limits import NANOSECONDS, SESSION_EXPIRY_SECONDS, SESSION_REPLIES_MAX
from flowactor.machine.entries import ClientOperation
from flowactor.machine.operations import OpenSession
from flowactor.machine.replies import Done, Rejected, Reply
from flowactor.machine.rows.schema import declare_table
from flowactor.ports import RowReader, RowWrite

EXPIRY_NS: Final = int(SESSION_EXPIRY_SECONDS * NANOSECONDS)
SEQUENCE_MAX: Final = 2**63 - 1
"""The maximum of an SQLite integer."""

SESSIONS: Final = declare_table(
    "sessions", (("session", "TEXT"),), (("last_ns", "INTEGER"), ("floor", "INTEGER")), order=7
)
SESSION_REPLIES: Final = declare_table(
    "session_replies", (("session", "TEXT"), ("sequence", "INTEGER")), (("reply", "BLOB"),), order=8
)


def is_expired(reply: object) -> TypeGuard[Rejected]:
    """True if the group does not know the session, or no longer remembers the reply."""
    return isinstance(reply, Rejected) and reply.code == "SessionExpired"


@define(eq=False)
class SessionState:
    """The state of a session.

    ``last_ns`` is the log time of its last use, and ``replies`` has the replies by sequence, from
    ``floor`` on. The other fields track what ``take_writes`` has to do:

    - ``in_rows``: the table ``sessions`` has a row with this id.
    - ``stored``: the sequences whose replies were written as rows.
    - ``stale``: the sequences with rows left over from an expired session with the same id.
    - ``dirty``: the session has changed, and is listed in ``Sessions._dirty``.
    """

    id: SessionId
    last_ns: int
    floor: int = 1
    replies: dict[int, Reply] = Factory(dict)
    in_rows: bool = False
    stored: set[int] = Factory(set)
    stale: set[int] = Factory(set)
    dirty: bool = False

    def raise_floor(self, floor: int) -> None:
        """Forget all replies below ``floor``, which must not be below the current floor."""
        replies = self.replies
        # Loop over the replies or over the skipped numbers, whichever are fewer.
        if floor - self.floor > len(replies):
            for sequence in [sequence for sequence in replies if sequence < floor]:
                del replies[sequence]
        else:
            for sequence in range(self.floor, floor):
                replies.pop(sequence, None)
        self.floor = floor

    def remember(self, sequence: int, reply: Reply) -> None:
        """Store a reply. If there are too many, drop the oldest quarter at once, which keeps the
        cost low for a client that never acknowledges.
        """
        self.replies[sequence] = reply
        if len(self.replies) > SESSION_REPLIES_MAX:
            self.raise_floor(sorted(self.replies)[SESSION_REPLIES_MAX // 4])


class Sessions:
    """All live sessions of the group."""

    def __init__(self, rows: RowReader) -> None:
        self._live: dict[SessionId, SessionState] = {}
        self._dirty: list[SessionState] = []
        # The expired sessions whose rows have yet to be deleted.
        self._expired: dict[SessionId, SessionState] = {}
        for session_id, last_ns, floor in rows.scan(SESSIONS.name):
            self._live[session_id] = SessionState(session_id, last_ns, floor, in_rows=True)
        for session_id, sequence, reply in rows.scan(SESSION_REPLIES.name):
            session = self._live[session_id]
            session.replies[sequence] = records.decode(reply)
            session.stored.add(sequence)
        # A heap with one item for each live session: the earliest time at which it can expire.
        self.due = [(session.last_ns + EXPIRY_NS, session.id) for session in self._live.values()]
        heapify(self.due)

    def expire(self, clock_ns: int) -> None:
        """Remove expired sessions."""
        while self.due and self.due[0][0] <= clock_ns:
            _, session_id = heappop(self.due)
            session = self._live[session_id]
            # Using a session does not update the heap, so its real expiry may be later.
            due_ns = session.last_ns + EXPIRY_NS
            if due_ns > clock_ns:
                heappush(self.due, (due_ns, session.id))
            else:
                del self._live[session.id]
                if session.in_rows:
                    self._expired[session.id] = session

    def open(self, operation: OpenSession, clock_ns: int) -> Reply:
        """Open a session, or reuse an existing one."""
        session_id = operation.session
        # The log time at which a node received the client's request, if it is known.
        asked_ns = operation.asked_ns
        session = self._live.get(session_id)
        if session is not None:
            self._touch(session, clock_ns)
            return Done(changed=False)
        # A very late duplicate must not reopen an expired session, whose old requests could then be
        # applied a second time.
        if asked_ns is not None and clock_ns - asked_ns >= EXPIRY_NS:
            return Rejected("SessionExpired", f"session {session_id!r} was asked for too long ago")
        self._begin(session_id, clock_ns)
        return Done(changed=True)

    def _begin(self, session_id: SessionId, last_ns: int) -> SessionState:
        """Create a session. It takes over any rows of an expired session with the same id."""
        session = SessionState(session_id, last_ns)
        if earlier := self._expired.pop(session_id, None):
            session.in_rows = True
            session.stale = earlier.stored | earlier.stale
        self._live[session_id] = session
        heappush(self.due, (last_ns + EXPIRY_NS, session_id))
        self._touch(session, last_ns)
        return session

    def admit(self, operation: ClientOperation, clock_ns: int) -> SessionState | Reply:
        """Check whether an operation must be applied. Returns the session that records its reply if
        so, otherwise the reply itself.
        """
        session = self._live.get(operation.session)
        if session is None:
            return Rejected(
                "SessionExpired", f"session {operation.session!r} is not known (any more)"
            )
        self._touch(session, clock_ns)
        sequence = operation.sequence
        if sequence > SEQUENCE_MAX:
            return Rejected("InvalidInput", f"sequence {sequence} is too large")
        # The client has all replies below ``acknowledged``. A request cannot acknowledge itself.
        floor = min(operation.acknowledged, sequence)
        if floor > session.floor:
            session.raise_floor(floor)
        if sequence < session.floor:
            return Rejected(
                "SessionExpired", f"the reply of sequence {sequence} is not remembered any more"
            )
        reply = session.replies.get(sequence)
        return session if reply is None else reply

    def remember(self, session: SessionState, sequence: int, reply: Reply) -> None:
        """Store the reply to an admitted operation. The session may have to be marked as dirty
        again, because some operations, such as a deletion, call ``take_writes`` while they are
        applied.
        """
        session.remember(sequence, reply)
        if not session.dirty:
            self._touch(session, session.last_ns)

    def reply_to(self, session_id: SessionId, sequence: int) -> Reply | None:
        """The reply to a sequence, if it is remembered."""
        session = self._live.get(session_id)
        return None if session is None else session.replies.get(sequence)

    # -- moving -----------------------------------------------------------------------------------

    def export(self, as_of_ns: int, after: tuple[Any, ...]) -> Iterator[tuple[Any, ...]]:
        """All sessions and their replies as (session, sequence, values), starting after (session,
        sequence). Sequence 0 is the session itself, with its age and its floor as values.
        """
        last_session, last_sequence = after or ("", -1)
        for session_id in sorted(name for name in self._live if name >= last_session):
            session = self._live[session_id]
            start = last_sequence if session_id == last_session else -1
            if start < 0:  # nothing of this session has been exported yet
                yield session_id, 0, (max(as_of_ns - session.last_ns, 0), session.floor)
            for sequence in sorted(number for number in session.replies if number > start):
                yield session_id, sequence, (records.encode(session.replies[sequence]),)

    def import_row(
        self, session_id: SessionId, sequence: int, values: tuple[Any, ...], clock_ns: int
    ) -> None:
        """Import an item of another group's ``export``, so that this group gives the same replies.
        A session must come before its replies.
        """
        session = self._live.get(session_id)
        if sequence == 0:
            age_ns, floor = values
            last_ns = max(clock_ns - age_ns, 0)
            if session is None:
                session = self._begin(session_id, last_ns)
            self._touch(session, max(session.last_ns, last_ns))
            session.raise_floor(max(session.floor, floor))
        elif session is not None and sequence >= session.floor:
            self._touch(session, session.last_ns)
            session.remember(sequence, records.decode(values[0]))

    def _touch(self, session: SessionState, clock_ns: int) -> None:
        """Set the time of the session's last use, and mark it for the next ``take_writes``."""
        session.last_ns = clock_ns
        if not session.dirty:
            session.dirty = True
            self._dirty.append(session)

    def take_writes(self) -> Iterator[RowWrite]:
        for session in self._expired.values():
            yield RowWrite(SESSIONS.name, (session.id,), None)
            for sequence in sorted(session.stored | session.stale):
                yield RowWrite(SESSION_REPLIES.name, (session.id, sequence), None)
        for session in self._dirty:
            session.dirty = False
            # It may have expired, and even been replaced, since it was marked.
            if self._live.get(session.id) is session:
                yield from self._write(session)
        self._expired.clear()
        self._dirty.clear()

    def _write(self, session: SessionState) -> Iterator[RowWrite]:
        session.in_rows = True
        yield RowWrite(SESSIONS.name, (session.id,), (session.last_ns, session.floor))
        for sequence in sorted((session.stored | session.stale) - session.replies.keys()):
            yield RowWrite(SESSION_REPLIES.name, (session.id, sequence), None)
        for sequence in sorted(session.replies.keys() - session.stored):
            encoded = records.encode(session.replies[sequence])
            yield RowWrite(SESSION_REPLIES.name, (session.id, sequence), (encoded,))
        session.stored = set(session.replies)
        session.stale.clear()

    def digestible(self) -> list[Any]:
        """Plain values that are equal exactly if the sessions are equal."""
        return [
            (
                session.id,
                session.last_ns,
                session.floor,
                [
                    (number, records.encode(reply))
                    for number, reply in sorted(session.replies.items())
                ],
            )
            for _, session in sorted(self._live.items())
        ]
