"""Moves the content of one blob to or from its store, in constant memory. All methods block.

``Store.put`` pulls chunks from an iterator, but a file is pushed to. So ``Upload`` has a queue of 4
MiB, and starts a thread for the store when the queue is full. A smaller blob is stored in one
request. Only ``finish`` completes a blob. ``Blobs`` calls it when the user's ``with`` block ends
without an error. Closing the file does not, because wrappers such as ``gzip`` also close it after
an error.
"""

import re
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from typing import Any, Final

from flowactor.blobs.authors import signed_id
from flowactor.blobs.encryption import CHUNK_BYTES, Cipher, ContentKind, Decrypter
from flowactor.blobs.reference import Blob
from flowactor.codec.blob_ids import (
    BLOB_ID_DIGITS,
    BLOB_KEY,
    BLOB_KEY_DIGITS,
    BLOB_KEY_PREFIX,
)
from flowactor.errors import BlobLost, InvalidInput, NotFound
from flowactor.limits import BLOB_BYTES_MAX
from flowactor.stores import MemoryStore, Store
from flowactor.stores.store import check_answers

QUEUED_CHUNKS_MAX: Final = 16
"""How many chunks (4 MiB) may wait for the store. A smaller blob is written in one request."""

_KEY: Final = re.compile(BLOB_KEY.pattern.encode())
_KEY_BYTES: Final = len(BLOB_KEY_PREFIX) + BLOB_KEY_DIGITS


class _Aborted(Exception):
    """Makes the store discard an unfinished object."""


class Upload:
    """A new blob. Call ``write`` any number of times, and then ``finish`` or ``abort``.

    A store pulls its chunks from an iterator, whereas callers push them. So a thread calls the
    store once the queue between the two is full.

    Attributes:
        blob: the reference, after ``finish``.
    """

    def __init__(
        self, store: Store, kind: ContentKind, random_hex: Callable[[int], str], author: str = ""
    ) -> None:
        self.store: Final = store
        self.blob: Blob[Any] | None = None
        self.size_bytes = 0
        self._id: Final = signed_id(random_hex(BLOB_ID_DIGITS // 2), author)
        self._key: Final = BLOB_KEY_PREFIX + random_hex(BLOB_KEY_DIGITS // 2)
        self._cipher: Final = Cipher(self._id, self._key, kind)
        self._content: Final = bytearray()  # the plaintext of the chunk that is being filled
        self._tail = b""
        self._queue: Final = deque([self._cipher.header])  # ready for the store
        self._changed: Final = threading.Condition()  # guards the queue and the next two fields
        self._is_complete = False  # tells the thread that the last chunk is queued
        self._error: BaseException | None = None  # the first error of either side, or the abort
        self._thread: threading.Thread | None = None  # None until the queue has been full

    def write(self, data: memoryview) -> None:
        """Append bytes. After an error, the blob cannot be finished."""
        try:
            self._raise_error()
            self.size_bytes += len(data)
            if self.size_bytes > BLOB_BYTES_MAX:
                raise InvalidInput(  # noqa: TRY301
                    f"a blob can have at most {BLOB_BYTES_MAX} bytes: split it into several blobs"
                )
            while data:
                room = CHUNK_BYTES - len(self._content)
                self._content.extend(data[:room])
                data = data[room:]
                if len(self._content) == CHUNK_BYTES:
                    self._queue_chunk()
        except BaseException as error:
            self._fail(error)
            raise

    def finish(self) -> Blob[Any]:
        """Store the rest durably, and return the reference."""
        # Queue the rest even if it is empty: a short chunk tells readers that the blob is whole.
        self._queue_chunk()
        if self._thread is None:
            self.store.put(self._id, b"".join(self._queue))
        else:
            with self._changed:
                self._is_complete = True
                self._changed.notify_all()
            self._thread.join()
        self._raise_error()
        self._queue.clear()
        self.blob = Blob(self._id, self.size_bytes, self._key)
        return self.blob

    def abort(self) -> None:
        """Discard the blob unless it is finished. Any thread may call this. It does not wait."""
        self._fail(InvalidInput("this blob was discarded, because writing it was interrupted"))

    def wait_until_discarded(self, seconds: float) -> None:
        """Wait until the store has removed the remains of an aborted blob."""
        if self._thread is not None:
            self._thread.join(seconds)

    def _queue_chunk(self) -> None:
        """Encrypt ``_content`` and queue it. If the store blocks, wait for room in the queue."""
        content = bytes(self._content)
        self._content.clear()
        # Every reference contains a key. ``_tail`` is the end of the previous chunk, in case a key
        # lies across the boundary.
        if _KEY.search(content) or _KEY.search(self._tail + content[:_KEY_BYTES]):
            raise InvalidInput(
                "a blob cannot contain a reference to another blob, because backups would not see"
                " that reference and would delete its blob: pass both references separately"
            )
        self._tail = content[-_KEY_BYTES:]
        stored = self._cipher.encrypt(content)
        with self._changed:
            while self.store.blocks and len(self._queue) > QUEUED_CHUNKS_MAX and not self._error:
                if self._thread is None:
                    self._thread = threading.Thread(target=self._put, name="blob", daemon=True)
                    self._thread.start()
                self._changed.wait()
            self._raise_error()
            self._queue.append(stored)
            self._changed.notify_all()

    def _put(self) -> None:
        try:
            self.store.put(self._id, self._chunks())
        except BaseException as error:  # noqa: BLE001  # the writer gets it
            self._fail(error)

    def _chunks(self) -> Iterator[bytes]:
        """Yield the queued chunks to the store. After an error this must raise, because a normal
        end would make the store keep a truncated object.
        """
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._queue or self._is_complete or self._error)
                if self._error is not None:
                    raise _Aborted
                if not self._queue:
                    return
                chunk = self._queue.popleft()
                self._changed.notify_all()
            yield chunk

    def _fail(self, error: BaseException) -> None:
        with self._changed:
            self._error = self._error or error
            self._changed.notify_all()

    def _raise_error(self) -> None:
        if self._error is not None:
            raise self._error


class Download:
    """The content of a blob. Call ``begin``, then ``next_chunk`` repeatedly, and ``close``."""

    _decrypter: Decrypter

    def __init__(self, store: Store, blob: Blob[Any]) -> None:
        self.store: Final = store
        self._blob: Final = blob
        self._pieces = self._read()
        self._error: BaseException | None = None

    def begin(self) -> ContentKind:
        """Read the header."""
        where = f"{self.store.where}/{self._blob.id}"
        try:
            self._decrypter = Decrypter(self._blob, self._pieces, where)
        except BlobLost:
            # It may be an outage. Believe it only if it happens again while the store works.
            self._pieces.close()
            check_answers(self.store)
            self._pieces = self._read()
            self._decrypter = Decrypter(self._blob, self._pieces, where)
        return self._decrypter.kind

    def next_chunk(self) -> bytes:
        """Return the next part of the content, or nothing at its end. An error is repeated in every
        later call, so that it cannot be mistaken for the end.
        """
        if self._error is not None:
            raise self._error
        try:
            return self._decrypter.next_chunk()
        except BaseException as error:
            self._error = error
            raise

    def close(self) -> None:
        """Release the file or the connection. Any thread may call this. It does not wait."""
        self._error = InvalidInput("this blob was closed, or reading it was interrupted")
        with suppress(ValueError):  # an abandoned thread is reading, and releases it afterwards
            self._pieces.close()

    def _read(self) -> Generator[bytes, None, None]:
        try:
            yield from self.store.get(self._blob.id)
        except NotFound:
            if isinstance(self.store, MemoryStore):
                advice = "A simulation has only the blobs that its test or its steps have stored"
            else:
                advice = (
                    "Check that all processes use the same location. A blob is also deleted once"
                    " no backup refers to it"
                )
            raise BlobLost(
                f"the blob {self._blob.id} does not exist in {self.store.where}. {advice}"
            ) from None
