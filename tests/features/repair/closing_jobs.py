"""Small jobs that continue after an error, and then do something that concerns several items."""

import trio

import flowactor as fa
from tests.released.policies import FAIL_ON_ERROR

BROKEN: set[str] = set()
DONE: list[str] = []
DIVISOR = 0
"""The bug in ``buggy``."""


@fa.step(retry=FAIL_ON_ERROR)
async def load(item: str) -> str:
    if item in BROKEN:
        raise ConnectionError("the server is down")
    DONE.append(item)
    return item


@fa.step
async def load_slowly(item: str) -> None:
    await trio.sleep(100 if item in BROKEN else 0)
    DONE.append(item)


@fa.step
async def publish(table: str) -> str:
    return "".join(sorted(DONE))


refresh = fa.step(name="refresh", after_repair="rerun")(publish.function)
save_cursor = fa.step(name="save_cursor", after_repair="reuse")(publish.function)


@fa.step
async def store(items: object) -> None:
    DONE.append("batch")


async def for_each(items, handle=load, quota=None):
    """Returns the items that have succeeded, and the errors of the others."""
    succeeded = []
    errors = []
    for item in items:
        if len(succeeded) == quota:
            break
        try:
            await handle(item)
            succeeded.append(item)
        except (ConnectionError, fa.WorkflowFailed, fa.TooSlowError) as error:
            errors.append(error)
    return succeeded, errors


@fa.workflow
async def tenant_job() -> None:
    await load(fa.current_context()["tenant"])


async def in_child(item):
    with fa.context(tenant=item):
        await fa.execute_child(tenant_job)


async def with_deadline(item):
    with fa.fail_after(2):
        await load_slowly(item)


@fa.workflow
async def newsletter(ending: str, how: str = "step") -> None:
    handle = {"step": load, "child": in_child, "deadline": with_deadline}[how]
    _, errors = await for_each("abcde", handle)
    if errors and ending == "first":
        raise errors[0]
    if errors:
        cause = errors[0] if ending == "chained" else None
        raise RuntimeError(f"{len(errors)} were not sent") from cause


@fa.workflow
async def buggy() -> int:
    await for_each("ab")
    return 1 // DIVISOR


@fa.workflow
async def nightly(closing_step: str) -> str:
    _, errors = await for_each("abc")
    steps = {each.name: each for each in (publish, refresh, save_cursor)}
    published = await steps[closing_step]("sales")
    if errors:
        raise errors[0]
    return published


@fa.workflow
async def payroll(form: str) -> None:
    checked, errors = await for_each("abc")
    if errors:
        await publish("an alert")
    batches = {
        "list": [checked],
        "keys": [dict.fromkeys(checked, 100)],
        "rows": [[{"name": name, "currency": "EUR"} for name in checked]],
        "pairs": [checked[:2], checked[2:]],
        "status": [{"log": "x" * 500, "succeeded": not errors}],
    }
    for batch in filter(None, batches[form]):
        await store(batch)
    if errors:
        raise errors[0]


@fa.workflow
async def fill_seats() -> list[str]:
    guests, errors = await for_each("abc", quota=2)
    if errors:
        raise errors[0]
    return guests


@fa.workflow
async def flushing() -> None:
    rows = []
    try:
        for item in "abc":
            await load(item)
            rows.append(item)
    finally:
        await store(rows)


APP = fa.App([flushing, newsletter, tenant_job, buggy, nightly, payroll, fill_seats])
