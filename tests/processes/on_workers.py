"""Steps for workers that run in real time, in threads and in processes."""

import asyncio
import os
import threading
import time
from contextlib import asynccontextmanager
from pathlib import Path

import trio

import flowactor as fa

STARTED, STOPPED = threading.Event(), threading.Event()


@fa.step(on="web")
async def share() -> bool:
    """True if the body, the lifespan and the program have the same asyncio loop."""
    loop = fa.resources(asyncio.AbstractEventLoop)
    return await fa.compute("same", lambda: loop is asyncio.get_running_loop())


@fa.step(on="web", loop="trio")
async def thread_name() -> str:
    await trio.lowlevel.checkpoint()
    return threading.current_thread().name


@fa.step(on="web")
def spin() -> None:
    fa.logger.warning("spinning %d", 1)
    STARTED.set()
    try:
        while True:
            fa.heartbeat()
            time.sleep(0.01)
    finally:
        STOPPED.set()


@fa.step(on="web")
def traced() -> None:
    from opentelemetry import trace

    with trace.get_tracer("test").start_as_current_span("inside"):
        pass


@fa.step(on="heavy", process=True, start_to_close=0.5, retry=fa.FAIL_ON_ERROR)
def crunch() -> int:
    fa.logger.warning("crunching")
    return os.getpid()


@fa.step(on="web")
def wait_for_file(path: str) -> int:
    Path(f"{path}.begun").touch()
    while not Path(path).exists():
        time.sleep(0.01)
    return os.getpid()


@asynccontextmanager
async def lifespan():
    yield asyncio.get_running_loop()


app = fa.App(
    [share, thread_name, spin, traced, crunch, wait_for_file], loop="asyncio", lifespan=lifespan
)

if os.environ.get("SLOW_IMPORT"):
    time.sleep(1.1)
