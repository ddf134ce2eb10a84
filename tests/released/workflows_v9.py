"""The workflows in the fixtures of data format 9. Frozen with these fixtures."""

import threading

import flowactor as fa
from tests.released import workflows_v8 as v8
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR, ONCE

RENDERS = fa.Queue("renders", concurrency=1)


@fa.step(retry=ONCE)
async def bill(name: str, time_ns: int) -> str:
    """Bob's bill fails, except in a retry."""
    if name == "bob" and not fa.step_info().workflow_id.endswith("-retry"):
        raise ValueError("the account is closed")
    return await v8.stamped(f"{name} in {fa.step_info().workflow_id}")


@fa.workflow
async def invoicing() -> list[str]:
    """The timestamp makes the call for Cid doubtful in a retry."""
    billed, error = [], None
    for name in ("ann", "bob", "cid"):
        await fa.sleep(0.1)
        try:
            billed.append(await bill(name, fa.time_ns()))
        except ValueError as failure:
            error = failure
    if error:
        raise error
    await fa.sleep(60)
    return billed


@fa.workflow
async def editing() -> list[str]:
    """Its retry copies a growing value."""
    messages = []
    for _ in range(v8.TURNS):
        messages = await v8.reply(messages)
    await bill("bob", 0)
    await fa.sleep(HOUR)
    return await v8.reply(messages)


@fa.step(retry=ONCE)
async def stumble() -> None:
    if fa.step_info().original_key == fa.step_info().idempotency_key:
        raise ValueError("only a retry succeeds")


@fa.step(retry=fa.RetryPolicy(initial_interval=0.75 * HOUR, maximum_interval=0.75 * HOUR))
async def nag() -> str:
    if not Outside.ready:
        fa.logger.warning("nobody answers")
        raise ConnectionError("the line is busy")
    return await v8.stamped("answered")


@fa.workflow
async def nagging() -> str:
    return await nag()


@fa.step(on="nowhere")
async def render() -> None:
    pass


@fa.workflow
async def rendering() -> None:
    """Its step gets the queue's slot, and then waits for a worker."""
    await render.options(queue=RENDERS)()


@fa.step(retry=ONCE)
async def lock_up() -> None:
    raise RuntimeError("locked by", threading.Lock())


@fa.workflow
async def wrapping() -> bool:
    """The error has an argument that cannot be stored."""
    try:
        await lock_up()
    except RuntimeError as error:
        await fa.sleep(HOUR)
        return "locked by" in str(error) and "lock object" in str(error)
    return False


@fa.workflow
async def alerting(run: fa.FailedRun) -> str:
    return f"{run.workflow_id} {run.status.value} {run.step or '-'}"


CODE = (v8.chatting, v8.Diary, v8.upload, invoicing, editing, nagging, rendering, wrapping)
"""The worker has ``upload``, but not ``render``."""
APP = fa.App([*CODE, stumble], queues=[RENDERS], on_failure=alerting, alert_after=HOUR / 2)
