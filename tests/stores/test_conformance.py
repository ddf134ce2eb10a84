"""What every store does, whether it is in memory, in a directory or in S3."""

import hashlib
import time
import tracemalloc

import pytest

from flowactor.errors import InvalidInput, NotFound
from flowactor.stores import MemoryStore, read_object
from tests.stores.every_store import store

__all__ = ["store"]

MIB = 1024 * 1024


def keys(store, folder=""):
    return [found.key for found in store.list(folder)]


@pytest.mark.parametrize("data", [b"", b"\0x\xff"], ids=["empty", "small"])
def test_an_object_comes_back(store, data):
    """An object is read as it was written, whether as bytes or as chunks."""
    store.put("whole", data)
    store.put("a/b/chunks", iter([data[:1], b"", data[1:]]))
    assert read_object(store, "whole") == read_object(store, "a/b/chunks") == data


def test_a_put_replaces_the_object(store):
    """Nothing of the longer old content remains."""
    store.put("key", b"the old content")
    store.put("key", b"new")
    assert (read_object(store, "key"), keys(store)) == (b"new", ["key"])


def test_a_missing_object_is_not_found(store):
    """The error names the object, also if there is a folder of that name."""
    store.put("folder/key", b"x")
    for key in ("other", "folder/other", "folder"):
        with pytest.raises(NotFound, match=f"{store.where}/{key} does not exist"):
            read_object(store, key)


def test_a_list_has_the_objects_below_a_folder(store):
    """Objects are listed at any depth, in order, with size and time, and only by whole names."""
    assert store.list() == []
    for key in ("b/2", "b/1/deep", "bb/3", "a"):
        store.put(key, key.encode())
    assert keys(store) == ["a", "b/1/deep", "b/2", "bb/3"]
    assert [(each.key, each.size_bytes) for each in store.list("b")] == [
        ("b/1/deep", 8),
        ("b/2", 3),
    ]
    assert keys(store, "a") == keys(store, "nothing") == []
    assert abs(store.list()[0].modified_ns - time.time_ns()) < 60e9


def test_a_delete_can_be_repeated(store):
    """Deleting removes one object, and a missing object is no error."""
    store.put("folder/one", b"1")
    store.put("folder/two", b"2")
    for key in ("folder/one", "folder/one", "never/there"):
        store.delete(key)
    assert keys(store) == ["folder/two"]


def test_a_failed_stream_stores_nothing(store):
    """The error of the source comes back unchanged, and the old content stays."""

    def chunks():
        yield bytes(9 * MIB)
        raise OSError("the source has failed")

    store.put("old", b"old")
    for key in ("old", "new"):
        with pytest.raises(OSError, match="the source has failed"):
            store.put(key, chunks())
    assert (read_object(store, "old"), keys(store)) == (b"old", ["old"])


@pytest.mark.parametrize("key", ["", "/a", "a/", "a//b", "../a", "a/./b", "a\nb"])
def test_a_key_stays_inside_the_store(store, key):
    """A key that is not a plain relative path is refused."""
    for use in (lambda: store.put(key, b""), lambda: store.delete(key), lambda: [*store.get(key)]):
        with pytest.raises(InvalidInput, match="not a valid key"):
            use()


@pytest.mark.long
def test_a_large_object_is_streamed(store):
    """Writing and reading 32 MiB never holds the whole object."""
    written, read = hashlib.sha256(), hashlib.sha256()

    def chunks():
        for number in range(32):
            written.update(chunk := bytes([number]) * MIB)
            yield chunk

    tracemalloc.start()
    try:
        store.put("large", chunks())
        for chunk in store.get("large"):
            read.update(chunk)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert read.digest() == written.digest()
    assert peak < 24 * MIB or isinstance(store, MemoryStore)
