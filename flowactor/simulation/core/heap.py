"""The event queue of core depth, which groups events into time slots.

Despite its name, ``Heap`` leaves the ordering of slots to the ``VirtualClock``.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.runtime.virtual_clock import VirtualClock

SLOTS_NS: Final = (50_000, 200_000, 1_000_000)
"""Possible lengths of a time slot; each run draws one. All events of a slot happen at the same
moment, in the order in which they were scheduled. So a node handles messages that arrive close
together in one batch, like an event loop that drains its mailboxes: short slots model an idle node,
long ones a busy node.
"""


_Actions = list[tuple[Callable[..., None], tuple[Any, ...]]]


class Heap(EventQueue):
    """An ``EventQueue`` with one list of actions per time slot.

    Args:
        timeline: the run's clock; it gets one event per slot.
        settle: called after each slot.
        slot_ns: length of a slot.

    Attributes:
        time: the run's clock, for fast access to the time.
        happened: number of actions called.
    """

    def __init__(
        self, timeline: VirtualClock, settle: Callable[[], None], slot_ns: int = SLOTS_NS[0]
    ) -> None:
        self.happened = 0
        self.time: Final = timeline
        self._settle: Final = settle
        self._slot_ns: Final = slot_ns
        self._slots: Final[dict[int, _Actions]] = {}

    @property
    def now_ns(self) -> int:
        """See ``EventQueue``."""
        return self.time.now_ns

    def at(self, due_ns: int, action: Callable[[], None]) -> None:
        """See ``EventQueue``. The action is never early, and at most one slot late."""
        self.post(due_ns, action)

    def post(self, due_ns: int, action: Callable[..., None], *arguments: Any) -> None:
        """Like ``at``, with arguments for the action."""
        time = self.time
        # Divide and round up, so that the action is never early.
        slot = -(-(due_ns if due_ns > time.now_ns else time.now_ns) // self._slot_ns)
        actions = self._slots.get(slot)
        if actions is None:
            actions = self._slots[slot] = []
            time.at(slot * self._slot_ns, partial(self._play, slot, actions))
        actions.append((action, arguments))

    def skip(self, nanoseconds: int) -> None:
        """See ``VirtualClock.skip``. Actions already grouped into a slot stay together."""
        self._slots.clear()
        self.time.skip(nanoseconds)

    def _play(self, slot: int, actions: _Actions) -> None:
        """Call all actions of a slot, including those scheduled for it meanwhile."""
        for action, arguments in actions:  # may grow during the loop
            action(*arguments)
        # ``skip`` may have removed this slot, and a new list may have taken its number.
        if self._slots.get(slot) is actions:
            del self._slots[slot]
        self.happened += len(actions)
        self._settle()
