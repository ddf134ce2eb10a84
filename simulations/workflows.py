"""Workflows for the simulations, written as users would."""

import contextlib
from random import Random
from typing import Any, Final

from attrs import field, frozen

import flowactor as fa
from flowactor.simulation.world import current_world
from simulations import (
    at_most_once,
    checkpoints,
    context_isolation,
    continue_as_new,
    execute_requests,
    idempotency_keys,
    interaction,
    keyed_actors,
    large_values,
    repairs,
    retention,
    retry_after,
    reused_ids,
    signal_ids,
    step_cleanup,
    type_descriptions,
)
from simulations.child_runs import FAMILIES

PATIENT: Final = fa.RetryPolicy(initial_interval=0.05, backoff_coefficient=1.5, maximum_interval=1)
BACK_OFF: Final = fa.RetryPolicy(initial_interval=1, backoff_coefficient=2, maximum_interval=5)
MONTH_SECONDS: Final = 30 * 86_400


class Refused(Exception):
    """A temporary refusal by an outside system; worth a retry."""


class Declined(Exception):
    """A permanent refusal."""


# -- effects on outside systems -----------------------------------------------------------------


async def do(ledger: str, whose: str, what: Any, *, seconds: float = 0.0) -> None:
    """Record an effect of a run in a ledger, once per step, even if the step runs again."""
    key = fa.step_info().idempotency_key
    await current_world().ledger(ledger).record((whose, what), key=key, seconds=seconds)


async def call(whose: str, what: str) -> int:
    """Record a call without an idempotency key, and return its number for this run, from 1."""
    interaction = current_world().ledger("calls")
    await interaction.record((whose, what))
    return interaction.values.count((whose, what))


def me() -> str:
    """The workflow id of the calling run."""
    return fa.workflow_info().workflow_id


# -- calculations -------------------------------------------------------------------------------


@frozen
class Computed:
    """The last value, and all values in order."""

    value: int
    steps: list[int]


def multiply(value: int, multiplier: int) -> int:
    """One multiplication."""
    return value * multiplier


@fa.workflow(version=1)
class Computation:
    """Multiplies step by step, and records each product before the next step."""

    async def run(self, base: int, multiplier: int, iterations: int) -> Computed:
        value, steps = base, []
        for number in range(iterations):
            value = await fa.compute(f"step_{number}", multiply, value, multiplier)
            steps.append(value)
        return Computed(value, steps)


@fa.step
async def add(left: int, right: int) -> int:
    """One addition, as a step."""
    return left + right


@fa.workflow(version=1)
class Fibonacci:
    """``number`` additions in sequence."""

    async def run(self, number: int) -> int:
        low, high = 0, 1
        for _ in range(number):
            low, high = high, await add(low, high)
        return low


@fa.workflow(version=1)
class Checkpoints:
    """A loop that adds 10, 20, 30 and so on to a replicated variable."""

    async def run(self, iterations: int) -> int:
        total = await fa.variable("total", 0)
        for number in range(iterations):
            await total.set(await add(total.value, 10 * number))
        return total.value


# -- payments and orders ------------------------------------------------------------------------


@fa.step(retry=PATIENT)
async def charge(whose: str, cents: int, card: str) -> str:
    """Take a payment, once."""
    await call(whose, "charge")
    if card == "expired":
        raise fa.NonRetryableError(f"the card of {whose} is expired")
    await do("payments", whose, cents, seconds=0.05)
    return f"pay_{whose}"


@fa.workflow(version=1)
class Payment:
    """Takes a payment and returns its id."""

    async def run(self, cents: int) -> str:
        return await charge(me(), cents, "valid")


@frozen
class Basket:
    """The content of an order."""

    items: list[str]
    express: bool = False
    card: str = "valid"


@frozen
class Receipt:
    """The result of an order."""

    order: str
    status: str
    shipped_by: str = ""
    told: list[str] = field(factory=list)


@fa.step(retry=PATIENT)
async def reserve(whose: str, item: str) -> bool:
    """Reserve an item. Unicorns are never available."""
    if item == "unicorn":
        return False
    await do("stock", whose, f"reserve {item}")
    return True


@fa.step(retry=PATIENT)
async def release(whose: str, item: str) -> None:
    """Release a reserved item."""
    await do("stock", whose, f"release {item}")


@fa.step(retry=PATIENT)
async def ship(whose: str, how: str) -> str:
    """Give the order to a carrier."""
    await do("shipments", whose, how, seconds=0.02)
    return how


@fa.step(retry=PATIENT)
async def notify(whose: str, channel: str) -> str:
    """Send the customer a message."""
    await do("messages", whose, channel)
    return channel


@fa.workflow(version=1)
class Order:
    """Reserves items in parallel, charges, ships and notifies; releases the items on failure."""

    async def run(self, basket: Basket) -> Receipt:
        status = await fa.variable("status", "processing")
        available = await fa.gather(*(reserve(me(), item) for item in basket.items))
        held = [item for item, there in zip(basket.items, available, strict=True) if there]
        if not all(available):
            return await self.undo(status, held, "out_of_stock")
        try:
            await charge(me(), 100 * len(held), basket.card)
        except fa.NonRetryableError:
            return await self.undo(status, held, "declined")
        shipped = await ship(me(), "express" if basket.express else "standard")
        told = await fa.gather(notify(me(), "email"), notify(me(), "sms"))
        await status.set("confirmed")
        return Receipt(me(), status.value, shipped, list(told))

    async def undo(self, status: fa.Variable[str], held: list[str], why: str) -> Receipt:
        """Release the reserved items in reverse order."""
        for item in reversed(held):
            await release(me(), item)
        await status.set(why)
        return Receipt(me(), status.value)


@fa.step(retry=PATIENT)
async def book(whose: str, what: str) -> None:
    """Book one part of a trip. The moon always fails."""
    if what == "moon":
        raise fa.NonRetryableError("no room on the moon")
    await do("trips", whose, f"book {what}")


@fa.step(retry=PATIENT)
async def unbook(whose: str, what: str) -> None:
    """Cancel a booking. Hotels confirm only the third request."""
    if what == "hotel" and await call(whose, "unbook") <= 2:
        raise Refused("ask again")
    await do("trips", whose, f"unbook {what}")


@fa.workflow(version=1)
class Trip:
    """A saga: if a booking fails, the others are cancelled in reverse order, and the run fails."""

    async def run(self, legs: list[str]) -> str:
        booked: list[str] = []
        try:
            for leg in legs:
                await book(me(), leg)
                booked.append(leg)
        except fa.NonRetryableError:
            for leg in reversed(booked):
                await unbook(me(), leg)
            raise
        return "bon voyage"


# -- fan-out ------------------------------------------------------------------------------------


@frozen
class Tally:
    """A counter and its log."""

    counter: int
    logs: list[str]


@fa.workflow(version=1)
class Branches:
    """Runs two branches in parallel. Their results are combined in the declared order."""

    async def run(self) -> Tally:
        counter = await add(0, 1)
        counter = await add(counter, 1)
        left, right = await fa.gather(add(0, 10), add(0, 15))
        logs = ["initial", "split", f"a +{left}", f"b +{right}"]
        return Tally(counter + left + right, logs)


@fa.step(retry=PATIENT)
async def tenfold(number: int) -> int:
    """Multiply by ten. About 30 % of the attempts fail, always the same ones."""
    if Random(f"{number} {fa.step_info().attempt}").random() < 0.3:
        raise Refused(f"{number} is unlucky")
    return 10 * number


@fa.workflow(version=1)
class Tens:
    """Runs steps in parallel, and returns their results in the order of the input."""

    async def run(self, count: int) -> list[int]:
        return await fa.gather(*(tenfold(number) for number in range(count)))


# -- failures -----------------------------------------------------------------------------------


@fa.step(retry=BACK_OFF)
async def fifth_time_lucky(whose: str) -> None:
    """Fail the first four calls of a run."""
    if await call(whose, "knock") <= 4:
        raise Refused("not yet")


@fa.step(retry=fa.RetryPolicy(initial_interval=0.1, maximum_attempts=3))
async def never(whose: str) -> None:
    """Fail always."""
    await call(whose, "never")
    raise Refused("never")


@fa.workflow(version=1)
class Stubborn:
    """Calls a step that succeeds at the fifth call."""

    async def run(self) -> str:
        await fifth_time_lucky(me())
        return "let in"


@fa.workflow(version=1)
class GivesUp:
    """Catches the last error of a step that ran out of attempts."""

    async def run(self) -> str:
        try:
            await never(me())
        except Refused as error:
            return f"gave up: {error}"
        return "let in"


@fa.workflow(version=1)
class PingPong:
    """Fails for any input but ``ping``."""

    async def run(self, text: str) -> str:
        if text != "ping":
            raise Declined(f"Expected 'ping', got {text!r}")
        return "pong"


# -- time ---------------------------------------------------------------------------------------


@fa.workflow(version=1)
class Timers:
    """Runs many timers in parallel, and returns their numbers in the order in which they fired."""

    async def run(self, delays: list[float]) -> list[int]:
        woken: list[int] = []

        async def wait(number: int, delay: float) -> None:
            await fa.sleep(delay)
            woken.append(number)

        async with fa.open_nursery() as nursery:
            for number, delay in enumerate(delays):
                nursery.start_soon(wait, number, delay)
        return woken


@fa.workflow(version=1)
class Month:
    """Sleeps, usually for 30 days, and returns the delay of its wake-up in milliseconds."""

    async def run(self, seconds: float) -> int:
        begun_ns = fa.time_ns()
        await fa.sleep(seconds)
        await wake_up(me())
        return (fa.time_ns() - begun_ns) // 1_000_000 - round(seconds * 1000)


@fa.step(retry=PATIENT)
async def wake_up(whose: str) -> None:
    """Record that the run woke."""
    await do("alarms", whose, "woke")


@fa.workflow(version=1)
class Patience:
    """Waits for a signal, up to a minute."""

    def __init__(self) -> None:
        self.answer = ""

    async def run(self) -> str:
        if await fa.wait_condition(lambda: self.answer, timeout=60):
            return self.answer
        return "nobody answered"

    @fa.signal
    def reply(self, text: str) -> None:
        """Send the answer."""
        self.answer = text


# -- signals and cancellation -------------------------------------------------------------------


@fa.step(retry=PATIENT)
async def see(whose: str, number: int) -> None:
    """Record a handled signal."""
    seen = current_world().ledger("seen")
    await seen.record((whose, number), key=f"{whose} {number}")


@fa.workflow(version=1)
class Collect:
    """Handles ``count`` signals, and records each in the order of arrival."""

    def __init__(self) -> None:
        self.given: list[int] = []

    async def run(self, count: int) -> list[int]:
        taken: list[int] = []
        while len(taken) < count:
            await fa.wait_condition(lambda: len(self.given) > len(taken))
            number = self.given[len(taken)]
            await see(me(), number)
            taken.append(number)
        return sorted(taken)

    @fa.signal
    def give(self, number: int) -> None:
        """Add a number."""
        self.given.append(number)

    @fa.query
    def count(self) -> int:
        """Numbers received so far."""
        return len(self.given)


@fa.workflow(version=1)
class Cart:
    """Collects items until check-out. The last items race with the end of the run."""

    def __init__(self) -> None:
        self.new: list[int] = []
        self.checked_out = False

    async def run(self) -> list[int]:
        items: list[int] = []
        while True:
            await fa.wait_condition(lambda: bool(self.new) or self.checked_out)
            if not self.new:
                return items
            items += self.new
            self.new = []

    @fa.signal
    def put(self, item: int) -> None:
        """Add an item."""
        self.new.append(item)

    @fa.signal
    def check_out(self, paid: bool) -> None:
        """End the run."""
        self.checked_out = paid


@fa.step(retry=PATIENT)
async def hold(whose: str, what: str) -> None:
    """Take or return a table."""
    await do("tables", whose, what, seconds=0.2)


@fa.workflow(version=1)
class Table:
    """Holds a table until the run is cancelled, and then returns it."""

    async def run(self) -> None:
        try:
            await hold(me(), "take")
            await fa.sleep_forever()
        finally:
            with fa.CancelScope(shield=True):
                await hold(me(), "give back")


@fa.workflow(version=1)
class Workshop:
    """Jobs that share one bench. Returns the order in which they had it, and how many had it at
    once.
    """

    def __init__(self) -> None:
        self.taken = False
        self.working = self.most = 0
        self.order: list[int] = []

    async def job(self, number: int) -> None:
        """Wait for the bench, and give it back."""
        await fa.wait_condition(lambda: not self.taken)
        self.taken = True
        self.order.append(number)
        self.working += 1
        self.most = max(self.most, self.working)
        await add(number, 1)
        self.working -= 1
        self.taken = False

    async def run(self, jobs: int) -> tuple[int, list[int]]:
        async with fa.open_nursery() as nursery:
            for number in range(jobs):
                nursery.start_soon(self.job, number)
        return self.most, self.order


@fa.workflow(version=1)
class Poller:
    """Polls a flag instead of waiting for it, and swallows whatever is raised in the loop."""

    def __init__(self) -> None:
        self.done = False

    async def run(self, number: int) -> int:
        await add(number, 1)
        while not self.done:
            with contextlib.suppress(BaseException):
                await fa.sleep(0)
        return number

    @fa.signal
    def finish(self) -> None:
        """Set the flag."""
        self.done = True


app: Final = fa.App(
    [
        *interaction.WORKFLOWS,
        *continue_as_new.WORKFLOWS,
        *keyed_actors.WORKFLOWS,
        *at_most_once.WORKFLOWS,
        *checkpoints.WORKFLOWS,
        *repairs.WORKFLOWS,
        *context_isolation.WORKFLOWS,
        *retry_after.WORKFLOWS,
        *step_cleanup.WORKFLOWS,
        Branches,
        Cart,
        Checkpoints,
        Collect,
        Computation,
        Fibonacci,
        *FAMILIES,
        *retention.WORKFLOWS,
        *signal_ids.WORKFLOWS,
        *reused_ids.WORKFLOWS,
        *idempotency_keys.WORKFLOWS,
        *execute_requests.WORKFLOWS,
        *type_descriptions.WORKFLOWS,
        *large_values.WORKFLOWS,
        GivesUp,
        Month,
        Order,
        Patience,
        Payment,
        PingPong,
        Poller,
        Stubborn,
        Table,
        Tens,
        Timers,
        Trip,
        Workshop,
    ],
    name="chaos",
)
