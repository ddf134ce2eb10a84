"""Steps that keep nothing, but leave cyclic garbage behind."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from xml.dom import minidom

import flowactor as fa

DOCUMENT = "<rows>" + "<row id='1'>text</row>" * 8000 + "</rows>"


def litter(kind: str) -> int:
    if kind == "objects":
        minidom.parseString(DOCUMENT)
    else:  # too few objects to start a collection
        cycle = [b"x" * 50_000 for _ in range(200)]
        cycle.append(cycle)
        time.sleep(0.05)
    return size()


def edit_photo(threads: int, is_cyclic: bool) -> None:
    """Hold large buffers in several threads at once, as tasks that process images do."""
    together = threading.Barrier(threads)

    def hold(_: int) -> None:
        buffers: list[object] = [b"x" * 12_000_000 for _ in range(2)]
        if is_cyclic:
            buffers.append(buffers)
        together.wait()
        time.sleep(1)  # long enough for a collection that finds them in use

    # The C library serves such sizes from its arenas once it has freed a larger block.
    bytes(30_000_000)
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(hold, range(threads)))


def size() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) // 256


PLACES = {"node": {}, "worker": {"on": "heavy"}, "process": {"process": True}}
app = fa.App(
    [
        fa.step(name=f"{place} {function.__name__}", **options)(function)
        for place, options in PLACES.items()
        for function in (litter, edit_photo, size)
    ]
)
