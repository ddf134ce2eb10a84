"""A script whose charge has failed twice, for the fixtures of data format 13. Frozen.

Each execution retries the failed run. Once the variable WHEN is "now", the charge succeeds, and the
script prints its results and the number of idempotency keys that the charge has had.
"""

import json
import os
import sys
from pathlib import Path

import flowactor as fa

WHEN = os.environ["WHEN"]
KEYS = Path("idempotency_keys.txt")


@fa.step
def reserve(what: str) -> str:
    return f"{what} {WHEN}"


@fa.step(after_repair="rerun")
def report() -> None:
    """It runs while the script handles the error, but undoes nothing."""


@fa.step(retry=fa.FAIL_ON_ERROR)
def charge() -> str:
    with KEYS.open("a") as file:
        file.write(f"{fa.step_info().idempotency_key}\n")
    if WHEN != "now":
        raise TimeoutError("the bank has not answered")
    return "charged now"


@fa.workflow
async def order() -> list[str]:
    return [await reserve("room"), await charge()]


results = [fa.run(reserve.run, "car", data="data")]
try:
    results += fa.run(order, data="data")
except fa.WorkflowFailed:
    fa.run(report.run, data="data")
    raise
sys.stdout.write(json.dumps([*results, len(set(KEYS.read_text().split()))]))
