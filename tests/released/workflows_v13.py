"""The workflows in the fixtures of data format 13. Frozen with these fixtures."""

import decimal
from dataclasses import dataclass
from datetime import timedelta

import trio

import flowactor as fa
from tests.released import workflows_v8 as v8
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR
from tests.released.workflows_v12 import travelling

TASKS = 6
RENDERS = fa.Queue("renders", concurrency=2)
LINE = fa.Queue("line", concurrency=1)
SINGLE = fa.RetryPolicy(maximum_attempts=1)


@fa.step
async def linger(what: str) -> str:
    """It is still running when the files are taken."""
    await v8.until_opened()
    return await v8.stamped(what)


# -- attempts -------------------------------------------------------------------------------------


@fa.step(retry=SINGLE)
async def pay_once() -> str:
    await v8.until_opened()
    return "paid twice"


def stamped(what: str) -> str:
    """Like the function of format 8, for threads."""
    return f"{what} {'now' if Outside.ready else 'then'}"


@fa.step(retry=SINGLE, on="gpu", start_to_close=HOUR, cancel_timeout=5)
def print_once() -> str:
    """Its worker asks before it calls the body."""
    return stamped("printed")


@fa.workflow
async def paying() -> list[str]:
    printed = await print_once()
    try:
        return [printed, await pay_once()]
    except fa.StepOutcomeUnknown:
        return [printed, await v8.stamp("unknown")]


@fa.step(retry=fa.RetryPolicy(initial_interval=HOUR, jitter=60))
async def dial() -> str:
    if not Outside.ready:
        raise ConnectionError("the line is busy")
    return await v8.stamped("dialed")


@fa.step(start_to_close=1, retry=fa.FAIL_ON_ERROR, cancel_timeout=HOUR)
async def overstay() -> None:
    """It ignores its timeout, and so keeps its slot."""
    with trio.CancelScope(shield=True):
        await trio.sleep(0 if Outside.ready else HOUR)


@fa.workflow
async def overstaying() -> str:
    try:
        await overstay.options(queue=LINE)()
    except fa.StepTimedOut:
        return await linger("timed out")
    return "in time"


# -- cleanup and messages -------------------------------------------------------------------------


@fa.workflow
async def seating() -> None:
    """It releases its seat without a shield, after a cancellation or its timeout."""
    try:
        await fa.sleep(100 * HOUR)
    finally:
        await fa.variable("seat", await linger("released"))


@fa.workflow
class Tab:
    """It has returned, but waits for an update that is in a step."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.is_closed = False

    async def run(self) -> None:
        await fa.wait_condition(lambda: self.is_closed)

    @fa.signal
    def note(self, line: str) -> None:
        self.lines.append(line)

    @fa.update
    async def close(self) -> list[str]:
        self.is_closed = True
        return [*self.lines, await linger("closed")]


@fa.workflow
async def noting(tab: str) -> str:
    """The receiver accepts the first signal, and cannot take the arguments of the second."""
    await fa.get_handle(tab).signal(Tab.note, "noted")
    try:
        await fa.get_handle(tab).signal("note", "too", "many")
    except fa.InvalidInput:
        return await linger("refused")
    return "accepted"


@fa.workflow
async def old_noting(tab: str) -> None:
    """It starts at level 12, so the receiver may drop the signal that it sends at level 13."""
    await fa.sleep(HOUR)
    await fa.get_handle(tab).signal("unknown")


@fa.workflow
async def approving() -> str:
    """The token of its promise depends on the cluster's secret."""
    approval = fa.promise(str)
    await fa.variable("token", approval.token)
    return await approval


@fa.workflow
async def dividing() -> list[str]:
    """It computes with its recorded decimal context, and starts a child at a certain time."""
    due = fa.now() + timedelta(hours=1)
    stamped = await fa.execute_child(v8.stamp.run, "due", id="due", delay=due)
    return [stamped, str(decimal.Decimal(1) / 3)]


# -- repetitions ----------------------------------------------------------------------------------


async def is_fixed() -> bool:
    return bool((await fa.step_client().variable("fixed", bool).read()).value)


@fa.step(retry=fa.RetryPolicy(initial_interval=0.1))
async def quote() -> str:
    """Its second attempt calls the checkpoint with another argument, which parks the run."""
    is_first = fa.step_info().attempt == 1
    quoted = await fa.compute("quote", v8.stamped, "first" if is_first else "later")
    if is_first:
        raise ConnectionError("the answer was lost")
    await v8.until_opened()
    return quoted


@fa.step(retry=fa.FAIL_ON_ERROR)
async def charge(what: str) -> str:
    """It fails after a checkpoint, until the fix."""
    held = await fa.compute("hold", v8.stamped, what)
    if not await is_fixed():
        raise TimeoutError("the bank has not answered")
    await v8.until_opened()
    return held


@fa.actor(idle=1)
@dataclass
class Till:
    receipt: str = ""

    @fa.signal
    async def sell(self) -> None:
        self.receipt = f"{await v8.stamp('packed')}, {await charge('held')}"

    @fa.query
    def read(self) -> str:
        return self.receipt


@fa.workflow
async def booking() -> list[str]:
    """Its retry cannot know whether the compensation has undone the room."""
    async with fa.saga() as saga:
        saga.on_failure(v8.stamp, "cancelled")
        return [await v8.stamp("room"), await charge("deposit")]


@fa.workflow
async def reporting() -> str:
    """Its retry asks before its first call, because the report may have undone something."""
    try:
        return await charge("fee")
    except TimeoutError:
        await v8.stamp("reported")
        raise


@fa.step(retry=fa.FAIL_ON_ERROR)
async def debit(what: str) -> str:
    return await charge.function(what)


@fa.workflow
async def renaming() -> str:
    """In its retry, the charge has another name, and takes its checkpoint along."""
    is_retry = fa.workflow_info().workflow_id == "renamed-answered"
    return await (debit if is_retry else charge)("rent")


# -- tasks and declarations -----------------------------------------------------------------------


@dataclass
class Page:
    number: int


def render(number: int) -> str:
    return stamped(f"rendered {number}")


def index(page: Page) -> str:
    """Only the node that has validated its argument may begin it by a pattern."""
    return stamped(f"indexed {page.number}")


def announce() -> str:
    """It starts from a prepared call. Both its error and its result are its idempotency key."""
    if not Outside.ready:
        raise ConnectionError(fa.step_info().idempotency_key)
    return fa.step_info().idempotency_key


@fa.step
async def enqueue_tasks() -> list[str]:
    """The first task teaches its node the pattern for the others. Returns the tasks' ids."""
    tasks = [await render_task.aenqueue(number) for number in range(TASKS)]
    tasks.append(await index_task.aenqueue(Page(7)))
    return [task.id for task in tasks]


CODE = (
    *(paying, travelling, dial, overstaying, seating, Tab, noting, old_noting, approving, dividing),
    *(quote, Till, booking, reporting, renaming, linger, print_once, enqueue_tasks, v8.stamp),
)
DAILY = fa.Schedule("daily", fa.call(v8.stamp.run, "daily"), cron="0 3 * * *")
APP = fa.App(CODE, name="shop", queues=[RENDERS, LINE], schedules=[DAILY])
render_task = APP.task(queue="renders")(render)
index_task = APP.task(queue="renders")(index)
announce_task = APP.task(retry=fa.RetryPolicy(initial_interval=HOUR))(announce)
