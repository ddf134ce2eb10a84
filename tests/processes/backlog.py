"""An app with one task, which notes each of its attempts in a file."""

import os
import time
from pathlib import Path

import flowactor as fa
from tests.processes.outside import FOLDER

CONCURRENCY = 6
TASKS = 120

app = fa.App()


@app.task(queue=fa.Queue("backlog", concurrency=CONCURRENCY))
def double(number: int) -> int:
    info = fa.step_info()
    with Path(os.environ[FOLDER], "attempts").open("a") as attempts:
        attempts.write(f"{number} {info.attempt} {info.idempotency_key}\n")
    time.sleep(0.02)
    while number >= TASKS - CONCURRENCY and not Path(os.environ[FOLDER], "killed").exists():
        time.sleep(0.02)  # however slow the test is, the backlog must not end before the kill
    return 2 * number
