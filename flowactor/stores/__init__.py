"""Stores of named objects outside the cluster: a directory, object storage, or memory.

Every store has the four blocking methods of ``Store``. ``open_store`` returns the store for a path
or a URL, and ``off_loop`` calls it from async code. This package knows nothing about what is
stored.

``put`` and ``get`` stream, so an object need not fit into memory. A ``put`` is atomic and durable:
after a crash, the key has either its old or its new content.

``tests/stores/test_conformance.py`` runs the same tests against all three stores, and against
``rclone serve s3`` for S3. Google Cloud Storage and Azure share the code of S3, but are not tested
against a server.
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
