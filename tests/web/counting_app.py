"""Workflows whose state tells how often each form of the dashboard has acted on them."""

from dataclasses import dataclass, field

import flowactor as fa

BROKEN: set[str] = set()
"""The names for which ``work`` fails."""
MAILS = fa.Queue("mails", concurrency=2, per_key=1)


@fa.workflow(version=1)
class Tally:
    def __init__(self) -> None:
        self.total = 0

    async def run(self, tags: list[str] | None = None) -> None:
        await fa.wait_condition(lambda: False)

    @fa.signal
    def bump(self) -> None:
        self.total += 1

    @fa.update
    def add(self) -> int:
        self.total += 1
        return self.total

    @fa.query
    def count(self) -> int:
        return self.total


@fa.step(retry=fa.FAIL_ON_ERROR)
async def work(name: str) -> str:
    if name in BROKEN:
        raise ValueError(name)
    return name


@fa.workflow(version=1)
class Job:
    async def run(self, name: str) -> str:
        return await work(name)


@fa.workflow(version=1)
class Approval:
    async def run(self) -> int:
        return await fa.promise(int).wait()


@fa.step(on="gpu")
def render() -> None:
    pass


@fa.workflow(version=1)
class Render:
    async def run(self) -> None:
        await render()


@fa.actor
@dataclass
class Shelf:
    key: str
    stock: fa.Map[str, int] = field(default_factory=fa.Map)
    notes: fa.Log[str] = field(default_factory=fa.Log)

    @fa.update
    def fill(self, count: int) -> None:
        for number in range(count):
            self.stock[f"item-{number:02}"] = 100 + number
        self.notes.append("filled")
        fa.remind(self.crash, after=3600)

    @fa.update
    async def slow_note(self) -> int:
        await fa.sleep(8)
        self.notes.append("slow")
        return len(self.notes)

    @fa.signal
    def crash(self) -> None:
        raise ValueError("crashed")


app = fa.App([Tally, Job, Approval, Render, Shelf], queues=[MAILS])
