"""The workflows in the fixtures of data format 12. Frozen with these fixtures."""

from dataclasses import dataclass

import trio

import flowactor as fa
from flowactor.extending import as_job
from flowactor.workflow.steps.definition import never_after_interruption
from tests.released import workflows_v8 as v8
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v2 import Crowded
from tests.released.workflows_v4 import HOUR, ONCE
from tests.released.workflows_v5 import Desk, Diary, Shelf

SLEEPERS = 100
"""More than two groups can wake with one log entry each."""
TASKS = fa.Queue("tasks", concurrency=5)
LINE = fa.Queue("line", concurrency=2)


@fa.workflow
async def sleeping() -> list[str]:
    """Its first timer falls due during an outage."""
    await fa.sleep(HOUR)
    before = await v8.stamp("woken")
    await fa.sleep(2 * HOUR)
    return [before, await v8.stamp("woken")]


# -- retries and sagas ----------------------------------------------------------------------------


@fa.step(retry=ONCE)
async def charge(order: str) -> str:
    """Fails with its idempotency key. In a retry of the run, it returns its key instead."""
    key = fa.step_info().idempotency_key
    if (await fa.step_client().variable("fixed", bool).read()).value:
        await v8.until_opened()
        return key
    raise TimeoutError(key, order)


@fa.workflow
async def ordering(order: str) -> str:
    """The cleanup may have voided the charge, so a retry asks which key to use."""
    try:
        return await charge(order)
    except TimeoutError:
        await v8.stamp("voided")
        raise


@fa.step(retry=ONCE)
async def credit() -> str:
    """It fails for Bob after a checkpoint, which the credit for Cid must not inherit."""
    customer = fa.current_context()["customer"]
    noted = await fa.compute("note", lambda: fa.current_context()["customer"])
    if customer == "bob":
        raise ConnectionError(customer)
    await v8.until_opened()
    return await v8.stamped(noted)


@fa.workflow
async def crediting() -> str:
    with fa.context(customer="cid"):
        return await credit()


@fa.workflow(name="crediting")
async def broken_crediting() -> str:
    with fa.context(customer="bob"):
        return await credit()


@fa.step(cancel_timeout=HOUR)
async def book() -> None:
    """It does not stop when it is cancelled."""
    with trio.CancelScope(shield=True):
        await trio.sleep(0 if Outside.ready else HOUR)


@fa.step(retry=ONCE)
async def sell_out() -> None:
    await trio.sleep(1)
    raise fa.NonRetryableError("sold out")


@fa.step
async def unstamp(_: str) -> None:
    """The compensation of one call."""


@fa.workflow
async def travelling() -> str:
    """Its saga waits for a cancelled booking, and has both kinds of compensations."""
    try:
        async with fa.saga() as saga:
            await saga.step(v8.stamp, "car", undo=unstamp)
            saga.on_failure(v8.stamp, "cancelled")
            await fa.gather(book(), sell_out())
    except ExceptionGroup:
        return await v8.stamp("compensated")
    return "booked"


# -- tasks and deploys ----------------------------------------------------------------------------


@fa.step(retry=fa.RetryPolicy(initial_interval=HOUR, maximum_attempts=2))
async def send_once() -> str:
    """Its first attempt raises an error, which does not count as an interruption."""
    if fa.step_info().attempt == 1:
        raise ConnectionError("the mail server is busy")
    return await v8.stamped("sent")


@fa.workflow
async def mailing() -> str:
    return await never_after_interruption(send_once)()


@fa.step
async def render() -> str:
    await v8.until_opened()
    return await v8.stamped("rendered")


@fa.workflow
async def django_task() -> str:
    return await render()


@dataclass
class Address:
    city: str


@dataclass
class AddressWithStreet:
    city: str
    street: str


@fa.workflow
async def posting(address: Address) -> str:
    return await v8.stamp(address.city)


@fa.workflow(name="posting")
async def broken_posting(address: AddressWithStreet) -> str:
    """It cannot read the input of the delayed runs."""
    return address.street


# -- rows that exist only for a moment ------------------------------------------------------------


@fa.actor
class Grumpy:
    @fa.signal
    def greet(self) -> None:
        raise ValueError("go away")


@fa.workflow
async def greeting(count: int) -> None:
    for _ in range(count):
        await fa.get_actor(Grumpy, "one").signal(Grumpy.greet)


@fa.workflow
async def fanning() -> list[str]:
    """Its children are in both groups, and join their queue in turns."""
    calls = (
        fa.execute_child(v8.stamp.run, "fanned", id=f"fanned-{n}", queue=LINE) for n in range(8)
    )
    return await fa.gather(*calls)


TASK = fa.call("django_task", queue=TASKS, attributes={"task": "shop.render"})
CODE = (
    *(sleeping, ordering, travelling, mailing, as_job(django_task, is_task=True)),
    *(Grumpy, greeting, fanning, Crowded, Desk, Diary, Shelf, v8.stamp, v8.upload),
)
"""The worker needs ``upload``."""
APP = fa.App([*CODE, posting, crediting], queues=[TASKS, LINE])
BROKEN_APP = fa.App([*CODE, broken_posting, broken_crediting], queues=[TASKS, LINE])
