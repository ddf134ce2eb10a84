"""``Blobs``: stores large values outside the cluster."""

import io
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from dataclasses import replace
from functools import partial
from inspect import iscoroutinefunction
from pathlib import Path
from typing import IO, Any, Final, Literal, TypeVar, overload

from flowactor._support.text import open_text
from flowactor.blobs.authors import author_tag
from flowactor.blobs.encryption import CHUNK_BYTES, ContentKind
from flowactor.blobs.files import (
    AsyncBlobReader,
    AsyncBlobWriter,
    BlobWriter,
    RawBlobReader,
    TextBlobWriter,
    without_blocking,
)
from flowactor.blobs.reference import Blob
from flowactor.blobs.simulated import simulated_blobs
from flowactor.blobs.system import random_hex
from flowactor.blobs.transfers import Download, Upload
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context import ACTIVE, STEP_INFO
from flowactor.codec.truncation import shown
from flowactor.errors import ConfigurationError, InvalidInput, UnencodableValue, WorkflowMisuse
from flowactor.stores import Location, Store, open_store

T = TypeVar("T")

DISCARD_SECONDS: Final = 5.0
"""How long a failed write waits for the store to remove its remains."""


class Blobs:
    """A store for values that are too large to pass to workflows and steps. Pass a ``Blob``, the
    small reference to such a value, instead::

        films = fa.Blobs("s3://bucket/films")

        blob = await films.put(data)
        data = await films.get(blob)

    Create it at module level, and use it in steps and clients. The async methods work under asyncio
    and Trio, and each has a ``_sync`` variant for plain functions. Workflow code only passes
    references on: there, every method raises ``WorkflowMisuse``.

    A blob has at most 1 GiB, never changes, and is encrypted with a key that only its reference
    has. Blobs are deleted only by a backup that is given ``blobs=``. A simulation keeps its blobs
    in memory.

    All methods raise ``Unavailable`` if the store cannot be reached, which makes a step retry, and
    ``ConfigurationError`` if the location or its credentials are wrong.

    An upload has no time limit as long as it transfers at least 8 KB/s. It fails within about five
    minutes if the store stops answering. If only the upload's own connection hangs, the failure can
    take half an hour, so give the step a timeout. On S3, add a lifecycle rule that aborts
    incomplete multipart uploads, which a killed process leaves behind.

    Args:
        url: ``s3://BUCKET/PREFIX``, or a directory that all nodes, workers and clients share.
            Object storage needs the extra ``flowactor[objects]``.

    Raises:
        ConfigurationError: the URL is malformed.
    """

    def __init__(self, url: str | os.PathLike[str]) -> None:
        try:
            self._store: Final = open_store(url)
        except ConfigurationError as error:
            raise ConfigurationError(f"Blobs: {error}") from None

    def __repr__(self) -> str:
        return f"Blobs({self._store.where!r})"

    # -- whole values -----------------------------------------------------------------------------

    async def put(self, value: T) -> Blob[T]:
        """Store a value durably, and return its reference.

        Args:
            value: bytes, a string, or any other value that a step could return.

        Raises:
            InvalidInput: the value cannot be stored, exceeds 1 GiB, or contains a ``Blob``.
        """
        return await without_blocking(self._current("put"), partial(self.put_sync, value))

    def put_sync(self, value: T) -> Blob[T]:
        """Like ``put``, for code without an event loop."""
        self._current("put_sync")
        kind, content = _encoded(value)
        with self._uploading("put_sync", kind) as upload:
            upload.write(memoryview(content))
            return upload.finish()

    async def get(self, blob: Blob[T], type: Any = Any) -> T:  # noqa: A002
        """Return the value that a reference stands for.

        Args:
            blob: the reference.
            type: the expected type. Give it to validate the value, or if the value's class has
                moved to another module.

        Raises:
            BlobLost: the blob is missing or damaged.
            InvalidInput: the value does not match ``type``, or its class is not imported.
        """
        download = self._download("get", blob)
        value: T = await without_blocking(download.store, partial(_whole, download, blob, type))
        return value

    def get_sync(self, blob: Blob[T], type: Any = Any) -> T:  # noqa: A002
        """Like ``get``, for code without an event loop."""
        value: T = _whole(self._download("get_sync", blob), blob, type)
        return value

    # -- streams ----------------------------------------------------------------------------------

    async def put_file(self, file: str | os.PathLike[str] | IO[bytes]) -> Blob[bytes]:
        """Store the content of a file without loading it into memory. Raises like ``put``.

        Args:
            file: a path, or a binary file, which is read from its current position.
        """
        return await without_blocking(self._current("put_file"), partial(self.put_file_sync, file))

    def put_file_sync(self, file: str | os.PathLike[str] | IO[bytes]) -> Blob[bytes]:
        """Like ``put_file``, for code without an event loop."""
        with self._uploading("put_file_sync", ContentKind.BYTES) as upload, ExitStack() as stack:
            is_path = isinstance(file, str | os.PathLike)
            source: Any = stack.enter_context(Path(file).open("rb")) if is_path else file  # type: ignore[arg-type]
            read = getattr(source, "read", None)
            if read is None or isinstance(source, io.TextIOBase) or iscoroutinefunction(read):
                raise InvalidInput(
                    "put_file takes a path or a file that was opened in binary mode, not"
                    f" {type(file).__name__}. Use put for a value, and create for an async source"
                )
            while (data := read(CHUNK_BYTES)) != b"":
                upload.write(memoryview(data))
            return upload.finish()

    @asynccontextmanager
    async def create(self) -> AsyncIterator[AsyncBlobWriter]:
        """Write a blob piece by piece. It is stored when the block ends, unless the block raises::

            async with films.create() as file:
                async for chunk in request.stream():
                    await file.write(chunk)
            blob = file.blob

        Raises like ``put``.
        """
        upload = self._upload("create", ContentKind.BYTES)
        try:
            yield (writer := AsyncBlobWriter(upload))
            await writer.finish()
        finally:
            upload.abort()

    @overload
    def create_sync(self, mode: Literal["wb"] = "wb") -> AbstractContextManager[BlobWriter]: ...
    @overload
    def create_sync(self, mode: Literal["w"]) -> AbstractContextManager[TextBlobWriter]: ...
    def create_sync(self, mode: str = "wb") -> AbstractContextManager[BlobWriter | TextBlobWriter]:
        """Like ``create``, but yields an ordinary file, which ``csv`` or ``gzip`` can write to.

        Args:
            mode: ``"wb"`` for bytes, or ``"w"`` for text. Text is stored as UTF-8, and its line
                endings are not changed.
        """
        _check_mode("create_sync", mode, "wb", "w")
        return self._creating(ContentKind.BYTES if mode == "wb" else ContentKind.TEXT)

    @asynccontextmanager
    async def open(self, blob: Blob[bytes] | Blob[str]) -> AsyncIterator[AsyncBlobReader]:
        """Read a blob piece by piece, with ``read(size)``, ``readline()`` or ``async for``::

            async with films.open(blob) as file:
                async for chunk in file:
                    digest.update(chunk)

        Raises:
            BlobLost: the blob is missing, or a read has reached a damaged part. All bytes that
                were returned before are correct.
            InvalidInput: the blob holds neither bytes nor a string.
        """
        with closing(self._download("open", blob)) as download:
            _check_stream(await without_blocking(download.store, download.begin), blob)
            yield AsyncBlobReader(download)

    @overload
    def open_sync(
        self, blob: Blob[bytes] | Blob[str], mode: Literal["rb"] = "rb"
    ) -> io.BufferedReader: ...
    @overload
    def open_sync(
        self,
        blob: Blob[bytes] | Blob[str],
        mode: Literal["r"],
        *,
        encoding: str | None = None,
        errors: str = "strict",
        newline: str | None = "",
    ) -> io.TextIOWrapper: ...
    def open_sync(
        self,
        blob: Blob[bytes] | Blob[str],
        mode: str = "rb",
        *,
        encoding: str | None = None,
        errors: str = "strict",
        newline: str | None = "",
    ) -> io.BufferedReader | io.TextIOWrapper:
        """Like ``open``, but returns an ordinary file, which ``csv`` or ``gzip`` can read. The file
        cannot seek.

        Args:
            blob: the reference.
            mode: ``"rb"`` for bytes, or ``"r"`` for text.
            encoding: the encoding of the text. By default, a blob of bytes is read as UTF-8 or
                UTF-16, without its byte-order mark, and a string comes back as it was stored.
            errors: what to do with invalid text, as for Python's ``open``.
            newline: as for ``open``. By default, line endings are not changed, as ``csv`` needs.
        """
        _check_mode("open_sync", mode, "rb", "r")
        with ExitStack() as on_error:
            download = on_error.enter_context(closing(self._download("open_sync", blob)))
            _check_stream(kind := download.begin(), blob)
            binary: Any = io.BufferedReader(RawBlobReader(download), CHUNK_BYTES)
            file: io.BufferedReader | io.TextIOWrapper = binary
            if mode == "r" and encoding is None and kind is ContentKind.BYTES:
                file = open_text(binary, errors, newline)
            elif mode == "r":
                file = io.TextIOWrapper(binary, encoding or "utf-8", errors, newline)
            on_error.pop_all()
            return file

    # -- helpers ----------------------------------------------------------------------------------

    def _current(self, method: str) -> Store:
        """Return the store that the caller must use: a simulation replaces the real one.

        This raises in workflow code. ``method`` names the public method for that error.
        """
        # A scheduler is active only while this thread executes workflow code.
        if ACTIVE.scheduler is not None:
            raise WorkflowMisuse(
                f"Blobs.{method} does not work in workflow code, because every replay would repeat"
                " it: call it in a step, and let the workflow pass the reference"
            )
        simulated = simulated_blobs()
        return self._store if simulated is None else simulated.store(self._store.where)

    def _upload(self, method: str, kind: ContentKind) -> Upload:
        simulated = simulated_blobs()
        store = self._current(method)
        step = STEP_INFO.get(None)
        # The tag in the id names the cluster that wrote the blob, whose backups may delete it.
        # ``step.cluster`` is its origin and id. Clients and workers write blobs without a tag.
        author = author_tag(*step.cluster) if step and step.cluster else ""
        return Upload(store, kind, simulated.random_hex if simulated else random_hex, author)

    @contextmanager
    def _uploading(self, method: str, kind: ContentKind) -> Iterator[Upload]:
        upload = self._upload(method, kind)
        try:
            yield upload
        finally:
            upload.abort()  # a finished blob stays
            upload.wait_until_discarded(DISCARD_SECONDS)

    @contextmanager
    def _creating(self, kind: ContentKind) -> Iterator[BlobWriter | TextBlobWriter]:
        # Closing the file must not store it: wrappers also close it after an error.
        with self._uploading("create_sync", kind) as upload:
            file = BlobWriter(upload) if kind is ContentKind.BYTES else TextBlobWriter(upload)
            try:
                yield file
            except BaseException:
                upload.abort()
                with suppress(Exception):  # it repeats the error of the upload
                    file.close()
                raise
            file.close()
            upload.finish()

    def _download(self, method: str, blob: Blob[Any]) -> Download:
        store = self._current(method)
        given: object = blob  # callers need not respect the annotation
        if not isinstance(given, Blob):
            raise InvalidInput(
                f"Blobs.{method} takes the fa.Blob that put has returned, not {shown(given)}. If it"
                " is an argument of a step or a workflow, annotate that parameter with fa.Blob"
            )
        try:
            return Download(store, replace(blob))  # the codec may have skipped the constructor
        except (ValueError, TypeError) as error:
            raise InvalidInput(f"Blobs.{method}: {error}") from None


def store_of(blobs: Blobs | Location) -> Store:
    """Return the real store of a ``Blobs``, or the store at a location."""
    return blobs._store if isinstance(blobs, Blobs) else open_store(blobs)  # noqa: SLF001


def _encoded(value: object) -> tuple[ContentKind, bytes]:
    if type(value) is bytes:
        return ContentKind.BYTES, value
    if type(value) is str:
        try:
            return ContentKind.TEXT, value.encode()
        except UnicodeEncodeError as error:
            raise UnencodableValue(f"Blobs.put: the string cannot be stored: {error}") from None
    if hasattr(value, "read") and hasattr(value, "close"):
        raise UnencodableValue("Blobs.put takes a value: use put_file to store a file's content")
    return ContentKind.VALUE, payloads.encode_unlimited(value, "Blobs.put")


def _whole(download: Download, blob: Blob[Any], hint: Any) -> Any:
    content = io.BytesIO()  # unlike joining chunks, it does not need twice the memory
    with closing(download):
        kind = download.begin()
        content.writelines(iter(download.next_chunk, b""))
    return _decoded(kind, content.getvalue(), hint, f"the blob {blob.id}")


def _decoded(kind: ContentKind, content: bytes, hint: Any, where: str) -> Any:
    if kind is ContentKind.VALUE:
        return payloads.decode_payload(content, hint, where)
    value = content if kind is ContentKind.BYTES else content.decode()
    payloads.encode_exact(value[:0], hint, where)  # checks the type
    return value


def _check_mode(method: str, mode: str, binary: str, text: str) -> None:
    if mode not in (binary, text):
        raise InvalidInput(f"Blobs.{method}: the mode must be {binary!r} or {text!r}, not {mode!r}")


def _check_stream(kind: ContentKind, blob: Blob[Any]) -> None:
    if kind is ContentKind.VALUE:
        raise InvalidInput(
            f"the blob {blob.id} holds neither bytes nor a string, so it cannot be read as a"
            " stream: use get"
        )
