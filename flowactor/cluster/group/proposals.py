"""Tracks the client operations that this node has proposed, until they are applied here.

The leader sends no replies. A request completes when this node's own machine applies the operation,
so clients of this node read their own writes. Any loss on the way is repaired by proposing the same
bytes again; sessions make duplicates harmless (rule *proposal_once*).

**Why.** If the leader sent the answers, it would have to track remote requests, and a leader change
could lose the answer to a committed operation. Every node computes every answer anyway. Clients
also read their own writes, because the node that answered has applied them.

**Costs.** Every operation must be safe to resend, so it carries a session and sequence, an epoch
and position, an attempt, or a term. Followers learn of a commit one message later than the leader.
To shorten that delay, the leader notifies forwarding nodes immediately (``ShareCommit``).

Deadlines are checked once per tick, because a cancel scope for each request would cost more than
the request itself.

The path of a request, 4 of 20. Next: ``cluster.group.actor``.
"""

from collections.abc import Collection, Iterable
from typing import Any, Final

from attrs import define, evolve, field

from flowactor.concurrency import Promise
from flowactor.errors import DeadlineExceeded, Overloaded
from flowactor.identity import SessionId
from flowactor.machine.clients.sessions import is_expired
from flowactor.raft import RefusalReason

Key = tuple[SessionId, int]

DOUBLINGS_MAX: Final = 3
"""How often the retry interval of an operation doubles."""


@define(eq=False)
class PendingOperation:
    """One pending operation.

    Attributes:
        operation: its encoded bytes.
        sent_ns: when it was last sent to the leader, on the monotonic clock.
        deadline_ns: the latest deadline of its clients, on the monotonic clock.
        appended_term: the term in which this node, as leader, appended it; 0 if it was forwarded.
        times_sent: how often it was sent. This must never be too low, because ``overloaded`` takes
            1 as proof that it is in no log.
        promise: settled with the reply.
        users: the number of waiting clients.
        maybe_applied: a snapshot has replaced entries that may have contained it.
    """

    operation: bytes
    sent_ns: int
    deadline_ns: int
    appended_term: int
    times_sent: int = 1
    promise: Promise[Any] = field(factory=Promise)
    users: int = 0
    maybe_applied: bool = False


class Proposals:
    """Pending operations by (session, sequence). Duplicate requests share one outcome.

    ``leading_term`` is the current term if this node leads the group, and otherwise 0. Failing a
    promise does not remove its operation. That happens when its last client calls ``leave``.
    """

    def __init__(self) -> None:
        self._pending: dict[Key, PendingOperation] = {}

    def __len__(self) -> int:
        return len(self._pending)

    def join(self, key: Key, deadline_ns: int) -> PendingOperation | None:
        """Add a client to an operation that is already pending. Returns None if it is not."""
        pending = self._pending.get(key)
        if pending is not None:
            pending.users += 1
            pending.deadline_ns = max(pending.deadline_ns, deadline_ns)
        return pending

    def add(
        self, key: Key, operation: bytes, now_ns: int, deadline_ns: int, leading_term: int
    ) -> PendingOperation:
        """Register a new operation, which the caller proposes."""
        pending = PendingOperation(operation, now_ns, deadline_ns, leading_term, users=1)
        self._pending[key] = pending
        return pending

    def leave(self, key: Key, pending: PendingOperation) -> None:
        """Remove a client. Without any clients the operation is not proposed again."""
        pending.users -= 1
        if not pending.users and self._pending.get(key) is pending:
            del self._pending[key]

    def settle(self, replies: Iterable[tuple[SessionId, int, Any]]) -> None:
        """Settle the operations that this node has just applied."""
        pending = self._pending
        for session, sequence, reply in replies:
            entry = pending.pop((session, sequence), None)
            if entry is not None:
                is_unknown = entry.maybe_applied and is_expired(reply)
                entry.promise.set(evolve(reply, outcome_unknown=True) if is_unknown else reply)

    def skipped_entries(self) -> None:
        """Note that a snapshot has replaced entries, which may have contained pending operations.

        Only the client's session records whether an operation was applied. If the session turns out
        to have expired, ``settle`` therefore marks the outcome as unknown.
        """
        for entry in self._pending.values():
            entry.maybe_applied = True

    def refused(self, reason: RefusalReason, operations: Collection[bytes]) -> None:
        """Handle the refusal of a proposal by this node's own core."""
        if reason is RefusalReason.OVERLOADED:
            self.overloaded(operations)
        else:
            self.turned_away(operations)

    def turned_away(self, operations: Collection[bytes]) -> None:
        """Handle a refusal because this node is transferring leadership, or has lost it. The
        operations are sent again, and this attempt does not count.
        """
        for entry in self._pending.values():
            if entry.operation in operations:
                entry.appended_term = 0
                entry.times_sent -= 1

    def overloaded(self, operations: Collection[bytes]) -> None:
        """Handle a refusal because the uncommitted log is full. An operation sent for the first
        time fails. One that was sent before may be in the log already, so it is retried later.
        """
        for entry in list(self._pending.values()):
            if entry.operation in operations:
                entry.appended_term = 0
                if entry.times_sent == 1:
                    error = Overloaded("the cluster's uncommitted log is full: retry later")
                    entry.promise.fail(error)

    def expire(self, now_ns: int) -> None:
        """Fail requests past their deadline. Their operations may still be applied."""
        for entry in list(self._pending.values()):
            if entry.deadline_ns <= now_ns:
                entry.promise.fail(DeadlineExceeded("no outcome in time; it may still happen"))

    def stale(self, now_ns: int, age_ns: int, leading_term: int) -> list[bytes]:
        """Return the operations to send again, oldest first, and count them as sent now.

        The interval is ``age_ns``, doubled with each attempt to spare a slow cluster. Operations
        that this node appended in the term it still leads cannot be lost, and are left out.
        """
        again = [
            entry
            for entry in self._pending.values()
            if not (leading_term and entry.appended_term == leading_term)
            and now_ns - entry.sent_ns >= age_ns * 2 ** _doublings(entry)
        ]
        for entry in again:
            entry.sent_ns = now_ns
            entry.appended_term = leading_term
            entry.times_sent += 1
        return [entry.operation for entry in again]


def _doublings(entry: PendingOperation) -> int:
    return max(0, min(entry.times_sent - 1, DOUBLINGS_MAX))
