"""A step whose module a worker process imports only as the file in ``IMPORT_TROUBLE`` allows."""

import multiprocessing
import os
import time
from pathlib import Path

import flowactor as fa
from tests.steps.scripted import act

if multiprocessing.current_process().name == "flowactor worker":
    trouble = Path(os.environ["IMPORT_TROUBLE"])
    with trouble.with_name("imports").open("a") as imports:
        imports.write(f"{os.getpid()}\n")
    match trouble.read_text():
        case "raises":
            raise ImportError("no module named brand_new")
        case "exits":
            os._exit(3)
        case "hangs":
            time.sleep(600)


@fa.step(process=True, retry=fa.RetryPolicy(maximum_attempts=1))
def act_later(folder: str, name: str, padding: str = "") -> int:
    return act.function(folder, name, padding)


@fa.step(process=True, on="far", retry=fa.RetryPolicy(maximum_attempts=1))
def act_far(folder: str, name: str) -> int:
    return act.function(folder, name)


@fa.step(process=True, schedule_to_close=1)
def act_soon(folder: str, name: str) -> int:
    return act.function(folder, name)
