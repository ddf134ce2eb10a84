"""Tells everybody who shares a store of blobs that a backup is in progress. All methods block.

A backup needs the blobs that were in use at its cut, but it can list them only when it is complete.
In between, no other backup may delete blobs, wherever that backup is stored.
"""

import threading
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from flowactor.backups.catalog import ABANDONED_SECONDS
from flowactor.errors import FlowactorError, Unavailable
from flowactor.limits import NANOSECONDS
from flowactor.stores import Store, StoredObject

IN_PROGRESS: Final = "in-progress"
RENEW_SECONDS: Final = ABANDONED_SECONDS / 6


def listed(store: Store, listing: Iterable[StoredObject], key: str) -> StoredObject:
    """Return an object that was just written, or raise ``Unavailable`` if the listing lacks it."""
    for found in listing:
        if found.key == key:
            return found
    raise Unavailable(f"{store.where} does not list an object that was just written to it")


class Announcement:
    """An object that exists while a backup is in progress. It expires unless it is renewed."""

    def __init__(self, store: Store, token: str) -> None:
        self._store: Final = store
        self._key: Final = f"{IN_PROGRESS}/{token}"
        self._withdrawn: Final = threading.Event()
        self._lock: Final = threading.Lock()  # a late renewal must not follow the withdrawal

    def publish(self) -> int:
        """Create the object, and return the time by the store's own clock."""
        self._put()
        if self._store.blocks:  # other stores live in tests, whose time may be virtual
            threading.Thread(target=self._renew, name="backup", daemon=True).start()
        return listed(self._store, self._store.list(IN_PROGRESS), self._key).modified_ns

    def has_rivals(self) -> bool:
        """True if another backup is in progress. This deletes announcements that have expired."""
        self._put()
        found = self._store.list(IN_PROGRESS)
        now_ns = listed(self._store, found, self._key).modified_ns
        expired = [
            each for each in found if now_ns - each.modified_ns > ABANDONED_SECONDS * NANOSECONDS
        ]
        for each in expired:
            self._store.delete(each.key)
        return len(found) - len(expired) > 1

    def withdraw(self) -> None:
        """Delete the object. If that fails, it expires."""
        self._withdrawn.set()
        with self._lock, suppress(FlowactorError):
            self._store.delete(self._key)

    def _put(self) -> None:
        with self._lock:
            if not self._withdrawn.is_set():
                self._store.put(self._key, b"")

    def _renew(self) -> None:
        while not self._withdrawn.wait(RENEW_SECONDS):
            with suppress(FlowactorError):
                self._put()
