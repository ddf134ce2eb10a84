"""Values and streams in ``fa.Blobs``, with every kind of store."""

import asyncio
import csv
import datetime as dt
import gzip
import io
import threading
import tracemalloc
import zipfile
from dataclasses import replace
from random import Random

import pydantic
import pytest
import trio

import flowactor as fa
from flowactor.blobs import encryption, transfers
from flowactor.blobs.encryption import HEADER_BYTES, TAG_BYTES
from flowactor.stores import MemoryStore, open_store, read_object
from tests.stores.every_store import store  # noqa: F401

CHUNK = encryption.CHUNK_BYTES
DATA = Random(1).randbytes(3 * CHUNK + 5)


class Film(pydantic.BaseModel):
    title: str
    shown: dt.date


@pytest.fixture
def blobs(store, monkeypatch):  # noqa: F811
    """Its queue is so short that ``DATA`` is uploaded by a thread."""
    monkeypatch.setattr(transfers, "QUEUED_CHUNKS_MAX", 1)
    yield fa.Blobs(store)
    for thread in threading.enumerate():
        if thread.name == "blob":
            thread.join()


def test_values_come_back(blobs):
    """Bytes of any size, strings and models keep their types, and each has its own id and key."""
    film = Film(title="Ran", shown=dt.date(1985, 6, 1))
    values = [b"", DATA[: CHUNK - 1], DATA[:CHUNK], DATA, "", "größe\r\n", None, {1: (film,)}]
    references = [blobs.put_sync(value) for value in values]
    assert [blobs.get_sync(blob) for blob in references] == values
    assert [blob.size for blob in references[:6]] == [0, CHUNK - 1, CHUNK, len(DATA), 0, 9]
    assert len({part for blob in references for part in (blob.id, blob.key)}) == 2 * len(values)


def test_streams_work_with_csv_and_archives(blobs, tmp_path):
    """The files suit the standard library, and line endings inside fields survive."""
    rows = [["é", "two\r\nlines"], ["x" * 100_000, ""]] * 4
    with blobs.create_sync("w") as text:
        csv.writer(text).writerows(rows)
    with blobs.open_sync(text.blob, "r") as file:
        assert list(csv.reader(file)) == rows
    assert blobs.get_sync(text.blob).startswith('é,"two\r\nlines"\r\n')
    with blobs.create_sync() as packed, gzip.open(packed, "wb") as file:
        file.write(b"small")
    with blobs.open_sync(packed.blob) as raw, gzip.open(raw) as file:
        assert file.read() == b"small"
    with blobs.create_sync() as zipped, zipfile.ZipFile(zipped, "w") as archive:
        archive.writestr("name", b"content")
    assert zipfile.ZipFile(io.BytesIO(blobs.get_sync(zipped.blob))).read("name") == b"content"
    (tmp_path / "film").write_bytes(DATA)
    for source in (tmp_path / "film", io.BytesIO(DATA)):
        assert blobs.get_sync(blobs.put_file_sync(source)) == DATA


@pytest.mark.parametrize("run", [trio.run, lambda f: asyncio.run(f())], ids=["trio", "asyncio"])
def test_async_methods_work_in_both_loops(blobs, run):
    """Values, files and streams are written and read from async code."""

    async def main():
        assert await blobs.get(await blobs.put([1.5])) == [1.5]
        async with blobs.create() as file:
            for piece in (b"first\n", DATA, bytearray(b"last")):
                await file.write(piece)
        async with blobs.open(file.blob) as reader:
            assert (await reader.readline(), await reader.read(2)) == (b"first\n", DATA[:2])
            assert b"".join([chunk async for chunk in reader]) == DATA[2:] + b"last"
            assert await reader.read() == await reader.readline() == b""
        assert (await blobs.put_file(io.BytesIO(b"abc"))).size == 3

    run(main)


def test_a_failed_block_stores_nothing(blobs, store):  # noqa: F811
    """That holds even if a wrapper has closed the file, and there is no reference."""
    with pytest.raises(KeyError), blobs.create_sync() as file, file:  # noqa: PT012
        file.write(DATA)
        raise KeyError
    assert store.list() == []
    with pytest.raises(fa.InvalidInput, match="not stored yet"):
        _ = file.blob


def test_a_missing_blob_is_lost(blobs, store):  # noqa: F811
    """The error names the blob and the store, and opening fails at once."""
    blob = blobs.put_sync(b"x")
    store.delete(blob.id)
    for read in (blobs.get_sync, blobs.open_sync):
        with pytest.raises(fa.BlobLost, match=f"{blob.id} does not exist in {store.where}"):
            read(blob)


def chunks_of(stored):
    size = CHUNK + TAG_BYTES
    return [stored[at : at + size] for at in range(HEADER_BYTES, len(stored), size)]


DAMAGES = {
    "empty": lambda head, chunks: [],
    "kind": lambda head, chunks: [head[:-1], b"t", *chunks],
    "no last chunk": lambda head, chunks: [head, *chunks[:-1]],
    "no last byte": lambda head, chunks: [head, *chunks[:-1], chunks[-1][:-1]],
    "no middle": lambda head, chunks: [head, chunks[0], *chunks[2:]],
    "reordered": lambda head, chunks: [head, chunks[0], chunks[2], chunks[1], chunks[3]],
    "repeated": lambda head, chunks: [head, chunks[0], chunks[0], *chunks[2:]],
    "changed": lambda head, chunks: [head, chunks[0], chunks[1][::-1], *chunks[2:]],
    "appended": lambda head, chunks: [head, *chunks, b"\0"],
}


@pytest.mark.parametrize("size", [3 * CHUNK, len(DATA)])
@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_is_never_read_as_content(damage, size):
    """A reader gets only correct bytes, and then an error in every read instead of an end."""
    blobs = fa.Blobs(memory := MemoryStore())
    blob = blobs.put_sync(DATA[:size])
    stored = read_object(memory, blob.id)
    assert DATA[:32] not in stored
    memory.put(blob.id, DAMAGES[damage](stored[:HEADER_BYTES], chunks_of(stored)))
    read = bytearray()
    with pytest.raises(fa.BlobLost, match="is damaged"), blobs.open_sync(blob) as file:  # noqa: PT012
        with pytest.raises(fa.BlobLost):
            list(map(read.extend, iter(file.read1, b"")))
        file.read()
    assert DATA.startswith(read)


def test_a_reference_fits_only_its_own_object():
    """Another key, size or id does not yield content."""
    blobs = fa.Blobs(memory := MemoryStore())
    blob, other = blobs.put_sync(DATA), blobs.put_sync(DATA)
    memory.put(other.id, read_object(memory, blob.id))
    for change in ({"key": other.key}, {"size": CHUNK}, {"size": 0}, {"id": other.id}):
        with pytest.raises(fa.BlobLost):
            blobs.get_sync(replace(blob, **change))


def test_a_blob_cannot_contain_a_reference():
    """It is found in a value, and at any position across the border of two chunks."""
    blobs = fa.Blobs(memory := MemoryStore())
    inner = blobs.put_sync(b"")
    key = inner.key.encode()
    for value in ({"a": [inner]}, *(bytes(CHUNK - cut) + key for cut in (0, 1, 10, len(key) - 1))):
        with pytest.raises(fa.InvalidInput, match="cannot contain a reference"):
            blobs.put_sync(value)
    assert len(memory.list()) == 1


def test_a_swallowed_error_still_fails_the_blob(monkeypatch):
    """A blob with a gap is never stored, here after a write beyond the limit."""
    monkeypatch.setattr(transfers, "BLOB_BYTES_MAX", 10)
    blobs = fa.Blobs(memory := MemoryStore())
    with pytest.raises(fa.InvalidInput, match="at most 10 bytes"), blobs.create_sync() as file:  # noqa: PT012
        file.write(bytes(10))
        with pytest.raises(fa.InvalidInput):
            file.write(b"x")
    assert memory.list() == []


def test_an_error_of_the_store_reaches_the_writer(tmp_path, monkeypatch):
    """The writer does not wait forever for a thread that has failed."""
    monkeypatch.setattr(transfers, "QUEUED_CHUNKS_MAX", 1)
    (tmp_path / "file").touch()
    for data in (b"small", DATA):
        with pytest.raises(fa.ConfigurationError, match="cannot write"):
            fa.Blobs(tmp_path / "file").put_sync(data)


async def test_a_cancelled_write_or_read_cannot_be_continued():
    """Otherwise a chunk would silently be missing."""
    blobs = fa.Blobs(memory := MemoryStore())
    with pytest.raises(fa.InvalidInput, match="interrupted"):  # noqa: PT012
        async with blobs.create() as file:
            with trio.move_on_after(0):
                await file.write(DATA)
    assert memory.list() == []
    async with blobs.open(await blobs.put(DATA)) as reader:
        with trio.move_on_after(0):
            await reader.read()
        assert await reader.read() == DATA


async def test_finishing_inside_the_block_keeps_the_blob():
    """The end of the block must not replace the stored object with an empty remainder."""
    blobs = fa.Blobs(MemoryStore())
    async with blobs.create() as file:
        await file.write(b"content")
        await file.finish()
    assert await blobs.get(file.blob) == b"content"


async def test_an_error_names_the_method_that_was_called():
    """``get`` does its work through the same code as ``get_sync``."""
    with pytest.raises(fa.InvalidInput, match=r"Blobs\.get takes"):
        await fa.Blobs(MemoryStore()).get("name")


def test_mistakes_get_clear_errors():
    """Each error says what to use instead."""
    blobs = fa.Blobs(MemoryStore())
    value, text = blobs.put_sync([1]), blobs.put_sync("text")
    mistakes = {
        "use put_file": lambda: blobs.put_sync(io.BytesIO()),
        "binary mode": lambda: blobs.put_file_sync(io.StringIO()),
        "Use put for a value": lambda: blobs.put_file_sync(b"content"),
        "annotate that parameter": lambda: blobs.get_sync(vars(value)),
        "use get": lambda: blobs.open_sync(value),
        "the mode must be": lambda: blobs.open_sync(text, "w"),
        "expected bytes": lambda: blobs.get_sync(text, bytes),
        "expected str": lambda: blobs.get_sync(value, list[str]),
    }
    for advice, mistake in mistakes.items():
        with pytest.raises(fa.InvalidInput, match=advice) as caught:
            mistake()
        assert "fablobkey" not in str(caught.value)


@pytest.mark.long
def test_a_stream_needs_little_memory(tmp_path):
    """Writing and reading 48 MiB allocates only a few chunks at a time."""
    blobs = fa.Blobs(open_store(tmp_path))
    blobs.put_sync(b"imports the cipher")
    tracemalloc.start()
    try:
        with blobs.create_sync() as writer:
            for _ in range(64):
                writer.write(DATA)
        with blobs.open_sync(writer.blob) as file:
            assert sum(map(len, iter(file.read1, b""))) == 64 * len(DATA)
        assert tracemalloc.get_traced_memory()[1] < 12 << 20
    finally:
        tracemalloc.stop()
