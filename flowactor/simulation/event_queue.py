"""``EventQueue``: the interface to the simulated world's scheduled events."""

from collections.abc import Callable
from typing import Protocol


class EventQueue(Protocol):
    """Virtual time and scheduled actions."""

    @property
    def now_ns(self) -> int:
        """True virtual time in nanoseconds since the start. Each node has its own clock."""

    def at(self, due_ns: int, action: Callable[[], None]) -> None:
        """Schedule ``action`` for this time, or for now if it has passed. Actions due at the same
        time run in the order in which they were scheduled.
        """
