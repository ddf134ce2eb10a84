"""A limit on work in progress, by size, with a queue for the work that does not fit yet."""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Final

import trio

from flowactor.concurrency.promise import Promise


class Window:
    """Admits work in order of arrival, while its total size is within ``size_max``. Work that is
    larger than the window is admitted when nothing else is in progress.

    Each piece of work has a key, and must ``leave`` whether or not it was admitted.

    Attributes:
        size: the total size of the admitted work.
        waiting_size: the total size of the queued work.
    """

    __slots__ = ("_admitted", "_size_max", "_waiting", "size", "waiting_size")

    def __init__(self, size_max: int) -> None:
        self._size_max: Final = size_max
        # Both map a key to the size of its work. Queued work also has its ``admitted`` callback.
        self._admitted: Final[dict[Hashable, int]] = {}
        self._waiting: Final[OrderedDict[Hashable, tuple[int, Callable[[], object]]]] = (
            OrderedDict()
        )
        self.size = self.waiting_size = 0

    @property
    def waiting(self) -> int:
        """The length of the queue."""
        return len(self._waiting)

    def try_enter(self, key: Hashable, size: int) -> bool:
        """Admit new work and return True, if there is room and nothing is queued."""
        if self._waiting or (self.size and self.size + size > self._size_max):
            return False
        self._admitted[key] = size
        self.size += size
        return True

    def enter(self, key: Hashable, size: int, admitted: Callable[[], object]) -> bool:
        """Return True if the work is admitted. Otherwise queue it, unless it is queued already,
        and call ``admitted`` when it is its turn.
        """
        if key in self._admitted or self.try_enter(key, size):
            return True
        if key not in self._waiting:
            self._waiting[key] = (size, admitted)
            self.waiting_size += size
        return False

    async def wait_to_enter(self, key: Hashable, size: int, deadline: float) -> bool:
        """Wait until the work is admitted. Return False if that did not happen by ``deadline``."""
        turn: Promise[None] = Promise()
        if self.enter(key, size, lambda: turn.set(None)):
            turn.set(None)
        with trio.move_on_at(deadline):
            await turn.wait()
            return True
        return False

    def leave(self, key: Hashable) -> None:
        """End the work, or remove it from the queue. Unknown keys are ignored.

        This also admits the queued work that fits now, and calls its callbacks before it returns.
        """
        self.size -= self._admitted.pop(key, 0)
        if not self._waiting:
            return
        if queued := self._waiting.pop(key, None):
            queued_size, _ = queued
            self.waiting_size -= queued_size
        while self._waiting:
            first, (size, admitted) = next(iter(self._waiting.items()))
            if self.size and self.size + size > self._size_max:
                return
            del self._waiting[first]
            self.waiting_size -= size
            self._admitted[first] = size
            self.size += size
            admitted()
