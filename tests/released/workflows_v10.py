"""The workflows in the fixtures of data format 10. Frozen with these fixtures."""

from collections import namedtuple
from decimal import Decimal

import attrs
import trio

import flowactor as fa
from flowactor.extending import as_job, require_code
from tests.released import workflows_v8 as v8
from tests.released import workflows_v9 as v9
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR, ONCE

# -- dormant runs and handovers -------------------------------------------------------------------

SLEEPERS = 50
"""More than the sample of dormant runs that a starting node wakes in two groups."""


@fa.workflow
async def sleeping(hours: int) -> list[str]:
    before = await v8.stamp("asleep")
    await fa.sleep(hours * HOUR)
    return [before, await v8.stamp("awake")]


@fa.workflow
async def approving() -> str:
    return await fa.promise(str).wait()


@fa.step
async def stride() -> int:
    await trio.sleep(0.8)
    return fa.step_info().attempt


@fa.workflow
async def walking() -> list[int]:
    """Returns the attempt numbers of its steps. A planned handover uses up no attempt."""
    return [await stride() for _ in range(5)]


# -- readings and values --------------------------------------------------------------------------

Point = namedtuple("Point", "x y")  # noqa: PYI024 - its fields must have no type hints


@attrs.frozen
class Price:
    """Its converter would change the stored value if it ran again."""

    cents = attrs.field(converter=lambda euros: euros * 100)
    tax = attrs.field(default=Decimal("0.19"))


@attrs.frozen
class Tag:
    name: str


@fa.step
async def measure() -> tuple[Point, Price]:
    return Point(1, (2, 3)), Price(4)


@fa.step(retry=ONCE)
async def raise_nested() -> None:
    raise RuntimeError("outer", KeyError("inner"))


@fa.step(retry=ONCE)
async def raise_unknown() -> None:
    raise type("VanishedError", (Exception,), {"__module__": "vanished"})("nobody knows this class")


@fa.workflow
async def keeping() -> list[str]:
    """Holds values and errors across a sleep. Its history has the order of two sets."""
    held = list(await measure())
    try:
        await raise_nested()
    except RuntimeError as error:
        held.append(error.args[1])
    try:
        await raise_unknown()
    except fa.StepFailed as error:
        held.append(error.error_type)
    for elements in ({Tag("b"), Tag("aa"), Tag("c")}, {(10, "a"), (-1, "b"), (2.5, "c")}):
        for element in elements:
            await v8.stamp(repr(element))
    await fa.sleep(HOUR)
    return [repr(value) for value in held]


@fa.workflow(name="Tab")
class OldTab:
    """It drops the signal ``tip``, for which it has no handler."""

    def __init__(self) -> None:
        self.amounts: list[int] = []

    async def run(self, fee: int = 1) -> list[int]:
        await fa.wait_condition(lambda: len(self.amounts) >= 2)
        return [fee, *self.amounts]

    @fa.signal
    def add(self, amount: int = 10) -> None:
        self.amounts.append(amount)


@fa.workflow
class Tab:
    """``OldTab`` after a deploy, with other defaults and another handler."""

    def __init__(self) -> None:
        self.amounts: list[int] = []

    async def run(self, fee: int = 2) -> list[int]:
        await fa.wait_condition(lambda: len(self.amounts) >= 2)
        return [fee, *self.amounts]

    @fa.signal
    def add(self, amount: int = 20) -> None:
        self.amounts.append(amount)

    @fa.signal
    def tip(self) -> None:
        self.amounts.append(99)


@fa.workflow
async def tipping() -> None:
    """A node would refuse this signal if it came from a client."""
    await fa.get_handle("tab").signal("tip")


OUTBOX_SIGNAL = fa.Message.signal("tab", OldTab.add, 7)

# -- failing steps --------------------------------------------------------------------------------

COMPLAINT = "the line is busy. " * 20
"""Longer than the summary of a repeated failure."""


@fa.step(retry=fa.RetryPolicy(initial_interval=0.1, maximum_interval=0.1))
async def recover() -> str:
    """Fails six times in the same way, and then reports progress."""
    if fa.step_info().attempt <= 6:
        raise ConnectionError(COMPLAINT)
    fa.heartbeat(1)
    await v8.until_opened()
    return await v8.stamped("recovered")


@fa.step
async def linger() -> str:
    await v8.until_opened()
    return await v8.stamped("innocent")


@fa.workflow
async def nagging_twice() -> list[str]:
    """Both steps fail with the same type of error, so they share an alert."""
    return list(await fa.gather(v9.nag(), v9.nag()))


@fa.workflow
async def alerting(run: fa.FailedRun) -> str:
    return f"{run.workflow_id} {run.status.value} {run.task or '-'}"


# -- retries --------------------------------------------------------------------------------------


@fa.step(retry=ONCE)
async def pay(name: str) -> str:
    """Bob's payment fails, except in a run whose id ends with "-retry"."""
    run = fa.step_info().workflow_id
    if name == "bob" and not run.endswith("-retry"):
        raise ValueError("the account is closed")
    return await v8.stamped(f"{name} in {run}")


@fa.step
async def publish() -> str:
    return await v8.stamped(f"report in {fa.step_info().workflow_id}")


@fa.workflow
async def payroll(last: str) -> list[str]:
    """Stops once it has paid ``last``, or else ends with a closing call."""
    done = []
    errors = []
    for name in ("ann", "bob", "cid"):
        try:
            done.append(await pay(name))
        except ValueError as error:
            errors.append(error)
            continue
        if name == last:
            return done
    done.append(await publish())
    if errors:
        raise errors[0]
    return done


# -- tasks ----------------------------------------------------------------------------------------

TASKS = fa.Queue("tasks", concurrency=1)
INDEXING = fa.Queue("indexing", concurrency=1)


@fa.step(name="django_task", retry=fa.RetryPolicy(initial_interval=HOUR, maximum_interval=HOUR))
async def run_task(path: str) -> str:
    if path == "shop.flaky" and not Outside.ready:
        raise ConnectionError("the line is busy")
    return await v8.stamped(f"{path} attempt {fa.step_info().attempt}")


def task_call(path: str) -> fa.Call:
    return fa.call("django_task", path, queue=TASKS, attributes={"task": path})


def make_app(tab: type, paths: list[str], days: int) -> fa.App:
    """An app that has the code of the tasks ``paths``, and schedules one every ``days`` days."""

    @fa.workflow
    async def django_task(path: str) -> str:
        require_code(lambda: dict.fromkeys(paths)[path])
        return await run_task(path)

    periodic = fa.call(django_task, "shop.plain", attributes={"follows_deploys": True})
    workflows = [sleeping, approving, walking, keeping, tab, tipping, nagging_twice, payroll]
    steps = [recover, linger, v8.stamp, v8.upload]  # the worker needs ``upload``
    return fa.App(
        [*workflows, *steps, as_job(django_task, is_task=True)],
        queues=[TASKS, INDEXING],
        schedules=[fa.Schedule("periodic", periodic, every=days * 24 * HOUR)],
        on_failure=alerting,
        alert_after=HOUR / 2,
    )


APP = make_app(OldTab, ["shop.plain", "shop.flaky"], days=100)
"""The app that has made the fixtures."""
NEXT_APP = make_app(Tab, ["shop.plain", "shop.flaky", "shop.new"], days=200)
"""The next deploy, with the same release number."""
