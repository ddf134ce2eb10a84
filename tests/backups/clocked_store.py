"""A backup store whose clock the test controls, and a snapshot to start backups from."""

from flowactor.errors import Unavailable
from flowactor.raft import Configuration, Snapshot
from flowactor.stores import MemoryStore

START = Snapshot(7, 2, Configuration((1, 2), (3,), context=b"context"), 5)


class Store(MemoryStore):
    """Has a clock that the test sets, and can refuse to delete."""

    seconds = 0
    deletes_left = 10**9

    def __init__(self):
        super().__init__(lambda: self.seconds * 10**9)

    def delete(self, key):
        if (left := self.deletes_left) == 0:
            raise Unavailable("the store is down")
        self.deletes_left = left - 1
        super().delete(key)
