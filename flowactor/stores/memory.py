"""A store in memory, for simulations and tests."""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from flowactor.stores.store import CHUNK_BYTES, StoredObject, checked_key, missing


class MemoryStore:
    """``Store`` in memory.

    Args:
        now_ns: returns the time at which an object is stored.
    """

    where: Final = "memory"
    blocks: Final = False

    def __init__(self, now_ns: Callable[[], int] = lambda: 0) -> None:
        self._now_ns: Final = now_ns
        self._objects: Final[dict[str, tuple[bytes, int]]] = {}

    def put(self, key: str, data: bytes | Iterable[bytes]) -> None:
        """See ``Store``."""
        checked_key(key)
        self._objects[key] = (data if isinstance(data, bytes) else b"".join(data), self._now_ns())

    def get(self, key: str) -> Iterator[bytes]:
        """See ``Store``."""
        if checked_key(key) not in self._objects:
            raise missing(self, key)
        data, _ = self._objects[key]
        for offset in range(0, len(data), CHUNK_BYTES):
            yield data[offset : offset + CHUNK_BYTES]

    def list(self, folder: str = "") -> list[StoredObject]:
        """See ``Store``."""
        prefix = folder and f"{checked_key(folder)}/"
        return [
            StoredObject(key, len(data), modified_ns)
            for key, (data, modified_ns) in sorted(self._objects.items())
            if key.startswith(prefix)
        ]

    def delete(self, key: str) -> None:
        """See ``Store``."""
        self._objects.pop(checked_key(key), None)
