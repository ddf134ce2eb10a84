"""Workflows whose steps fail while their names are in ``BROKEN``."""

from contextlib import suppress

import trio

import flowactor as fa
from flowactor.limits import STEPS_RUNNING_MAX
from tests.cluster.harness import OUTSIDE

BROKEN: set[str] = set()


def counts(names):
    return [OUTSIDE.count(name) for name in names]


@fa.step(retry=fa.RetryPolicy(initial_interval=5, non_retryable_error_types=(ValueError,)))
async def work(name: str, seconds: float = 0) -> str:
    OUTSIDE.bump(name)
    await trio.sleep(seconds)
    if name in BROKEN:
        raise (OSError if name == "flaky" else ValueError)(f"{name} is broken")
    return name


@fa.workflow
class Line:
    def __init__(self) -> None:
        self.notes: list[str] = []

    async def run(self, names: list[str], seconds: float = 0, pause: float = 0) -> list[str]:
        for name in names:
            self.notes.append(await work(name, seconds))
            await fa.sleep(pause)
        return self.notes

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @fa.update
    def add(self, text: str) -> int:
        self.notes.append(text)
        return len(self.notes)

    @fa.query
    def seen(self) -> list[str]:
        return self.notes


@fa.workflow(name="Line", version=2)
class MendedLine:
    async def run(self, names: list[str], seconds: float = 0, pause: float = 0) -> list[str]:
        return [await work(name.replace("d", "D"), seconds) for name in names]


@fa.workflow
class Fan:
    async def run(self, names: list[str]) -> list[str]:
        return list(await fa.gather(*(work(name, at + 1) for at, name in enumerate(names))))


@fa.step(slots=STEPS_RUNNING_MAX)
async def alone(name: str) -> None:
    OUTSIDE.bump(name)
    await trio.sleep(1)


@fa.workflow
class Queue:
    async def run(self, names: list[str]) -> None:
        await fa.gather(*map(alone, names))


@fa.workflow
class Careful:
    async def run(self) -> str:
        with suppress(ValueError):
            await work("optional")
        try:
            with fa.fail_after(10):
                await work("a")
                return await work("b", 1)
        finally:
            await work("clean")


@fa.workflow
class Dice:
    async def run(self) -> list[str]:
        lock, info = fa.Lock(), fa.workflow_info()
        first = await work(f"{info.workflow_id} {info.run_id} {fa.random().random()}")
        async with lock:
            await work("a")
        await work("b")
        info = fa.workflow_info()
        return [first, str(fa.random().random()), str(info.started_ns), info.run_id]


@fa.workflow
class Parent:
    async def run(self, names: list[str]) -> list[list[str]]:
        children = (
            fa.execute_child(Line.run, [f"{name}0", name], at + 1, id=name)
            for at, name in enumerate(names)
        )
        return list(await fa.gather(*children))


@fa.actor
class Tally:
    def __init__(self) -> None:
        self.total = 0

    @fa.update
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @fa.query
    def read(self) -> int:
        return self.total


@fa.workflow
class Talker:
    async def run(self) -> list[str]:
        child = await fa.start_child(Line.run, ["c"], 0, 20, id="c")
        total = await fa.get_actor(Tally, "t").update(Tally.add, 1)
        early, late = fa.promise(str), fa.promise(str)
        await work("a")
        await work("b", 5)
        await child.signal(Line.note, "hello")
        return [str(total), await early.wait(), await late.wait(), *sorted(await child.result())]


@fa.workflow
class Rounds:
    async def run(self, names: list[str]) -> str:
        await work(f"{names[0]}0")
        await work(names[0])
        if names[1:]:
            fa.continue_as_new(self.run, names[1:])
        return "done"


NEWS = fa.Stream("news", int)


@fa.workflow
class Reporter:
    async def run(self, count: int, rounds: int = 1) -> None:
        last = await fa.variable("last", -1)
        for number in range(count):
            await last.set(number)
            NEWS.send(number)
            await fa.sleep(0.01)
        if rounds > 1:
            fa.continue_as_new(self.run, 0, rounds - 1)


APP = fa.App([Line, MendedLine, Fan, Queue, Careful, Dice, Parent, Tally, Talker, Rounds, Reporter])
