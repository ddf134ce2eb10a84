"""Generated batch jobs whose items may share a buffer, a quota, a counter or a closing report.

Each job continues after its errors, and raises them at its end. ``Job.verdict`` compares the
effects with those of a job that never failed, and does not use the engine to find these.
"""

import random
from dataclasses import dataclass, field

import flowactor as fa

step = fa.step(retry=fa.FAIL_ON_ERROR)
ITEMS = {
    "names": ["ann", "bob", "cid", "dan", "eve", "fay"],
    "small numbers": [1, 2, 3, 4, 5, 6],
    "large numbers": [7001, 7002, 7003, 7004, 7005, 7006],
    "pairs": [[region, month] for region in ("eu", "us") for month in ("jan", "feb", "mar")],
    "routes": [[start, end] for start in "abc" for end in "abc" if start != end],
}
QUOTA = 2


@dataclass
class Job:
    """The shape of a job, and its effects.

    Attributes:
        extras: for each stage of an item, what its call gets as a second argument.
        shared: what the items have in common, if anything.
        alert: how the job reports its errors.
        broken: the tasks that fail. A task is a stage of an item, such as ``"bob/1"``.
        done: the effects so far.
    """

    seed: int
    items: list
    shape: str
    extras: list[str]
    shared: str
    alert: str
    workers: int
    amounts: list[int]
    broken: list[str]
    done: list[str] = field(default_factory=list)

    @classmethod
    def draw(cls, seed, *, is_script=False):
        rng = random.Random(seed)
        items = ITEMS[rng.choice([*ITEMS, "names", "small numbers"])][: rng.randint(3, 6)]
        shapes = ["loop", "loop", "stages", "tree", "second pass"]
        arguments = ["", "", "", "amount", "index", "count", "previous"]
        if not is_script:
            shapes += ["gather", "limit", "pool", "pool", "chunks"]
            arguments += ["time"]
        shape = rng.choice(shapes)
        if shape == "pool":
            arguments += ["worker"] * 4
        shared = ["", "", "", "buffer", "bulk", "report"]
        if shape == "loop":
            shared += ["quota", "number"]
        extras = rng.choices(arguments, k=rng.randint(1, 3))
        failing = rng.sample(items, rng.randint(1, 2))
        return cls(
            seed,
            items,
            shape,
            extras,
            shared=rng.choice(shared),
            alert=rng.choice(["", "", "each", "count", "names"]),
            workers=rng.randint(2, 3),
            amounts=rng.choices([1, 2, 3, 5], k=len(items)),
            broken=[f"{item}/{rng.randrange(len(extras))}" for item in failing],
        )

    def perform(self, task):
        if task in self.broken:
            raise ConnectionError("the service is down")
        self.done.append(task)
        return task

    def verdict(self, result):
        """Judge a retry that has completed with this result, or has asked if that is None."""
        if result is None:
            is_harmless = len(set(self.done)) == len(self.done)
            return "asked" if is_harmless else "asked too late"
        items = self.items[:QUOTA] if self.shared == "quota" else self.items
        tasks = [f"{item}/{stage}" for item in items for stage in range(len(self.extras))]
        effects = list(tasks)
        if self.shared in ("buffer", "bulk"):
            effects += [f"{item}/stored" for item in items]
        if self.shared == "number":
            effects += [f"{item}/numbered" for item in items]
            effects += [f"number {501 + index}" for index in range(len(items))]
        reported = len(tasks) if self.shared == "report" else None
        is_right = sorted(self.done) == sorted(effects) and result == [reported, tasks]
        return "right" if is_right else "wrong"


JOBS: list[Job] = []
"""The last one is in progress."""


@step
async def check(item: object, extra: object) -> str:
    return JOBS[-1].perform(f"{item}/0")


@step
async def pay(item: object, extra: object) -> str:
    return JOBS[-1].perform(f"{item}/1")


@step
async def notify(item: object, extra: object) -> str:
    return JOBS[-1].perform(f"{item}/2")


@step
async def store(items: list[object]) -> None:
    JOBS[-1].done += [f"{item}/stored" for item in items]


@step
async def assign(item: object, number: int) -> None:
    JOBS[-1].done += [f"{item}/numbered", f"number {number}"]


@step
async def report(name: str) -> int:
    return len(JOBS[-1].done)


@step
async def alert(what: object) -> None:
    """It may be sent any number of times."""


class Execution:
    """The code of a job. ``call(step, *arguments)`` calls a step, in a workflow or a script."""

    def __init__(self, call):
        self.call = call
        self.job = JOBS[-1]
        self.stages = range(len(self.job.extras))
        self.waiting = [0] if self.job.shape == "tree" else list(range(len(self.job.items)))
        self.errors = {}
        self.results = {}
        self.buffer = []
        self.finished = 0

    def extra(self, index, stage, worker):
        if self.job.extras[stage] == "time":
            return fa.now()
        return {
            "amount": self.job.amounts[index],
            "index": index,
            "count": self.finished,
            "worker": f"worker-{worker}",
            "previous": self.results.get((index, stage - 1)),
        }.get(self.job.extras[stage])

    async def handle(self, index, worker=0, stages=None):
        """Returns True if the item has passed these stages."""
        item = self.job.items[index]
        stages = stages or self.stages
        if self.job.shared == "quota" and self.finished >= QUOTA:
            return False
        try:
            for stage in stages:
                if (index, stage) not in self.results:
                    extra = self.extra(index, stage, worker)
                    self.results[index, stage] = await self.call(
                        (check, pay, notify)[stage], item, extra
                    )
        except ConnectionError as error:
            self.errors[index] = error
            if self.job.alert == "each":
                await self.call(alert, item)
            return False
        if stages[-1] == self.stages[-1]:
            self.errors.pop(index, None)
            self.finished += 1
            self.buffer.append(item)
            if self.job.shared == "number":
                await self.call(assign, item, 500 + self.finished)
            if self.job.shared == "buffer" and len(self.buffer) == 2:
                await self.call(store, [self.buffer.pop(0), self.buffer.pop(0)])
        return True

    async def work(self, worker):
        while self.waiting:
            index = self.waiting.pop(0)
            if await self.handle(index, worker) and self.job.shape == "tree":
                self.waiting += range(len(self.job.items))[2 * index + 1 : 2 * index + 3]

    async def handle_all(self):
        workers = self.job.workers
        match self.job.shape:
            case "gather":
                await fa.gather(*map(self.handle, self.waiting))
            case "limit":
                await fa.gather(*map(self.handle, self.waiting), limit=workers)
            case "pool":
                await fa.gather(*map(self.work, range(workers)))
            case "chunks":
                for first in self.waiting[::workers]:
                    await fa.gather(*map(self.handle, self.waiting[first : first + workers]))
            case "stages":
                for stage in self.stages:
                    self.waiting = [x for x in self.waiting if await self.handle(x, 0, [stage])]
            case "second pass":
                await self.work(0)
                for index in list(self.errors):
                    await self.handle(index)
            case _:
                await self.work(0)

    async def run(self):
        job = self.job
        await self.handle_all()
        if self.errors and job.alert == "count":
            await self.call(alert, f"{len(self.errors)} items have failed")
        if self.errors and job.alert == "names":
            await self.call(alert, [job.items[index] for index in self.errors])
        if job.shared in ("buffer", "bulk") and self.buffer:
            await self.call(store, self.buffer)
        reported = await self.call(report, "daily") if job.shared == "report" else None
        if self.errors:
            raise ExceptionGroup("some items have failed", list(self.errors.values()))
        return [reported, [self.results[key] for key in sorted(self.results)]]


@fa.workflow
async def spanning() -> list:
    async def call(function, *arguments):
        return await function(*arguments)

    return await Execution(call).run()
