"""The workflows and actors in the fixtures of data format 8. Frozen with these fixtures."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from hashlib import sha256

import trio

import flowactor as fa
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR, ONCE, Listener
from tests.released.workflows_v6 import when

TURNS = 12
"""Enough for a delta whose base is not the previous version."""


async def stamped(what: str) -> str:
    """Ends with "then" while the fixtures are made, and with "now" afterwards."""
    return f"{what} {await when()}"


async def until_opened() -> None:
    """Never returns while the fixtures are made."""
    if not Outside.ready:
        await trio.sleep_forever()


@fa.step
async def stamp(what: str) -> str:
    return await stamped(what)


# -- deltas ---------------------------------------------------------------------------------------


def paragraph(number: int) -> str:
    """2 KB that resemble no other paragraph."""
    return "".join(sha256(b"%d %d" % (number, part)).hexdigest() for part in range(32))


def conversation(turns: int) -> list[str]:
    return [paragraph(number) for number in range(turns)]


@fa.step
async def reply(messages: list[str]) -> list[str]:
    return [*messages, paragraph(len(messages))]


@fa.workflow
async def chatting(messages: list[str], continues: bool) -> list[str]:
    for _ in range(TURNS):
        messages = await reply(messages)
    if continues:
        fa.continue_as_new(chatting, messages, False)
    await fa.variable("messages", messages)
    await fa.sleep(HOUR)
    return await reply(messages)


async def extended(messages: list[str]) -> list[str]:
    return [await when(), *messages[1:], paragraph(len(messages) - 1)]


@fa.step(retry=ONCE)
async def draft() -> list[str]:
    """Its checkpoints grow. The result says when the last of them was made."""
    messages = [""]
    for _ in range(TURNS):
        messages = await fa.compute("extend", extended, messages)
    await until_opened()
    return messages


@fa.actor(idle=1)
@dataclass
class Diary:
    pages: list[str] = field(default_factory=list)
    mood: str = None  # type: ignore[assignment]

    @fa.update
    def write(self, mood: str | None) -> int:
        self.pages.append(paragraph(len(self.pages)))
        self.mood = mood  # type: ignore[assignment]
        return len(self.pages)

    @fa.query
    def content(self) -> tuple[list[str], str | None]:
        return self.pages, self.mood


# -- descriptions with names ----------------------------------------------------------------------


class Speed(enum.Enum):
    SLOW = "slow"
    FAST = "fast"


class Vat(Decimal, enum.Enum):
    FULL = Decimal("0.25")


@fa.workflow
async def shipping(sender: str, receiver: str, speed: Speed, vat: Vat) -> str:
    await fa.sleep(HOUR)
    return f"{sender} to {receiver}, {speed.name} {vat.name}"


# -- queues ---------------------------------------------------------------------------------------

CRM = fa.Queue("crm", per_key=1, rate_per_key=fa.Rate(100, per=60))
LINE = fa.Queue("line", concurrency=2)


@fa.step
async def push(row: int) -> str:
    if row:
        await until_opened()
    return await stamped(f"row {row}")


@fa.step
async def throttled() -> str:
    if not Outside.ready:
        raise fa.RetryAfter(HOUR / 2)
    return await stamped("throttled")


@fa.workflow
async def syncing(tenant: str) -> list[str]:
    """One step has finished, one holds the slot of its key, and one waits."""
    queued = push.options(queue=CRM, key=tenant)
    return await fa.gather(*(queued(row) for row in range(3)))


@fa.workflow
async def backing_off() -> str:
    return await throttled.options(queue=CRM, key="busy")()


@fa.workflow
async def fanning() -> list[str]:
    """It holds a slot of the queue in which its children wait. They are in both groups."""
    calls = (fa.execute_child(push.run, n, id=f"fanned-{n}", queue=LINE) for n in range(4))
    return await fa.gather(*calls)


# -- retries, cancellation and alerts -------------------------------------------------------------


@fa.step(retry=ONCE)
async def pay(name: str) -> str:
    if name == "bob" and not Outside.ready:
        if fa.step_info().original_key != fa.step_info().idempotency_key:
            await trio.sleep_forever()
        raise ValueError("the account is closed")
    return await stamped(name)


@fa.workflow
async def payroll() -> list[str]:
    """Fails after it has paid Cid. A retry reuses that call, and repeats the cleanup."""
    paid, error = [], None
    try:
        for name in ("ann", "bob", "cid"):
            try:
                paid.append(await pay(name))
            except ValueError as failure:
                error = failure
        if error:
            raise error
    finally:
        paid.append(await stamp("cleanup"))
    return paid


@fa.step
async def unstamp(what: str) -> None:
    pass


@fa.workflow
async def booking() -> list[str]:
    """A retry repeats the compensated call, and reuses the other one."""
    async with fa.saga() as saga:
        booked = [await saga.step(stamp, "room", undo=unstamp), await stamp("note")]
        return [*booked, await pay("bob")]


@fa.step(on="gpu", on_cancel="wait", cancel_timeout=HOUR / 2)
async def upload() -> None:
    with trio.move_on_after(900) as scope:
        scope.shield = True
        await until_opened()


@fa.workflow
async def publishing() -> str:
    with fa.move_on_after(1):
        await upload()
    return await stamp("cleaned up")


@fa.workflow
async def alerting(run: fa.FailedRun) -> str:
    await fa.sleep(HOUR)
    return f"{run.workflow_id} {run.status.value} {run.context.get('tenant')} {run.error_type}"


@fa.workflow
async def orphan() -> str:
    """The nodes no longer have its code when they end."""
    await fa.sleep(26 * HOUR)
    return "found"


TRIAL = fa.Schedule(
    "trial",
    fa.call(stamp.run, "trial"),
    cron="0 8 * * *",
    since=datetime(2040, 12, 24, tzinfo=UTC),
    until=datetime(2041, 12, 24, tzinfo=UTC),
    runs=14,
    skip=[date(2040, 12, 24)],
)
CODE = (
    *(stamp, chatting, draft, Diary, shipping, push, syncing, backing_off, fanning),
    *(payroll, booking, upload, publishing, Listener),
)
SETTINGS = {"queues": [CRM, LINE], "schedules": [TRIAL], "searchable": ["tenant"], "release": 8}
APP = fa.App([*CODE, orphan], on_failure=alerting, **SETTINGS)
APP_WITHOUT_ORPHAN = fa.App(CODE, on_failure=alerting, **SETTINGS)
