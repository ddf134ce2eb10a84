"""Process steps of a module that starts a program when a worker imports it."""

import multiprocessing
import os
import signal
import subprocess
import time
from concurrent.futures import ProcessPoolExecutor
from functools import cache

import flowactor as fa

ONCE = fa.RetryPolicy(maximum_attempts=1)
SLEEPS = ["/bin/sleep", "60"]

if multiprocessing.current_process().name == "flowactor worker":
    if os.environ.get("FAILS_AT_IMPORT"):
        os._exit(3)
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
def is_interrupted() -> str:
    os.killpg(0, signal.SIGINT)  # the session of this worker and its guard
    time.sleep(0.2)
    return "finished"


app = fa.App([helper_id, is_interrupted, uses_kept_pool])
