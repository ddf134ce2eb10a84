"""Client sessions, which ensure that a change is applied at most once, however often it is sent.

Every change carries a session id and a sequence number. The cluster keeps the reply until the
client confirms, with ``acknowledged``, that it will not resend the change. An abandoned change also
counts as acknowledged: it is never resent, and the cluster refuses late duplicates.

At most ``SESSION_REPLIES_MAX`` sequence numbers are in use, because the cluster keeps that many
replies. Requests to the management group use a separate session, so they do not depend on any other
group.

A session that has been idle for half its expiry time is replaced before the next change. If a
session turns out to have expired on the first attempt, nothing was applied, and the change is sent
in a new session. Only a node that installed a snapshot during the attempt cannot be sure of that,
and reports an unknown outcome.
"""

import trio

from flowactor.identity import SessionId
from flowactor.limits import SESSION_REPLIES_MAX


class ClientSession:
    """The sequence numbers of an open session.

    Attributes:
        acknowledged: the lowest sequence number whose reply may still be needed.
        used_at: Trio time of the latest change; maintained by the caller.
        opened_ns: the cluster's log time when the session was opened; maintained by the caller.
    """

    def __init__(
        self, session_id: SessionId, used_at: float, window: int = SESSION_REPLIES_MAX
    ) -> None:
        self.id = session_id
        self.acknowledged = 1
        self.used_at = used_at
        self.opened_ns = 0
        self._window = window
        self._next = 1
        self._settled: set[int] = set()  # ended, but an earlier number is still outstanding
        self._room = trio.lowlevel.ParkingLot()

    @property
    def is_full(self) -> bool:
        """True if ``begin`` would wait."""
        return self._next >= self.acknowledged + self._window

    async def begin(self) -> int:
        """Return the next sequence number. It is outstanding until ``end``.

        Waits while too many are outstanding, because the cluster keeps a bounded number of replies.
        """
        while self.is_full:
            await self._room.park()
        return self.begin_now()

    def begin_now(self) -> int:
        """Like ``begin``, for a session that is not full."""
        sequence = self._next
        self._next = self._next + 1
        return sequence

    def end(self, sequence: int) -> None:
        """Release the sequence number of a change that was answered or abandoned."""
        self._settled.add(sequence)
        while self.acknowledged in self._settled:
            self._settled.remove(self.acknowledged)
            self.acknowledged += 1
        if self._room:
            self._room.unpark_all()
