"""A step in a process that notes its start in a file, and then does what its name says."""

import logging
import os
import time
from pathlib import Path

import flowactor as fa


@fa.step(process=True, retry=fa.FAIL_ON_ERROR)
def act(folder: str, name: str, padding: str = "") -> int:
    with Path(folder, "log").open("a") as log:
        log.write(f"{name}\n")
    if "wait" in name:
        while not Path(folder, name).exists():
            time.sleep(0.005)
    if "shout" in name:
        logging.getLogger(__name__).error(name)
    while "chatter" in name:
        logging.getLogger(__name__).error("reconnecting")
        time.sleep(0.1)
    if "nap" in name:
        time.sleep(0.05)
    if "crash" in name:
        os._exit(7)
    assert not padding.strip("x")
    return os.getpid()


@fa.step(process=True, at_most_once=True)
def act_once(folder: str, name: str) -> int:
    return act.function(folder, name)


@fa.step(process=True, heartbeat=2, retry=fa.FAIL_ON_ERROR)
def act_briskly(folder: str, name: str, heartbeats: int) -> int:
    process = act.function(folder, name)
    for _ in range(heartbeats):
        time.sleep(0.1)
        fa.heartbeat()
    return process


@fa.workflow
async def act_twice(folder: str, first: str, second: str) -> None:
    await act(folder, first)
    await act(folder, second)
