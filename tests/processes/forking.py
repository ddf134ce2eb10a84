"""An app whose steps fork, and whose module does at import what only works outside Trio."""

import asyncio
import multiprocessing
import os
import subprocess
import sys
import time
from pathlib import Path

import sniffio

import flowactor as fa

ONCE = fa.FAIL_ON_ERROR
FORK = multiprocessing.get_context("fork")
LOOP_AT_IMPORT = asyncio.get_event_loop()
try:
    LIBRARY_AT_IMPORT = sniffio.current_async_library()
except sniffio.AsyncLibraryNotFoundError:
    LIBRARY_AT_IMPORT = "none"


@fa.step(retry=ONCE)
async def at_import() -> list[object]:
    return [LIBRARY_AT_IMPORT, asyncio.get_running_loop() is LOOP_AT_IMPORT]


@fa.step(retry=ONCE)
def terminates_a_child() -> int | None:
    child = FORK.Process(target=time.sleep, args=(60,), daemon=True)
    child.start()
    child.terminate()
    child.join(10)
    child.kill()
    return child.exitcode


@fa.step(retry=ONCE)
def child_leaves_the_body() -> int:
    if (child := os.fork()) == 0:
        print("printed by the child")  # noqa: T201
        try:
            fa.heartbeat()
        except fa.WorkflowMisuse:
            sys.exit(5)
        return -1
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


@fa.step(retry=ONCE)
def leaves_a_child() -> int | None:
    child = FORK.Process(target=time.sleep, args=(60,))
    child.start()
    return child.pid


@fa.step(retry=ONCE, process=True)
def runs_a_program(path: str) -> None:
    program = subprocess.Popen(["/bin/sleep", "60"], start_new_session=True)
    Path(path).write_text(f"{os.getpid()} {program.pid}")
    pow(7, 10**9)  # keeps the interpreter's lock, so no thread of this process can end it


app = fa.App(
    [at_import, child_leaves_the_body, leaves_a_child, runs_a_program, terminates_a_child],
    loop="asyncio",
)
