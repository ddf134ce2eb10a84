"""The workflows in the fixtures of data format 11. Frozen with these fixtures."""

import flowactor as fa
from flowactor.extending import as_job
from tests.released import workflows_v8 as v8
from tests.released.workflows_v4 import HOUR, ONCE

SLEEPERS = 100
"""More than two groups can wake with one log entry each."""
DELAYED = 8
BURST = 24

TASKS = fa.Queue("tasks", concurrency=1)
BURSTS = fa.Queue("bursts", concurrency=2, rate=fa.Rate(1, per=0.5))
"""With this rate, the runs end in the order of their admissions."""
RETIRED = fa.Queue("retired", concurrency=1)


@fa.workflow
async def sleeping(hours: int) -> list[str]:
    """Its first timer falls due during an outage."""
    await fa.sleep(HOUR)
    before = await v8.stamp("woken")
    await fa.sleep(hours * HOUR)
    return [before, await v8.stamp("woken")]


@fa.step(retry=ONCE)
async def pay() -> str:
    """Fails with its idempotency key. In a retry of the run, it returns its key instead."""
    info = fa.step_info()
    if (await fa.step_client().variable("fixed", bool).read()).value:
        await v8.until_opened()
        return info.idempotency_key
    raise ConnectionError(info.idempotency_key)


@fa.workflow
async def paying() -> str:
    return await pay()


@fa.workflow
async def django_task(path: str) -> str:
    return await v8.stamp(path)


TASK = fa.call("django_task", "shop.plain", queue=TASKS, attributes={"task": "shop.plain"})
WORKFLOWS = [sleeping, paying, as_job(django_task, is_task=True), v8.stamp, v8.upload]
"""The worker needs ``upload``."""

FIRST_APP = fa.App(WORKFLOWS, queues=[TASKS, BURSTS, RETIRED])
APP = fa.App(WORKFLOWS, queues=[TASKS, BURSTS])
"""It no longer declares one of the queues."""
GUEST_APP = fa.App(WORKFLOWS, queues=[TASKS, BURSTS], retention=fa.Retention(completed=1))
"""The app of a node that joins and leaves. Its retention must not outlast it."""
