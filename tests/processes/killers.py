"""Runs that kill their node process, and innocent ones beside them, for
``--app tests.processes.killers:app``.
"""

import os
import time

import trio

import flowactor as fa
from flowactor.identity import TASK_TYPE
from tests.processes.outside import Outside


@fa.step
async def exits() -> None:
    Outside.of_this_process().bump()
    await trio.lowlevel.checkpoint()
    os._exit(1)


@fa.step
def exits_in_a_thread() -> None:
    Outside.of_this_process().bump()
    os._exit(1)


@fa.step
async def exits_late() -> None:
    """The body waits while another thread kills the process."""
    Outside.of_this_process().bump()
    await trio.to_thread.run_sync(os._exit, 1)


@fa.step
async def waits(seconds: float) -> str:
    await trio.sleep(seconds)
    return "waited"


@fa.step
def blocks(seconds: float) -> str:
    time.sleep(seconds)
    return "blocked"


@fa.workflow(version=1)
class Exits:
    async def run(self) -> None:
        await exits()


@fa.workflow(version=1)
class ExitsInAThread:
    async def run(self) -> None:
        await exits_in_a_thread()


@fa.workflow(version=1)
class ExitsLate:
    async def run(self) -> None:
        await exits_late()


@fa.workflow(version=1)
class ExitsItself:
    """Its workflow code ends the process."""

    async def run(self) -> None:
        os._exit(1)


@fa.workflow(version=1)
class ExitsOnceDeployed:
    """Waits for an hour. With new code it ends any process that replays it."""

    async def run(self) -> None:
        if (Outside.of_this_process().folder / "gate deployed").exists():
            os._exit(1)
        await fa.sleep(3600)

    @fa.query
    def is_well(self) -> bool:
        return True


@fa.workflow(version=1)
class Waits:
    async def run(self, seconds: float) -> str:
        return await waits(seconds)


@fa.workflow(version=1)
class Blocks:
    async def run(self, seconds: float) -> str:
        return await blocks(seconds)


@fa.workflow(version=1)
class Ponders:
    """Its replay takes a while, like that of a long history."""

    async def run(self) -> None:
        for _ in range(30_000_000):
            pass
        await fa.sleep(3600)


@fa.workflow(name=TASK_TYPE)
async def exiting_task() -> None:
    """A Django task is a run of this type with the attribute ``task``."""
    await exits_in_a_thread()


app = fa.App(
    [
        Ponders,
        Blocks,
        Exits,
        ExitsInAThread,
        ExitsItself,
        ExitsLate,
        ExitsOnceDeployed,
        Waits,
        exiting_task,
    ]
)
