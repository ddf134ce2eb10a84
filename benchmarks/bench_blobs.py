"""Streams a blob of 1 GiB to a store and back, and reports the peak memory of the whole process.

Each measurement has a process of its own. The store is a temporary directory, and also each URL
that is given, such as s3://bucket/prefix. The blobs are deleted afterwards. The exit code is 1 if a
process needs 100 MB or more.
"""

import argparse
import asyncio
import os
import re
import sys
import tempfile
import time
import zlib
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

import flowactor as fa
from flowactor.stores import open_store

MIB = 1024 * 1024
MEMORY_BYTES_MAX = 100_000_000


def with_files(blobs: fa.Blobs, piece: bytes, count: int) -> tuple[fa.Blob[bytes], float, int]:
    """Return the blob, the time at which it was stored, and the checksum of what was read."""
    with blobs.create_sync() as writer:
        for _ in range(count):
            writer.write(piece)
    stored, checksum = time.perf_counter(), 0
    with blobs.open_sync(writer.blob) as reader:
        while data := reader.read(MIB):
            checksum = zlib.crc32(data, checksum)
    return writer.blob, stored, checksum


async def with_asyncio(
    blobs: fa.Blobs, piece: bytes, count: int
) -> tuple[fa.Blob[bytes], float, int]:
    """Like ``with_files``."""
    async with blobs.create() as writer:
        for _ in range(count):
            await writer.write(piece)
    stored, checksum = time.perf_counter(), 0
    async with blobs.open(writer.blob) as reader:
        async for data in reader:
            checksum = zlib.crc32(data, checksum)
    return writer.blob, stored, checksum


def measure(url: str, api: str, mebibytes: int) -> tuple[float, float, int]:
    """Return the seconds for writing and for reading, and the peak resident memory in bytes."""
    job = (fa.Blobs(url), piece := os.urandom(MIB), mebibytes)
    began = time.perf_counter()
    blob, stored, checksum = with_files(*job) if api == "sync" else asyncio.run(with_asyncio(*job))
    ended, expected = time.perf_counter(), 0
    open_store(url).delete(blob.id)
    for _ in range(mebibytes):
        expected = zlib.crc32(piece, expected)
    assert checksum == expected, "the content has changed"
    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())
    return stored - began, ended - stored, int(peak_kib) * 1024


def main() -> int:
    """Print one line for each store and API."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("urls", nargs="*", metavar="URL")
    parser.add_argument("--mebibytes", type=int, default=1024)
    parser.add_argument("--quick", action="store_const", const=8, dest="mebibytes")
    options = parser.parse_args()
    peaks = []
    with tempfile.TemporaryDirectory() as folder:
        for url in (folder, *options.urls):
            for api in ("sync", "asyncio"):
                with ProcessPoolExecutor(1, get_context("spawn")) as process:
                    write, read, peak = process.submit(
                        measure, url, api, options.mebibytes
                    ).result()
                peaks.append(peak)
                print(
                    f"{'directory' if url == folder else open_store(url).where}, {api}:"
                    f" write {write:.1f} s, read {read:.1f} s, peak memory {peak / 1e6:.0f} MB"
                )
    return int(max(peaks) >= MEMORY_BYTES_MAX)


if __name__ == "__main__":
    sys.exit(main())
