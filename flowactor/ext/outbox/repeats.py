"""Holds back the at-most-once work that a restored cluster would deliver for a second time.

Suppose that ten payouts were enqueued and paid after the last backup. The restored cluster knows
nothing of them, and would pay everybody again. The journal shows that they were delivered, but not
whether they have run. So their rows return to the outbox with an error, and an operator decides.
A step or task with a single attempt is at-most-once work too (``AtMostOnceWork``).
"""

from collections.abc import Callable
from functools import cached_property
from typing import Final

import flowactor as fa
from flowactor.ext.outbox.encryption import Encryption
from flowactor.ext.outbox.rows import Row, Start
from flowactor.extending import at_most_once_test

DELIVERED_BEFORE: Final = (
    "Refused: this row was delivered before the cluster was restored, so its at-most-once work may"
    " have run already. If it has, delete this row of the outbox. Otherwise, set the row's columns"
    " 'attempted' and 'due' to 0"
)


class Repeats:
    """Judges the rows that return to the outbox after a restore at the time ``now``."""

    def __init__(self, client: fa.Client, encryption: Encryption, now: float) -> None:
        self._client: Final = client
        self._encryption: Final = encryption
        self._now: Final = now

    @cached_property
    def _is_at_most_once(self) -> Callable[[fa.Call | fa.Message | None], bool]:
        return at_most_once_test(self._client)

    def needs_decision(self, row: Row) -> bool:
        """True if delivering the row again may repeat an at-most-once step or a single attempt."""
        if isinstance(row, Start) and row.not_before > self._now:
            return False  # its run cannot have begun yet
        return self._is_at_most_once(self._content_of(row))

    def _content_of(self, row: Row) -> fa.Call | fa.Message | None:
        """None if the row is damaged, or this node lacks its key."""
        try:
            if isinstance(row, Start):
                return self._encryption.opened(row).decoded()
            return fa.Message.from_bytes(self._encryption.opened(row).message)
        except fa.FlowactorError:
            return None
