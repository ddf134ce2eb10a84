"""Repeats the proposals of an actor until they have an outcome.

The engine's own operations get no reply; the state of the machine shows whether one was applied. An
operation that was lost on the way to the log, because a leader died or a link broke, must be
proposed again. A repetition is harmless, because operations carry counters (such as the number of
a step's attempt) by which the state machine recognizes duplicates.
"""

from collections.abc import Callable, Hashable
from typing import Final

from attrs import define

from flowactor.cluster.group.proposals import DOUBLINGS_MAX
from flowactor.limits import NANOSECONDS
from flowactor.ports import Clock


@define
class _Proposal:
    """An operation that has no outcome yet.

    Attributes:
        operation: the encoded operation, or None while it is only reserved.
        at_ns: the monotonic time at which it was last proposed.
        doublings: how often the interval between its repetitions has doubled.
    """

    operation: bytes | None
    at_ns: int
    doublings: int = 0


class PendingProposals:
    """Operations by key. Each is proposed repeatedly until it is settled.

    Args:
        propose: sends an encoded operation towards the log. Lost ones are repeated here.
        clock: measures the time since the last proposal.
    """

    def __init__(self, propose: Callable[[bytes], None], clock: Clock) -> None:
        self._propose: Final = propose
        self._clock: Final = clock
        self._proposals: Final[dict[Hashable, _Proposal]] = {}

    def __bool__(self) -> bool:
        return bool(self._proposals)

    def add(self, key: Hashable, operation: bytes) -> None:
        """Propose ``operation``. It replaces an older one with the same key."""
        proposal = self._proposals[key] = _Proposal(operation, 0)
        self._send(proposal)

    def reserve(self, key: Hashable) -> Callable[[bytes], None]:
        """Like ``add``, for an operation that is not encoded yet. The returned function proposes
        it, unless it was settled or replaced meanwhile.
        """
        proposal = self._proposals[key] = _Proposal(None, 0)

        def fill(operation: bytes) -> None:
            if self._proposals.get(key) is proposal:
                proposal.operation = operation
                self._send(proposal)

        return fill

    def __contains__(self, key: Hashable) -> bool:
        return key in self._proposals

    def settle(self, key: Hashable) -> None:
        """Drop the operation: it has an outcome or no longer matters."""
        self._proposals.pop(key, None)

    def clear(self) -> None:
        """Drop all operations."""
        self._proposals.clear()

    def pending(self) -> list[Hashable]:
        """Return the keys of all operations without an outcome, oldest first."""
        return list(self._proposals)

    def repeat(self, older_than_seconds: float) -> None:
        """Propose again all operations that were last proposed at least this long ago. The
        interval doubles with each repetition, to spare a slow cluster. Pass 0 after a change of
        leader, when all of them may be lost.
        """
        if not self._proposals:
            return
        now_ns = self._clock.monotonic_ns()
        age_ns = int(older_than_seconds * NANOSECONDS)
        for proposal in self._proposals.values():
            is_due = now_ns - proposal.at_ns >= age_ns << proposal.doublings
            if is_due and proposal.operation is not None:
                proposal.doublings = min(proposal.doublings + 1, DOUBLINGS_MAX) if age_ns else 0
                self._send(proposal)

    def _send(self, proposal: _Proposal) -> None:
        assert proposal.operation is not None, "a reserved proposal is sent when it is filled"
        proposal.at_ns = self._clock.monotonic_ns()
        self._propose(proposal.operation)
