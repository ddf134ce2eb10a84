"""A script with a failed and a doubtful call, for the fixtures of data format 9. Frozen.

The variable WHEN goes into every result. With "first", Bob's bill fails.
"""

import json
import os
import sys

import flowactor as fa

WHEN = os.environ["WHEN"]


@fa.step(retry=fa.RetryPolicy(maximum_attempts=1))
def bill(name: str, note: str) -> str:
    if (name, WHEN) == ("bob", "first"):
        raise ValueError("the account is closed")
    return f"{name} {WHEN}"


billed, errors = [], []
for name in ("ann", "bob", "cid", "dan"):
    try:
        billed.append(fa.run(bill.run, name, WHEN if name == "dan" else "", data="data"))
    except fa.WorkflowFailed as error:
        errors.append(error)
if errors:
    raise errors[0]
sys.stdout.write(json.dumps(billed))
