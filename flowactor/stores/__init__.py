"""Stores of named objects outside the cluster: a directory, object storage, or memory.

Every store has the four blocking methods of ``Store``. ``open_store`` returns the store for a path
or a URL, and ``off_loop`` calls it from async code. This package knows nothing about what is
stored. ``docs/internals/packages/stores.md`` has the guarantees.
"""

from flowactor.stores.locations import Location, open_store
from flowactor.stores.memory import MemoryStore
from flowactor.stores.store import Store, StoredObject, off_loop, read_object

__all__ = [
    "Location",
    "MemoryStore",
    "Store",
    "StoredObject",
    "off_loop",
    "open_store",
    "read_object",
]
