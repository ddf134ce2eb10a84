"""A service with a step in each place, and its entry points for uvicorn and gunicorn.

Each step has one attempt. It writes a line to the file of its job, and works until the file ``go``
exists. The kinds of work are:

- ``pool`` then uses a thread pool, as an upload with boto3 does.
- ``program`` waits in a subprocess, and raises an error of its own if that fails.
- ``slow`` waits for the file ``restarted`` instead, and so outlasts the drain.
"""

import asyncio
import os
import subprocess
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import cache
from multiprocessing import get_context
from pathlib import Path

import flowactor as fa

DRAIN_SECONDS = 3
PROCESSES = 6
ONCE = fa.FAIL_ON_ERROR
LABEL = os.environ.get("SERVICE_LABEL") or None
PROGRAM = ["/bin/sh", "-c", 'echo >> "$0"; until [ -e go ]; do sleep 0.1; done']


def waits(job):
    with Path(job).open("a") as file:
        file.write("\n")
    while not Path("restarted" if job.endswith("slow") else "go").exists():
        yield 0.05


def work(job):
    if job.endswith("program"):
        if subprocess.call([*PROGRAM, job]):
            raise ValueError("the video could not be converted")
        return
    for seconds in waits(job):
        time.sleep(seconds)
    with ThreadPoolExecutor() as pool:
        pool.submit(int).result()


@fa.step(retry=ONCE, on=LABEL)
def thread(job: str) -> None:
    work(job)


@fa.step(retry=ONCE, on=LABEL, process=True)
def process(job: str) -> None:
    work(job)


@fa.step(retry=ONCE, on="pool")
def executor(job: str) -> None:
    work(job)


@fa.step(retry=ONCE, on=LABEL, start_to_close=300)
async def loop(job: str) -> None:
    if job.endswith("program"):
        program = await asyncio.create_subprocess_exec(*PROGRAM, job)
        if await program.wait():
            raise ValueError("the video could not be converted")
        return
    for seconds in waits(job):
        await asyncio.sleep(seconds)
    await asyncio.to_thread(int)


STEPS = [thread, loop, process, executor]
EXECUTORS = {"pool": lambda: ProcessPoolExecutor(2, get_context("spawn"))}
app = fa.App(STEPS, loop="asyncio", executors=EXECUTORS)
app_for_workers = fa.App(STEPS)


def config(**settings):
    listen = os.environ["SERVICE_NODE"]
    return fa.NodeConfig(
        data="data",
        listen=listen,
        bootstrap=True,
        drain=DRAIN_SECONDS,
        processes=PROCESSES,
        **settings,
    )


def asgi():
    from starlette.applications import Starlette

    @asynccontextmanager
    async def lifespan(_):
        async with fa.Node(app, config()):
            yield

    return Starlette(lifespan=lifespan)


@cache
def shared_node():
    return fa.sync.Node(app, config(shared=True))


def wsgi():
    from wsgiref.simple_server import demo_app

    shared_node().start()
    return demo_app
