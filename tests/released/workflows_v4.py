"""The workflows and actors in the fixtures of data format 4. Frozen, like those of format 1."""

from dataclasses import dataclass, field

import trio

import flowactor as fa
from tests.released.workflows_v1 import Outside

HOUR = 3600
ONCE = fa.RetryPolicy(maximum_attempts=1)
ROWS = fa.Stream("rows", int)


@fa.step
async def book(what: str) -> str:
    return f"booked {what}"


@fa.step
async def unbook(what: str) -> None:
    """Undoing the hotel is under way when the nodes end."""
    if what == "hotel" and not Outside.ready:
        await trio.sleep_forever()


@fa.step(retry=ONCE)
async def ship(is_fragile: bool) -> str:
    if is_fragile and not Outside.ready:
        raise ConnectionError("the post is down")
    return "shipped"


@fa.step(heartbeat=HOUR)
async def copy_rows(count: int) -> int:
    """Returns the row at which its last attempt began."""
    first = fa.last_heartbeat(int) or 0
    for row in range(first, count):
        if row == 3 and not Outside.ready:
            await trio.sleep_forever()
        ROWS.send(row)
        fa.heartbeat(row + 1)
    return first


@fa.workflow
class Listener:
    """Collects words until it hears "end"."""

    def __init__(self) -> None:
        self.words: list[str] = []

    async def run(self) -> list[str]:
        await fa.wait_condition(lambda: "end" in self.words)
        return self.words

    @fa.signal
    def say(self, word: str) -> None:
        self.words.append(word)

    @fa.update
    def add(self, word: str) -> int:
        self.words.append(word)
        if word == "oops":
            raise ValueError("a slip")
        return len(self.words)

    @add.validator
    def _(self, word: str) -> None:
        if not word:
            raise ValueError("no word")

    @fa.update(unfinished="wait")
    async def count_later(self) -> int:
        await fa.wait_condition(lambda: "end" in self.words)
        await book("counting")
        return len(self.words)


@fa.workflow
class Parent:
    """Leaves a child of each policy behind when its last child has ended."""

    async def run(self, name: str) -> list[str]:
        for policy in ("cancel", "terminate", "abandon"):
            child = await fa.start_child(
                Listener.run, id=f"{name}-{policy}", on_parent_close=policy
            )
            await child.signal(Listener.say, "hello")
            await child.update(Listener.add, policy)
        return await fa.execute_child(Listener.run, id=f"{name}-last", attributes={"of": name})


@fa.workflow
class Caller:
    """Sends one kind of message to a run that is not its child, and waits for that run."""

    async def run(self, target: str, how: str) -> str:
        other = fa.get_handle(target, workflow=Listener.run)
        try:
            if how == "signal":
                await other.signal(Listener.say, "called")
            elif how == "update":
                await other.update(Listener.count_later)
            else:
                await (other.cancel if how == "cancel" else other.terminate)()
            return " ".join(await other.result())
        except (fa.NotFound, fa.WorkflowCancelled, fa.WorkflowTerminated) as error:
            return type(error).__name__


@fa.workflow
class Asking:
    def __init__(self) -> None:
        self.answers = [fa.promise(int), fa.promise(int)]

    async def run(self) -> list[int]:
        return [await answer.wait() for answer in self.answers]

    @fa.query
    def tokens(self) -> list[str]:
        return [answer.token for answer in self.answers]


@fa.workflow
class Copying:
    async def run(self, count: int) -> int:
        ROWS.send(-1)
        return await copy_rows(count)


@fa.workflow
class Trip:
    async def run(self, legs: list[str]) -> None:
        async with fa.saga() as saga:
            for leg in legs:
                await saga.step(book, leg, undo=unbook)
            raise ValueError("sold out")


@fa.workflow
class Rounds:
    """Continues as new twice, with patches and attributes in each history."""

    async def run(self, seconds: int, number: int = 0) -> str:
        fa.deprecate_patch("paper")
        booked = await book("box" if fa.patched("boxes") else "paper")
        fa.set_attributes(round=number, fresh=None)
        if number < 2:
            fa.continue_as_new(self.run, seconds, number + 1)
        await fa.sleep(seconds)
        return f"{booked} {number}"


@fa.workflow
class Parcel:
    async def run(self, is_fragile: bool, seconds: int) -> list[str]:
        done = [await book("van"), await ship(is_fragile)]
        await fa.sleep(seconds)
        return done


@fa.workflow
class Report:
    async def run(self) -> str:
        return f"{fa.scheduled_time():%H:%M}"


@fa.actor(idle=2)
@dataclass
class Cart:
    customer: str
    total: int = 0
    prices: fa.Map[tuple[int, str], int] = field(default_factory=fa.Map)
    notes: fa.Log[str] = field(default_factory=fa.Log)

    @fa.update
    def add(self, item: str, price: int) -> int:
        self.prices[-price, item] = price
        self.total += price
        fa.remind(self.nudge, after=HOUR)
        if not price:
            raise ValueError("nothing is free")
        return self.total

    @fa.signal
    def nudge(self) -> None:
        self.notes.append("nudged")

    @fa.signal
    async def think(self) -> None:
        await fa.sleep(HOUR)
        self.notes.append("thought")

    @fa.signal
    async def listen(self, name: str) -> None:
        await fa.start_child(Listener.run, id=name, on_end=self.heard)

    @fa.signal
    async def heard(self, child: fa.RunHandle[list[str]]) -> None:
        self.notes.append(" ".join(await child.result()))

    @fa.query
    def content(self) -> tuple[int, list[str], list[str]]:
        return self.total, [item for _, item in self.prices], list(self.notes)


@fa.workflow
class Shopper:
    async def run(self, customer: str) -> int:
        cart = fa.get_actor(Cart, customer)
        await cart.update(Cart.add, "jam", 5)
        return (await cart.query(Cart.content))[0]


LINE = fa.Queue("line", concurrency=1, per_key=1, rate=fa.Rate(100, per=60))
HOURLY = fa.Schedule("hourly", fa.call(Report.run), cron="0 * * * *", timezone="Europe/Paris")
APP = fa.App(
    [Listener, Parent, Caller, Asking, Copying, Trip, Rounds, Parcel, Report, Cart, Shopper, book],
    queues=[LINE],
    schedules=[HOURLY],
    release=1,
    retention=fa.Retention(failed=24 * HOUR),
)
