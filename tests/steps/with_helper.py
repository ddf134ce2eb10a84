"""Process steps of a module that starts a program when a worker imports it."""

import multiprocessing
import os
import subprocess
import time
import weakref
from concurrent.futures import ProcessPoolExecutor
from functools import cache

import flowactor as fa

ONCE = fa.FAIL_ON_ERROR
SLEEPS = ["/bin/sleep", "60"]

if multiprocessing.current_process().name == "flowactor worker":
    helper = subprocess.Popen(SLEEPS)


@fa.step(process=True, retry=ONCE)
def helper_id() -> int:
    return helper.pid


@cache
def pool(method: str) -> ProcessPoolExecutor:
    return ProcessPoolExecutor(1, multiprocessing.get_context(method))


@fa.step(process=True, retry=ONCE)
def uses_kept_pool(method: str, crashes: bool) -> int:
    member = pool(method).submit(os.getpid).result()
    if crashes:
        os._exit(7)
    return member


@fa.step(process=True, retry=ONCE)
def is_interrupted(number: int) -> str:
    os.killpg(0, number)  # the session of this worker and its guard
    time.sleep(0.2)
    return "finished"


@fa.step(process=True, retry=ONCE)
def terminates_children() -> list[int | None]:
    fork = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
    fork.start()
    fork.terminate()
    fork.join()
    with subprocess.Popen(SLEEPS) as program:
        program.terminate()
    return [fork.exitcode, program.returncode]


class Document:
    def __init__(self):
        self.root, self.data = self, b"x" * 100_000_000


@fa.step(process=True, retry=ONCE)
def leaves_garbage() -> int:
    document = Document()
    DOCUMENTS.add(document)
    return len(DOCUMENTS)


DOCUMENTS = weakref.WeakSet()
app = fa.App([leaves_garbage, terminates_children, helper_id, is_interrupted, uses_kept_pool])
