"""The ledger of a soak: a plain file outside the cluster, to which the plain steps append.

The servers of a soak find its folder in the environment. This module also runs on flowactor 0.4.0.
"""

import json
import math
import os
import secrets
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import accumulate, pairwise
from pathlib import Path

import flowactor as fa

NEW_FOLDER = f"{tempfile.gettempdir()}/flowactor-soak-{secrets.token_hex(4)}"
FOLDER = Path(os.environ.setdefault("SOAK_FOLDER", NEW_FOLDER))
Spans = list[tuple[float, float]]


@contextmanager
def in_ledger(stage: int, order_id: str = "") -> Iterator[None]:
    """Record the start and the end of a step's body. Each line is a single atomic append."""
    info = fa.step_info()
    entry = [order_id or info.workflow_id, stage, info.run_id, info.attempt, info.original_key]
    entry += [os.getpid(), time.monotonic()]
    with (FOLDER / "ledger").open("ab", buffering=0) as ledger:
        ledger.write(json.dumps([*entry, math.inf]).encode() + b"\n")
        yield
        ledger.write(json.dumps([*entry, time.monotonic()]).encode() + b"\n")


@dataclass(frozen=True)
class Execution:
    """One execution of a step's body. ``ended`` is infinite if it was cut off."""

    order_id: str
    stage: int
    run_id: str
    attempt: int
    key: str
    pid: int
    began: float
    ended: float


Ledger = dict[tuple[str, int], list[Execution]]
"""The executions of each order and stage, in the order of their attempts."""


def read_ledger() -> Ledger:
    rows = map(json.loads, (FOLDER / "ledger").read_text().splitlines())
    latest = {tuple(row[:-1]): Execution(*row) for row in rows}
    ledger, runs = defaultdict(list), {}
    for each in latest.values():
        runs.setdefault(each.run_id, len(runs))  # a fork follows the run that failed
    for each in sorted(latest.values(), key=lambda each: (runs[each.run_id], each.attempt)):
        ledger[each.order_id, each.stage].append(each)
    return dict(ledger)


def is_in_step(pids: list[int]) -> bool:
    """Whether the last line of the ledger is the start of a body in one of these processes."""
    with suppress(OSError, ValueError, TypeError), (FOLDER / "ledger").open("rb") as ledger:
        ledger.seek(-300, os.SEEK_END)
        last = Execution(*json.loads(ledger.read().splitlines()[-1]))
        return last.ended == math.inf and last.pid in pids
    return False


def wrong_stages(
    ledger: Ledger, order_id: str, stages: dict[int, int | None], outages: Spans
) -> Iterator[str]:
    """Each stage had its effect, after the stage that it maps to, and was repeated only during an
    outage.
    """
    for stage, previous in stages.items():
        name, executions = f"stage {stage} of {order_id}", ledger.get((order_id, stage), [])
        if all(each.ended == math.inf for each in executions):
            yield f"{name} had no effect: {executions}"
            break
        if previous is not None and ledger[order_id, previous][-1].began > executions[0].began:
            yield f"{name} began before the last attempt of the stage before it"
        for first, second in pairwise(executions):
            is_same = (first.run_id, first.attempt) == (second.run_id, second.attempt)
            if is_same or first.key != second.key:
                yield f"{name} kept its attempt or changed its key: {first}, {second}"
            if not any(since < second.began and first.began < to for since, to in outages):
                yield f"{name} was repeated without an outage: {first}, {second}"


def overlap(spans: Spans) -> int:
    """The largest number of spans that contain the same instant."""
    edges = sorted(edge for since, to in spans for edge in ((since, 1), (to, -1)))
    return max(accumulate(change for _, change in edges), default=0)
