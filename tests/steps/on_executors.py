"""Steps for ``test_executors``, in a module that other processes can import."""

import asyncio
import os
import threading
import time
from pathlib import Path

import sniffio
import trio
from attrs import frozen

import flowactor as fa

ONCE = fa.FAIL_ON_ERROR
QUICKLY = fa.RetryPolicy(initial_interval=0.01, maximum_attempts=3)
PATIENCE_SECONDS = 60
progress = fa.Stream("progress", int)


@frozen
class Point:
    x: int
    y: int


class OutOfStock(Exception):
    pass


@fa.step(on="engine", retry=QUICKLY)
def mirror(point: Point) -> tuple[Point, int, str]:
    return Point(point.y, point.x), os.getpid(), threading.current_thread().name


@fa.step(on="engine", retry=QUICKLY)
def fails_twice() -> tuple[str, int]:
    info = fa.step_info()
    if info.attempt < 3:
        raise ConnectionError("not yet")
    return info.workflow_id, info.attempt


@fa.step(on="engine", retry=ONCE)
def sold_out() -> None:
    raise OutOfStock("no tea")


@fa.step(on="engine")
def exits() -> None:
    raise SystemExit("enough")


@fa.step(on="engine")
def beats() -> None:
    fa.heartbeat(1)


@fa.step(on="engine")
def streams() -> None:
    progress.send(1)


@fa.step(on="engine", heartbeat=5)
def watched() -> None:
    pass


@fa.step(on="engine", retry=ONCE)
async def with_trio() -> str:
    await trio.lowlevel.checkpoint()
    return sniffio.current_async_library()


@fa.step(on="engine", retry=ONCE, loop="asyncio")
async def with_asyncio() -> str:
    await asyncio.sleep(0)
    return sniffio.current_async_library()


@fa.step(on="engine", retry=ONCE)
def waits(path: str) -> None:
    """Creates ``path``, and waits until it is deleted."""
    Path(path).touch()
    deadline = time.monotonic() + PATIENCE_SECONDS
    while Path(path).exists() and time.monotonic() < deadline:
        time.sleep(0.01)


@fa.step(on="engine", retry=QUICKLY)
def dies_once() -> int:
    if fa.step_info().attempt == 1:
        os._exit(1)
    return fa.step_info().attempt


@fa.step(on="engine", at_most_once=True)
def pays(path: str) -> None:
    with Path(path).open("a") as ledger:
        ledger.write("paid")


@fa.step(on="engine", retry=fa.RetryPolicy(maximum_attempts=1))
def pays_in_one_attempt(path: str) -> None:
    pays.function(path)


@fa.step(on="engine", retry=ONCE)
def waits_and_dies(path: str) -> None:
    waits.function(path)
    os._exit(1)


@fa.workflow
async def impatient(path: str) -> str:
    try:
        await waits.options(start_to_close=0.2)(path)
    except fa.StepTimedOut as error:
        return error.kind
    return "in time"


@fa.workflow
async def cleans_up(path: str) -> None:
    try:
        await waits.options(cancel_timeout=4)(path)
    finally:
        await fa.compute("clean up", os.getpid)


STEPS = (mirror, fails_twice, sold_out, exits, beats, streams, watched, with_trio, with_asyncio)
LISTED = (*STEPS, waits, dies_once, impatient, cleans_up, pays, pays_in_one_attempt, waits_and_dies)
