"""Steps that run in worker processes."""

import asyncio
import contextvars
import decimal
import logging
import multiprocessing
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import flowactor as fa

ONCE = fa.FAIL_ON_ERROR


@fa.step(process=True, retry=ONCE)
def process_id(factor: int) -> list[int]:
    return [os.getpid(), factor * fa.step_info().attempt]


@fa.step(process=True, retry=ONCE)
def fails() -> None:
    raise LookupError("not there")


@fa.step(process=True, retry=ONCE)
def crashes() -> None:
    os._exit(7)


@fa.step(process=True, retry=ONCE)
def exits() -> None:
    sys.exit("enough")


@fa.step(process=True, retry=ONCE, start_to_close=0.3)
def computes(path: str) -> None:
    with open(path, "w") as file:  # noqa: PTH123
        file.write(str(os.getpid()))
    while True:
        time.monotonic()


SLEEPS = [sys.executable, "-S", "-c", "import time; time.sleep(60)"]


@fa.step(process=True, retry=ONCE, start_to_close=1)
def starts_programs(path: str, then: str) -> None:
    """Starts a child, a child in a new session, a fork, and a grandchild without a parent."""
    pids = [subprocess.Popen(SLEEPS, start_new_session=apart).pid for apart in (False, True)]
    if (forked := os.fork()) == 0:
        time.sleep(60)
        os._exit(0)
    orphan = subprocess.check_output(["/bin/sh", "-c", "sleep 60 >/dev/null & echo $!"], text=True)
    Path(path).write_text(" ".join(map(str, [*pids, forked, orphan])))
    if then == "raises":
        raise LookupError
    if then == "crashes":
        os._exit(7)
    if then == "waits":
        time.sleep(60)


@fa.step(process=True, retry=ONCE)
def uses_pools() -> list[int]:
    results = []
    for method in ("fork", "spawn"):
        with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
            results.append(pool.submit(abs, -7).result())
    if (child := os.fork()) == 0:
        fa.logger.warning("from a fork")
        return [-1]
    return [*results, os.waitpid(child, 0)[1]]


def _loop_is_inherited(parents_loop: int) -> bool:
    try:
        return id(asyncio.get_event_loop()) == parents_loop
    except (RuntimeError, DeprecationWarning):  # the newer Pythons give a fork no loop
        return False


@fa.step(process=True, retry=ONCE)
def forks_inherit_loop() -> bool:
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        return pool.submit(_loop_is_inherited, id(asyncio.get_event_loop())).result()


TENANT = contextvars.ContextVar("tenant", default="none")
decimal.getcontext()  # it exists before the first attempt, as in a module that configures it


@fa.step(process=True, retry=ONCE)
def changes_context() -> str:
    found = f"{os.getpid()} {TENANT.get()} {decimal.getcontext().prec}"
    TENANT.set("somebody")
    decimal.getcontext().prec = 3
    return found


log = logging.getLogger("computing")
if multiprocessing.current_process().name == "flowactor worker":
    log.addHandler(logging.StreamHandler(sys.stdout))  # as if the module configured logging
    log.propagate = False


@fa.step(process=True, retry=ONCE)
def logs() -> None:
    log.debug("too low")
    log.info("%d items", 3, extra={"lock": threading.Lock(), "tags": ["a"]})
    log.info("%s", Path("x" * 100_000))
    try:
        raise LookupError("not there")  # noqa: TRY301
    except LookupError:
        fa.logger.exception("failed")


@fa.step(process=True, retry=ONCE)
def naps() -> int:
    time.sleep(0.1)
    return os.getpid()


@fa.workflow
class ProcessId:
    async def run(self) -> list[int]:
        return await process_id(7)


STEPS = {step.name: step for step in (fails, crashes, exits)}


@fa.workflow
class Fails:
    async def run(self, name: str) -> str:
        try:
            await STEPS[name]()
        except Exception as error:  # noqa: BLE001  # whatever the step raised
            return f"{type(error).__name__}: {error}"
        return "nothing"


@fa.workflow
class Computes:
    async def run(self, path: str) -> str:
        try:
            await computes(path)
        except fa.StepTimedOut as error:
            return error.kind
        return "nothing"


app = fa.App([Computes, Fails, ProcessId, changes_context, logs, naps, starts_programs, uses_pools])


@fa.step(at_most_once=True, process=True)
def kills_its_process(path: str) -> None:
    with open(path, "a") as starts:  # noqa: PTH123
        starts.write("x")
    os._exit(3)
