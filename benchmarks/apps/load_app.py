"""The app of ``bench_load.py``. Its steps do what ordinary steps do: wait, query and compute."""

import asyncio
import copy
import os
import threading
import time
from pathlib import Path

import trio
from comparison.workload import work_on_rows

import flowactor as fa

WAIT_SECONDS = 0.1
CACHED = {"id": 1, "tags": ["a", "b"], "owner": {"id": 1}}
CACHE_LOCK, FIRST_CALL = threading.Lock(), threading.Lock()


def record(what: str, ledger: str = "steps") -> None:
    """Append a line to a ledger. In ``steps``, the benchmark counts the executions of each step."""
    with (Path(os.environ["LEDGERS"]) / ledger).open("a") as file:
        file.write(f"{what}\n")


def use_cache() -> None:
    """Holds a lock for a little Python code, as a cache in memory or a log handler does."""
    with CACHE_LOCK:
        copy.deepcopy(CACHED)


def use_cache_like_a_request() -> None:
    while True:
        began = time.monotonic()
        use_cache()
        record(str(time.monotonic() - began), "lock")
        time.sleep(0.05)


def compute(milliseconds: int) -> int:
    """Use the cache, and work on rows. The first call also starts a thread of the program."""
    if FIRST_CALL.acquire(blocking=False):
        threading.Thread(target=use_cache_like_a_request, daemon=True).start()
    began = time.thread_time()
    use_cache()
    count = work_on_rows(milliseconds)
    record(str(time.thread_time() - began), "cpu")
    return count


def body(key: str, milliseconds: int, wait_seconds: float = WAIT_SECONDS) -> int:
    record(key)
    time.sleep(wait_seconds)
    return compute(milliseconds)


@fa.step
def plain(key: str, milliseconds: int) -> int:
    return body(key, milliseconds)


@fa.step(start_to_close=3, heartbeat=2)
def limited(key: str, milliseconds: int) -> int:
    return body(key, milliseconds)


@fa.step
def together(key: str, milliseconds: int) -> int:
    """Waits for the next multiple of five seconds, like all others that are in progress."""
    return body(key, milliseconds, 5 - time.time() % 5)


@fa.step(process=True)
def in_process(key: str, milliseconds: int) -> int:
    return body(key, milliseconds, 0.005)


@fa.step(on="reports", start_to_close=3)
def on_worker(key: str, milliseconds: int) -> int:
    return body(key, milliseconds)


@fa.step(loop="asyncio")
async def in_asyncio(key: str, milliseconds: int) -> int:
    record(key)
    await asyncio.sleep(WAIT_SECONDS)
    return compute(milliseconds)


@fa.step(loop="trio")
async def in_trio(key: str, milliseconds: int) -> int:
    record(key)
    await trio.sleep(WAIT_SECONDS)
    return compute(milliseconds)


STEPS = {
    step.__name__: step
    for step in (plain, limited, together, in_process, on_worker, in_asyncio, in_trio)
}


@fa.workflow
async def gather_steps(step: str, count: int, milliseconds: int) -> int:
    return len(await fa.gather(*(STEPS[step](str(n), milliseconds) for n in range(count))))


@fa.workflow
async def job(key: str, milliseconds: int, due: float = 0) -> int:
    if due:
        await fa.sleep(max(0, due - fa.time_ns() / 1e9))
    return await plain(key, milliseconds)


@fa.workflow
async def gather_children(count: int, milliseconds: int) -> int:
    children = (fa.execute_child(job, str(n), milliseconds) for n in range(count))
    return len(await fa.gather(*children))


@fa.workflow
class Inbox:
    def __init__(self) -> None:
        self.done = 0

    @fa.signal
    async def handle(self, key: str, milliseconds: int) -> None:
        await plain(key, milliseconds)
        self.done += 1

    async def run(self, count: int) -> int:
        await fa.wait_condition(lambda: self.done == count)
        return count


app = fa.App([gather_steps, job, gather_children, Inbox, on_worker])
