"""The workflows in the fixtures of ``data/killed/``. Existing ones never change.

Every release imports this module, so whatever a later release has added is looked up only when it
is used. A **probe** is a piece of workflow code whose outcome depends on the level of its run.
"""

import asyncio
import contextvars
import datetime as dt
import enum
import math
import platform
import re
from collections import deque
from collections.abc import Awaitable, Callable
from decimal import Decimal
from typing import Any, Self

import attrs
import numpy as np
import pydantic
import trio

import flowactor as fa

PROBES: dict[str, Callable[[], Awaitable[object]]] = {}
FIRST_LEVELS: dict[str, int] = {}
"""The level from which the API of each probe exists."""
FATAL: set[str] = set()
"""The probes that may end their run. They are executed only after the upgrade."""
ONCE = {"retry": fa.RetryPolicy(maximum_attempts=1)}


def probe(first_level: int = 1, *, is_fatal: bool = False) -> Callable[[Any], Any]:
    def register(function: Any) -> Any:
        PROBES[function.__name__] = function
        FIRST_LEVELS[function.__name__] = first_level
        if is_fatal:
            FATAL.add(function.__name__)
        return function

    return register


def shown(error: BaseException) -> str:
    """Only flowactor's own messages are the same in every version of Python."""
    is_ours = type(error).__module__.startswith("flowactor")
    return portable(f"{type(error).__name__}: {error if is_ours else ''}")


def portable(message: str) -> str:
    """Remove folders, line numbers, and the words of other libraries."""
    return re.sub(r"[\w./-]*/|(?<=\.py):\d+|(?<=: cannot be stored: ).*", "", message)


@fa.step(**ONCE)
async def echo(value: Any) -> Any:
    return value


@fa.workflow
class Probing:
    """Executes a probe before the upgrade, which is then replayed, and again afterwards."""

    def __init__(self) -> None:
        self.is_released = False

    async def run(self, name: str) -> list[str]:
        before = [] if name in FATAL else [await self.observe(name)]
        await fa.wait_condition(lambda: self.is_released)
        return [*before, await self.observe(name)]

    async def observe(self, name: str) -> str:
        try:
            seen = repr(await (sets_by_name() if name == "sets_by_name" else PROBES[name]()))
        except Exception as error:  # noqa: BLE001
            seen = shown(error)
        return await echo(seen)

    @fa.signal
    def release(self) -> None:
        self.is_released = True


@fa.workflow
class Ledger:
    """Collects numbers until it gets a negative one."""

    def __init__(self) -> None:
        self.numbers: list[int] = []

    async def run(self) -> list[int]:
        await fa.wait_condition(lambda: any(number < 0 for number in self.numbers))
        return [number for number in self.numbers if number >= 0]

    @fa.signal
    def add(self, number: int) -> None:
        self.numbers.append(number)


# -- sets -----------------------------------------------------------------------------------------


def numbers() -> set[int]:
    """Python's own order of these is the same in every process, and is not ascending."""
    return {8, 1, 18, 3}


class Kinds(list):
    """Notes the type of each argument."""

    def extend(self, items: Any) -> None:
        self.append(isinstance(items, set))

    def __iadd__(self, items: Any) -> Self:
        self.extend(items)
        return self


@probe()
async def set_methods() -> object:
    plain, queue, own, nested = [], deque(), Kinds(), [[]]
    plain.extend(numbers())
    plain += numbers()
    queue.extend(numbers())
    own.extend(numbers())
    own += numbers()
    nested[0].extend(numbers())
    return plain, list(queue), list(own), nested


@probe()
async def set_unpacking() -> object:
    (first, second), _ = {8, 1}, None
    pairs = [(left, right) for left, right in [{8, 1}, {16, 2}]]
    return first, second, pairs, [*numbers()]


@probe()
async def set_texts() -> object:
    return f"{numbers()}", str([numbers()]), repr(numbers()), "%s" % numbers()  # noqa: UP031


@probe()
async def set_pops() -> object:
    left, mixed = numbers(), {(16, 1), (2,), (1, 9)}
    return [left.pop() for _ in range(4)], [mixed.pop() for _ in range(3)]


@attrs.frozen
class Seat:
    row: int
    number: int

    def __hash__(self) -> int:
        return self.row


@probe()
async def set_objects() -> object:
    return [seat.row for seat in {Seat(8, 1), Seat(1, 300), Seat(300, 2), Seat(-2, 0)}]


@probe()
async def sets_by_name() -> object:
    """Early levels order sets only in the functions that workflow code calls by name."""
    plain = await set_methods(), await set_unpacking(), await set_texts()
    return plain, await set_pops(), await set_objects()


# -- time -----------------------------------------------------------------------------------------


@probe()
async def zero_timeout() -> object:
    return await fa.wait_condition(lambda: True, timeout=0)


@probe()
async def endless_timeout() -> object:
    with fa.move_on_after(math.inf):
        return await echo("in time")


@probe()
async def distant_timeout() -> object:
    with fa.move_on_after(1e12):
        return await echo("in time")


CLOCK_CHANGES = [dt.datetime(2026, *day, tzinfo=dt.UTC) for day in ((3, 28), (10, 25))]


@probe(4)
async def cron_of_schedules() -> object:
    found = []
    for cron in ("30 2 * * *", "0 30 2 * * *"):
        call = fa.call(Ledger.run)
        schedule = fa.Schedule("s", call, cron=cron, timezone="Europe/Paris")
        for times in map(schedule.times_after, CLOCK_CHANGES):
            found += [next(times).timestamp() for _ in range(3)]
    return found


@probe(5)
async def cron_of_flows() -> object:
    from flowactor import flows

    found = []
    for cron in ("30 2 * * *", "*/20 * * * *"):
        for time in CLOCK_CHANGES:
            for _ in range(4):
                time = flows.cron(cron, "Europe/Paris").next_after(time)  # noqa: PLW2901
                found.append(time.timestamp())
    return found


# -- failures -------------------------------------------------------------------------------------


class Refusal(Exception):
    def __init__(self, status: int, *, detail: object = None) -> None:
        super().__init__(f"status {status}")
        self.status, self.detail = status, detail


ERRORS: dict[str, Callable[[], BaseException]] = {
    "fields": lambda: Refusal(404, detail={"code": 7}),
    "unstorable": lambda: Refusal(500, detail=object),
    "nested": lambda: Refusal(502, detail=KeyError("card")),
    "wrapped": lambda: RuntimeError(KeyError("card")),
    "errno": lambda: FileNotFoundError(2, "missing", "a.txt"),
    "group": lambda: ExceptionGroup("both", [KeyError("card"), Refusal(403)]),
}


@fa.step(**ONCE)
async def fail(kind: str) -> None:
    error = ERRORS[kind]()
    raise error


@fa.step(**ONCE)
async def validate() -> None:
    Box.model_validate({"size": "large"})


async def failure_of(call: Awaitable[None]) -> list[str]:
    try:
        await call
    except Exception as error:  # noqa: BLE001
        names = ("status", "detail", "errno", "filename", "exceptions")
        fields = [getattr(error, name, None) for name in names]
        return [type(error).__name__, str(error).partition("\n")[0], repr(fields)]
    raise AssertionError("it has not failed")


@probe()
async def step_failures() -> object:
    return [await failure_of(fail(kind)) for kind in ERRORS]


@probe()
async def validation_failure() -> object:
    return await failure_of(validate())


@probe(is_fatal=True)
async def uncaught_failure() -> object:
    raise BaseExceptionGroup("all", [ERRORS["nested"](), GeneratorExit()])


# -- awaits ---------------------------------------------------------------------------------------


async def helper() -> None:
    await echo("helped")


@probe(is_fatal=True)
async def foreign_await() -> object:
    return await asyncio.sleep(0)


@probe(is_fatal=True)
async def foreign_function() -> object:
    return await trio.sleep(1)


@probe(is_fatal=True)
async def forgotten_step() -> object:
    echo("forgotten")
    return await echo("next")


@probe(is_fatal=True)
async def forgotten_function() -> object:
    helper()
    return await echo("next")


@probe()
async def busy_loop() -> object:
    """The loop never waits, and is long enough to be split into activations."""
    for _ in range(3000):
        await fa.wait_condition(lambda: True)
    return "done"


# -- values ---------------------------------------------------------------------------------------


class Box(pydantic.BaseModel):
    size: int


class Rate(Decimal, enum.Enum):
    HALF = "0.5"


class Grade(enum.IntEnum):
    FIRST = 1


@attrs.define
class Loose:
    content = attrs.field()


@fa.step(**ONCE)
async def take_rate(rate: Rate) -> Rate:
    return rate


@fa.step(**ONCE)
async def take_grade(grade: Grade) -> Grade:
    return grade


@fa.step(**ONCE)
async def take_loose(loose: Loose) -> Loose:
    return loose


@fa.step(**ONCE)
async def take_box(box: Box) -> Box:
    return box


@probe()
async def unstorable_value() -> object:
    return await echo(object())


@probe()
async def large_value() -> object:
    return len(await echo("x" * 20_000_000))


@probe()
async def invalid_text() -> object:
    return await echo([1, "\ud800"])


@probe()
async def computed_field() -> object:
    return type(await echo(platform.uname_result("a", "b", "c", "d", "e"))).__name__


@probe()
async def array() -> object:
    return (await echo(np.arange(3))).tolist()


@probe()
async def enum_of_decimals() -> object:
    return await take_rate(Rate.HALF)


@probe()
async def boolean_for_an_enum() -> object:
    return await take_grade(True)


@probe()
async def field_without_a_hint() -> object:
    return await take_loose(Loose((Seat(1, 2), Decimal(3))))


@probe()
async def model_without_a_field() -> object:
    return (await take_box(Box.model_construct())).__dict__


# -- cleanup and contexts -------------------------------------------------------------------------

TENANT = contextvars.ContextVar("tenant", default="nobody")


@probe(13)
async def cleanup_without_a_shield() -> object:
    seen = []
    with fa.move_on_after(1):
        try:
            await fa.sleep(10)
        except asyncio.CancelledError:
            seen.append(await echo("caught"))
            raise
        finally:
            seen.append(await echo("released"))
    return seen


@probe(13)
async def inherited_context() -> object:
    async def read() -> str:
        return TENANT.get()

    TENANT.set("acme")
    return await fa.gather(read(), read())


@probe(13)
async def string_as_duration() -> object:
    try:
        await fa.sleep("soon")
    except (TypeError, ValueError) as error:
        return str(error)
    return "accepted"


# -- sagas and children ---------------------------------------------------------------------------


@fa.step(**ONCE)
async def book(leg: str) -> str:
    return leg


@fa.step(**ONCE)
async def unbook(leg: str) -> None:
    """Compensates ``book``."""


@probe(4)
async def compensations() -> object:
    undone = []

    async def note(leg: str) -> None:
        undone.append(await echo(leg))

    try:
        async with fa.saga() as saga:
            await saga.step(book, "flight", undo=unbook)
            saga.on_failure(note, "hotel")
            await book("hotel")
            await fail("fields")
    except Exception as error:  # noqa: BLE001
        return type(error).__name__, undone


@fa.workflow
class Seating:
    async def run(self, row: int) -> Seat:
        return Seat(row, 1)


@probe(4)
async def child_of_a_call() -> object:
    return await fa.execute_child(fa.call(Seating.run, 3))


@probe(4)
async def unknown_child_option() -> object:
    return await fa.execute_child(Seating.run, 3, nope=1)


@probe(4)
async def queued_children() -> object:
    children = [await fa.start_child(Seating.run, row, queue="line") for row in range(4)]
    return [(await child.result()).row for child in children]


@fa.workflow
class Rounds:
    """Continues as new once it is released."""

    def __init__(self) -> None:
        self.is_released = False

    async def run(self, seat: Seat, number: int = 0) -> list[str]:
        if not number:
            await fa.wait_condition(lambda: self.is_released)
            fa.continue_as_new(self.run, seat, 1)
        return [repr(seat)]

    @fa.signal
    def release(self) -> None:
        self.is_released = True


@fa.workflow
class Family:
    """Fails while its children are open."""

    async def run(self) -> None:
        await fa.start_child(Ledger.run, id="sibling", on_parent_close="abandon")
        await fa.start_child(Seating.run, 1, delay=600, on_parent_close="terminate")
        await fail("fields")


async def outcome_of(run: Any) -> list[str]:
    """Release a run, and return its result or its error."""
    await run.signal("release")
    try:
        return await run.result()
    except fa.WorkflowFailed as error:
        return [portable(str(error))]


async def close(ledger: Any) -> list[int]:
    await ledger.signal("add", -1)
    return await ledger.result()


def app(level: int) -> fa.App:
    """The app for a release or a cluster of this level."""
    workflows = [Probing, Ledger, Seating, Rounds, Family]
    if level < 4:
        return fa.App(workflows)
    return fa.App(
        workflows, queues=[fa.Queue("line", concurrency=1), fa.Queue("full", concurrency=1)]
    )
