"""Steps and workflows that misbehave, for ``--app tests.processes.unruly:app``."""

import os
import signal
import threading
import time

import trio

import flowactor as fa
from tests.processes.outside import Outside

ONCE = fa.FAIL_ON_ERROR
LONG_SECONDS = 30.0


@fa.step
async def blocks(seconds: float) -> None:
    Outside.of_this_process().bump()
    time.sleep(seconds)  # noqa: ASYNC251  # as libraries do that know no event loop


@fa.step
def sleeps(seconds: float) -> str:
    Outside.of_this_process().bump()
    time.sleep(seconds)
    return "slept"


@fa.step
async def refuses_to_end() -> None:
    Outside.of_this_process().bump()
    while True:
        with trio.CancelScope(shield=True):
            await trio.sleep(LONG_SECONDS)


@fa.step
def leaves_a_thread() -> None:
    """Python waits for such a thread before the process ends."""
    threading.Thread(target=time.sleep, args=(LONG_SECONDS,), daemon=False).start()
    Outside.of_this_process().bump()


@fa.workflow(version=1)
class Blocks:
    async def run(self, seconds: float) -> None:
        await blocks(seconds)


@fa.workflow(version=1)
class Sleeps:
    async def run(self, seconds: float) -> str:
        return await sleeps(seconds)


@fa.workflow(version=1)
class RefusesToEnd:
    async def run(self) -> None:
        await refuses_to_end()


@fa.workflow(version=1)
class LeavesAThread:
    async def run(self) -> None:
        await leaves_a_thread()


def block(*_signal: object) -> None:
    """Python calls the handlers of signals in the main thread, which is that of the engine."""
    Outside.of_this_process().open("blocked")
    time.sleep(LONG_SECONDS)


if threading.current_thread() is threading.main_thread():
    signal.signal(signal.SIGUSR1, block)


@fa.step
def blocks_the_engine() -> None:
    os.kill(os.getpid(), signal.SIGUSR1)


@fa.workflow(version=1)
class BlocksTheEngine:
    async def run(self) -> None:
        await blocks_the_engine()


@fa.workflow(version=1)
class Quick:
    async def run(self) -> int:
        return 1


app = fa.App([Blocks, BlocksTheEngine, LeavesAThread, Quick, RefusesToEnd, Sleeps])
