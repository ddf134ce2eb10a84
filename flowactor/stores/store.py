"""The interface of all stores."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final, Protocol, TypeVar, runtime_checkable

import trio
from attrs import frozen

from flowactor.errors import InvalidInput, NotFound, Unavailable

T = TypeVar("T")

CHUNK_BYTES: Final = 1024 * 1024
"""The approximate size of the chunks that ``get`` yields."""


@frozen
class StoredObject:
    """An object in a store. ``modified_ns`` is the time of its ``put``, by the store's clock."""

    key: str
    size_bytes: int
    modified_ns: int


@runtime_checkable
class Store(Protocol):
    """Objects with keys such as ``folder/name``. Any thread may call the methods, and they block.

    Every method can raise ``Unavailable`` if a later try may succeed, and ``ConfigurationError`` if
    the location, the credentials or the permissions are wrong. No error contains credentials.
    """

    @property
    def where(self) -> str:
        """The location, for messages. It contains no credentials."""

    @property
    def blocks(self) -> bool:
        """False if the methods never wait, so that they need no thread."""

    def put(self, key: str, data: bytes | Iterable[bytes]) -> None:
        """Create or replace an object, atomically and durably. Chunks are streamed, so the object
        need not fit into memory. If iterating over them raises, nothing is stored.

        Raises:
            StorageFull: there is no space left.
        """

    def get(self, key: str) -> Iterator[bytes]:
        """Yield the content of an object in chunks.

        Raises:
            NotFound: it does not exist. This is raised by the iteration.
        """

    def list(self, folder: str = "") -> list[StoredObject]:
        """Return all objects below a folder, at any depth, sorted by key."""

    def delete(self, key: str) -> None:
        """Delete an object if it exists."""


def read_object(store: Store, key: str) -> bytes:
    """Return the whole content of an object. Raises like ``Store.get``."""
    return b"".join(store.get(key))


def check_answers(store: Store) -> None:
    """Raise ``Unavailable`` if a gateway answers in place of the store. Only the store itself says
    that an object is missing.
    """
    with suppress(NotFound):
        next(store.get("flowactor-absent"), None)
        raise Unavailable(
            f"{store.where} returns content even for objects that do not exist: check whether a"
            " gateway answers in its place, and try again"
        )


async def off_loop(store: Store, job: Callable[[], T]) -> T:
    """Run a job that uses the store without blocking the event loop of Trio.

    A cancellation does not wait for the job, because a store may hang for minutes.
    """
    if store.blocks:
        return await trio.to_thread.run_sync(job, abandon_on_cancel=True)
    await trio.lowlevel.checkpoint()
    return job()


def checked_key(key: str) -> str:
    """Return the key, or raise ``InvalidInput`` if it could name something outside the store."""
    if {"", ".", ".."} & set(key.split("/")) or not key.isprintable():
        raise InvalidInput(
            f"{key!r:.80} is not a valid key of an object: use names separated by single slashes"
        )
    return key


def missing(store: Store, key: str) -> NotFound:
    """Return the error for an object that does not exist."""
    return NotFound(f"{store.where}/{key} does not exist")
