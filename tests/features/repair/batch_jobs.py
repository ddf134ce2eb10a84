"""Generated batch jobs, the ledger of their effects, and an operator who knows the truth.

A *task* is one piece of work, such as ``"b.1"`` for the second operation of item ``b``. Each call
returns its task, so the job can tell if it gets the result of another one.
"""

import random
from collections import Counter
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import count

import flowactor as fa

ONCE = fa.FAIL_ON_ERROR
NAMING = ("named", "context")
"""A retry of a job that has one of these operations needs no decision about a result."""
ANYWHERE = (*NAMING, "named", "number", "key", "time", "total", "chained", "nested", "cleanup")
IN_WORKFLOWS = ("closure", "opaque", "child", "signal", "saga", "checkpoint", "branches")
TASK = ContextVar("task")


@dataclass
class Job:
    items: list[str]
    kinds: list[str]
    shape: str
    reports: bool
    summary: str
    fix: str
    """A change of the code for the items after the first failure."""
    broken: list[str]
    is_fixed_at_once: bool
    seed: int

    @classmethod
    def draw(cls, seed, *, is_script=False):
        rng = random.Random(seed)
        items = list("abcde")[: rng.randint(2, 5)]
        is_plain = rng.random() < 0.2
        choices = NAMING if is_plain else ANYWHERE + IN_WORKFLOWS * (not is_script)
        kinds = rng.choices(choices, k=rng.randint(1, 3))
        shapes = ["loop"] * 3 + ["two loops"] * (not is_plain)
        shape = rng.choice(shapes + ["gather", "gather", "pool"] * (not is_script))
        summary = "" if is_plain else rng.choice(["", "", "", "total", "closure", "constant"])
        can_change = shape == "loop" and not is_plain
        fix = rng.choice(["", "", "adds", "removes", "amount"]) if can_change else ""
        failing = sorted(rng.sample(items, rng.randint(1, 2)))
        broken = [f"{item}.{rng.randrange(len(kinds))}" for item in failing]
        if rng.random() < 0.2 and (last := f"{failing[0]}.{len(kinds) - 1}") not in broken:
            broken.append(last)
        reports, is_fixed_at_once = rng.random() < 0.3, rng.random() < 0.6
        return cls(items, kinds, shape, reports, summary, fix, broken, is_fixed_at_once, seed)

    @property
    def needs_no_decision(self):
        is_simple = self.shape in ("loop", "gather") and not self.summary and not self.fix
        return is_simple and len(self.kinds) == 1 and self.kinds[0] in NAMING


@dataclass
class Ledger:
    job: Job | None = None
    broken: set = field(default_factory=set)
    is_fixed: bool = False
    done: Counter = field(default_factory=Counter)
    owners: dict = field(default_factory=dict)
    """The task of each key or number."""
    wrong: list = field(default_factory=list)
    numbers: count = field(default_factory=count)

    def begin(self, job):
        self.__init__(job, set(job.broken))

    def repair(self):
        self.is_fixed = True
        self.broken -= set(
            self.job.broken if self.job.is_fixed_at_once else sorted(self.broken)[:1]
        )

    def effect(self, task, token=None):
        if task in self.broken:
            raise ConnectionError(task)
        self.done[task] += 1
        if self.done[task] > 1:
            self.wrong.append(f"{task} was done twice")
        if token is not None:
            self.own(token, task)
        return f"<{task}>"

    def own(self, token, task):
        if self.owners.setdefault(token, task) != task:
            self.wrong.append(f"{task} has got {token}, which belongs to {self.owners[token]}")

    def choice(self, task, offered):
        """What a careful operator chooses. None if the offer is another task's result."""
        results = [f"<{task}>", *(x for x, owner in self.owners.items() if owner == task)]
        if offered and any(result.encode() in offered for result in results):
            return "reuse"
        return None if self.done[task] or len(results) > 1 else "rerun"

    def check(self, *, is_complete):
        assert not self.wrong, (self.wrong, self.job)
        tasks = [f"{x}.{place}" for x in self.job.items for place in range(len(self.job.kinds))]
        assert not is_complete or [x for x in tasks if self.done[x] != 1] == [], self.job


LEDGER = Ledger()


@fa.step(retry=ONCE)
async def named(item: str, place: int | str, extra: object = None, key: str | None = None) -> str:
    return LEDGER.effect(f"{item}.{place}", key)


@fa.step(retry=ONCE)
async def for_tenant(place: int) -> str:
    return LEDGER.effect(f"{fa.current_context()['tenant']}.{place}")


@fa.step(retry=ONCE)
async def with_checkpoint(place: int) -> str:
    task = f"{fa.current_context()['tenant']}.{place}"
    debited = await fa.compute("debit", _effect, f"{task} debit")
    LEDGER.own(debited, task)
    return LEDGER.effect(task)


async def _effect(task: str) -> str:
    return LEDGER.effect(task)


@fa.step(retry=ONCE)
async def follow(previous: str) -> str:
    return LEDGER.effect(previous.strip("<>").removesuffix(" first"))


@fa.step
async def next_number() -> str:
    return f"<number {next(LEDGER.numbers)}>"


@fa.step
async def undo(item: str, place: str) -> None:
    LEDGER.done[f"{item}.{place}"] = 0


@fa.step
async def note(what: str) -> None:
    """A report or a cleanup, which may be repeated."""


@fa.step
async def summarize(total: int) -> str:
    return LEDGER.effect(f"summary {total}")


@fa.workflow
async def child(item: str, place: int) -> str:
    return await named(item, place)


@fa.actor
class Book:
    @fa.signal
    async def enter(self, item: str, place: str) -> None:
        await named(item, place)


class Opaque:
    """A retry cannot see its data."""

    def __init__(self, task):
        self._task = task

    async def perform(self) -> str:
        return LEDGER.effect(self._task)


class Batch:
    """The code of a job. It is a workflow, unless a subclass makes its calls in another way."""

    def __init__(self):
        self.job, self.errors, self.total = LEDGER.job, [], 0

    async def call(self, function, *args):
        return await function(*args)

    def key(self):
        return str(fa.uuid4())

    def time(self):
        return fa.time_ns()

    async def do(self, task, function, *args):
        TASK.set(task)
        result = await self.call(function, *args)
        if result is not None and result.startswith("<number"):
            LEDGER.own(result, task)
        elif result not in (None, f"<{task}>"):
            LEDGER.wrong.append(f"{task} has got the result {result}")
        return result

    async def compute(self, task, function):
        return await self.do(task, lambda: fa.compute("work", function, retry=ONCE))

    async def operate(self, item, place):  # one case for each kind
        kind, task = self.job.kinds[place], f"{item}.{place}"

        def part(name, *more):
            return self.do(f"{task} {name}", named, item, f"{place} {name}", *more)

        extra = key = None
        match kind:
            case "context" | "checkpoint":
                with fa.context(tenant=item):
                    step = for_tenant if kind == "context" else with_checkpoint
                    return await self.do(task, step, place)
            case "closure":

                async def closure() -> str:
                    return LEDGER.effect(task)

                return await self.compute(task, closure)
            case "opaque":
                return await self.compute(task, Opaque(task).perform)
            case "chained":
                return await self.do(task, follow, await part("first"))
            case "child":
                return await self.do(task, fa.execute_child, child, item, place)
            case "cleanup":
                try:
                    return await self.do(task, named, item, place)
                finally:
                    await self.do(f"{task} cleanup", note, f"unlock {task}")
            case "saga":
                async with fa.saga() as saga:
                    TASK.set(f"{task} hold")
                    await saga.step(named, item, f"{place} hold", undo=undo_of(item, place))
                    return await self.do(task, named, item, place)
            case "branches":
                await fa.gather(part("left"), part("right"))
            case "nested":
                for month in ("jan", "feb"):
                    await part(month)
            case "signal":
                TASK.set(f"{task} signal")
                await fa.get_actor(Book, "book").signal(Book.enter, item, f"{place} signal")
            case "number":
                extra = await self.do(f"{task} number", next_number)
            case "key":
                key = self.key()
            case "time":
                extra = self.time()
            case "total":
                extra = self.total
        if self.job.fix == "amount" and extra is None:
            extra = 77 if item == self.job.broken[0][0] or self.is_changed(item) else 55
        result = await self.do(task, named, item, place, extra, key)
        self.total += 10
        return result

    def is_changed(self, item):
        return LEDGER.is_fixed and item > self.job.broken[0][0]

    async def handle(self, item, places):
        try:
            if self.job.fix == ("adds" if self.is_changed(item) else "removes"):
                await self.do(f"{item}.check", named, item, "check")
            for place in places:
                await self.operate(item, place)
        except (ConnectionError, fa.WorkflowFailed) as error:
            self.errors.append(error)
            if self.job.reports:
                await self.do(f"report {item}", note, item)
            return False
        return True

    async def run(self):
        job, places = self.job, range(len(self.job.kinds))
        waiting = iter(job.items)

        async def work():
            for item in waiting:
                await self.handle(item, places)

        if job.shape == "gather":
            await fa.gather(*(self.handle(item, places) for item in job.items))
        elif job.shape == "pool":
            await fa.gather(work(), work())
        elif job.shape == "two loops":
            for item in [x for x in job.items if await self.handle(x, places[:1])]:
                await self.handle(item, places[1:])
        else:
            await work()
        await self.conclude(len(job.items) - len(self.errors))
        if self.errors:
            raise ExceptionGroup("some items have failed", self.errors)

    async def conclude(self, total):
        async def closure() -> str:
            return LEDGER.effect(f"summary {total}")

        if self.job.summary == "closure":
            await self.compute(f"summary {total}", closure)
        elif self.job.summary:
            total = total if self.job.summary == "total" else 99
            await self.do(f"summary {total}", summarize, total)


def undo_of(item, place):
    async def compensate(*_):
        await undo(item, f"{place} hold")

    return compensate


@fa.workflow
async def batch() -> None:
    await Batch().run()


APP = fa.App([batch, child, Book])
