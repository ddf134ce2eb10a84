"""The file objects that read and write blobs as streams."""

import asyncio
import io
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

import sniffio
import trio

from flowactor.blobs.encryption import CHUNK_BYTES
from flowactor.blobs.reference import Blob
from flowactor.blobs.transfers import Download, Upload
from flowactor.concurrency.bridge.event_loops import checkpoint, has_virtual_time
from flowactor.errors import InvalidInput
from flowactor.stores import Store

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

T = TypeVar("T")


async def without_blocking(store: Store, job: Callable[[], T]) -> T:
    """Run a job that uses the store, from Trio or asyncio. A cancellation does not wait for it."""
    if not store.blocks or has_virtual_time():  # which would jump ahead of a thread
        await checkpoint()
        return job()
    if sniffio.current_async_library() == "trio":
        return await trio.to_thread.run_sync(job, abandon_on_cancel=True)
    return await asyncio.to_thread(job)


def _finished(upload: Upload) -> Blob[Any]:
    if upload.blob is None:
        raise InvalidInput(
            "the blob is not stored yet: read .blob after the with block has ended without an error"
        )
    return upload.blob


def _bytes_of(data: "ReadableBuffer") -> memoryview:
    given: object = data  # callers need not respect the annotation
    if isinstance(given, str):
        raise TypeError("this blob takes bytes: encode the string, or use create_sync('w')")
    view = memoryview(data)
    # Make ``len`` count bytes. ``cast`` may refuse a view that is empty or has gaps.
    return view.cast("B") if view.c_contiguous and view.nbytes else memoryview(view.tobytes())


class BlobWriter(io.BufferedIOBase):
    """A binary file that becomes a blob when its ``with`` block ends. See ``Blobs.create_sync``."""

    def __init__(self, upload: Upload) -> None:
        self._upload: Final = upload

    @property
    def blob(self) -> Blob[bytes]:
        """The reference. It is available after the block."""
        return _finished(self._upload)

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._upload.size_bytes

    def write(self, data: "ReadableBuffer", /) -> int:
        if self.closed:
            raise ValueError("write to closed file")
        self._upload.write(view := _bytes_of(data))
        return len(view)


class TextBlobWriter(io.TextIOWrapper):
    """A text file that becomes a blob when its ``with`` block ends. See ``Blobs.create_sync``."""

    def __init__(self, upload: Upload) -> None:
        super().__init__(BlobWriter(upload), encoding="utf-8", newline="")  # type: ignore[arg-type]
        self._upload: Final = upload

    @property
    def blob(self) -> Blob[str]:
        """The reference. It is available after the block."""
        return _finished(self._upload)


class RawBlobReader(io.RawIOBase):
    """The unbuffered file below the result of ``Blobs.open_sync``."""

    def __init__(self, download: Download) -> None:
        self._download: Final = download
        self._rest = memoryview(b"")  # the unread part of the current chunk
        self._position = 0

    def readable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: "WriteableBuffer", /) -> int:
        self._rest = self._rest or memoryview(self._download.next_chunk())
        target = memoryview(buffer).cast("B")
        size = min(len(target), len(self._rest))
        target[:size], self._rest = self._rest[:size], self._rest[size:]
        self._position += size
        return size

    def close(self) -> None:
        self._download.close()
        super().close()


class AsyncBlobWriter:
    """Writes a blob from async code. See ``Blobs.create``."""

    def __init__(self, upload: Upload) -> None:
        self._upload: Final = upload
        self._waiting = bytearray()
        self._is_busy = False

    @property
    def blob(self) -> Blob[bytes]:
        """The reference. It is available after the block."""
        return _finished(self._upload)

    async def write(self, data: "ReadableBuffer") -> None:
        """Append bytes. Await each call before the next."""
        if self._upload.blob is not None:
            raise ValueError("write to closed file")
        self._waiting += _bytes_of(data)
        await self._send(CHUNK_BYTES)

    async def finish(self) -> None:
        """Store the blob. The end of the block calls this, and a second call does nothing."""
        if self._upload.blob is not None:
            return
        await self._send(0)
        await without_blocking(self._upload.store, self._upload.finish)

    async def _send(self, bytes_min: int) -> None:
        """Pass the waiting bytes to the upload, if there are at least ``bytes_min``."""
        if self._is_busy:
            self._upload.abort()
            raise InvalidInput("two tasks write to one blob at the same time: await each write")
        self._is_busy = True
        try:
            if len(self._waiting) < bytes_min:  # a thread for each small write would be slow
                await checkpoint()
                return
            data = memoryview(self._waiting)
            self._waiting = bytearray()
            await without_blocking(self._upload.store, lambda: self._upload.write(data))
        except BaseException:
            self._upload.abort()  # the caller cannot know how much was written
            raise
        finally:
            self._is_busy = False


class AsyncBlobReader:
    """Reads a blob from async code. Iterating over it yields chunks. See ``Blobs.open``."""

    def __init__(self, download: Download) -> None:
        self._download: Final = download
        self._buffer: Final = bytearray()
        self._is_busy = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if chunk := await self.read(CHUNK_BYTES):
            return chunk
        raise StopAsyncIteration

    async def read(self, size: int = -1) -> bytes:
        """Return ``size`` bytes, or fewer at the end. By default, return all remaining bytes."""
        await checkpoint()
        while (size < 0 or len(self._buffer) < size) and await self._fill():
            pass
        return self._take(len(self._buffer) if size < 0 else size)

    async def readline(self) -> bytes:
        """Return the next line with its line feed, or nothing at the end."""
        await checkpoint()
        searched = 0
        while (end := self._buffer.find(b"\n", searched)) < 0:
            searched = len(self._buffer)
            if not await self._fill():
                return self._take(searched)
        return self._take(end + 1)

    def _take(self, size: int) -> bytes:
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken

    async def _fill(self) -> bool:
        """Append the next chunk to the buffer. Returns False at the end of the blob."""
        if self._is_busy:
            raise InvalidInput("two tasks read one open blob at the same time: open it twice")
        self._is_busy = True
        try:
            chunk = await without_blocking(self._download.store, self._download.next_chunk)
        except BaseException as error:
            # Only a cancellation or an interrupt needs this. ``Download`` repeats other errors
            # itself.
            if not isinstance(error, Exception):
                self._download.close()  # a later read would skip the abandoned chunk
            raise
        finally:
            self._is_busy = False
        self._buffer.extend(chunk)
        return bool(chunk)
