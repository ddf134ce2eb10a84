"""Semaphores, locks and limited gathers: fair, deterministic, and safe to cancel."""

import random

import pytest

import flowactor as fa
from tests.workflow.driver import Driver
from tests.workflow.flows import ONCE


@fa.step(retry=ONCE)
async def work(name: int) -> int:
    if name < 0:
        raise ValueError(name)
    return name


@fa.workflow
class Limited:
    """``kind`` decides what limits the branches. Returns the order in which they began."""

    def __init__(self) -> None:
        self.inside = 0
        self.most = 0
        self.begun: list[int] = []

    async def run(self, kind: str, count: int) -> list[int]:
        if kind == "gather":
            results = await fa.gather(*(self.enter(n) for n in range(count)), limit=3)
            assert results == list(range(count))
        else:
            slots = fa.Semaphore(3) if kind == "semaphore" else fa.Lock()
            async with fa.open_nursery() as nursery:
                for number in range(count):
                    nursery.start_soon(self.enter_with, slots, number)
        assert self.inside == 0
        return [self.most, *self.begun]

    async def enter_with(self, slots: fa.Semaphore | fa.Lock, number: int) -> None:
        async with slots:
            await self.enter(number)

    async def enter(self, number: int) -> int:
        self.inside += 1
        self.most = max(self.most, self.inside)
        self.begun.append(number)
        result = await work(number)
        self.inside -= 1
        return result


@pytest.mark.parametrize(("kind", "most"), [("semaphore", 3), ("lock", 1), ("gather", 3)])
@pytest.mark.parametrize("seed", range(3))
def test_branches_enter_in_the_order_in_which_they_came(kind, most, seed):
    """Never more than allowed are inside, for any order of completion, and after a failover."""
    driver = Driver(Limited, kind, 12)
    rng = random.Random(seed)
    assert len(driver.steps) == most
    driver.run(until=lambda: len(driver.recorded) == 6, shuffle=rng)
    driver.fail_over()
    assert driver.run(shuffle=rng) == [most, *range(12)]


@fa.workflow
class Cancels:
    """Branches that wait are cancelled; one of them at the moment of its turn."""

    async def run(self, kind: str) -> list[str]:
        self.log: list[str] = []
        slots = fa.Semaphore(1) if kind == "semaphore" else fa.Lock()
        async with fa.open_nursery() as nursery:
            await slots.acquire()
            scopes = [fa.CancelScope() for _ in range(3)]
            for number, scope in enumerate(scopes):
                nursery.start_soon(self.wait, slots, scope, number)
            await fa.checkpoint()
            scopes[0].cancel()
            slots.release()  # to number 1
            scopes[1].cancel()
        async with slots:
            return self.log

    async def wait(self, slots: fa.Semaphore | fa.Lock, scope: fa.CancelScope, number: int) -> None:
        with scope:
            async with slots:
                self.log.append(f"{number} enters")
                await fa.checkpoint()
                self.log.append(f"{number} goes on")
        self.log.append(f"{number} leaves")


@pytest.mark.parametrize("kind", ["semaphore", "lock"])
def test_a_cancelled_branch_loses_no_place(kind):
    """A branch that was cancelled before its turn is skipped. After it, it gives its place back."""
    assert Driver(Cancels, kind).result() == [
        *("0 leaves", "1 enters", "1 leaves", "2 enters", "2 goes on", "2 leaves")
    ]


@fa.workflow
class Fails:
    async def run(self, collect: bool) -> list[str]:
        calls = [work(number) for number in (1, -2, 3, 4)]
        try:
            results = await fa.gather(*calls, limit=1, return_exceptions=collect)
        except ExceptionGroup as group:
            return [repr(error) for error in group.exceptions]
        return [repr(result) for result in results]


@pytest.mark.parametrize(
    ("collect", "steps", "results"),
    [(True, 4, ["1", "ValueError(-2)", "3", "4"]), (False, 2, ["ValueError(-2)"])],
)
@pytest.mark.filterwarnings("error")
def test_a_limited_gather_ends_like_another(collect, steps, results):
    """After an error the rest does not begin, unless exceptions are results."""
    driver = Driver(Fails, collect)
    assert driver.run() == results
    assert len(driver.attempts) == steps


@fa.workflow
class Misuses:
    async def run(self, how: str) -> None:
        match how:
            case "value":
                fa.Semaphore(-1)
            case "limit":
                await fa.gather(limit=0)
            case "release":
                fa.Lock().release()
            case "twice":
                async with (lock := fa.Lock()):
                    await lock.acquire()
            case "other run":
                await SHARED[0].acquire()


SHARED: list[fa.Lock] = []


@fa.workflow
class Shares:
    async def run(self) -> None:
        SHARED[:] = [fa.Lock()]


@pytest.mark.parametrize(
    ("how", "text"),
    [
        ("value", "non-negative integer"),
        ("limit", "positive integer"),
        ("release", "only the branch that has a lock"),
        ("twice", "would wait for itself"),
        ("other run", "belongs to another run"),
    ],
)
def test_misuse_is_explained(how, text):
    """The error says what to do."""
    Driver(Shares, run_id="another")
    with pytest.raises(fa.WorkflowMisuse, match=text):
        Driver(Misuses, how).result()


def test_a_lock_needs_a_run():
    """One that all runs share would tie them to one process."""
    with pytest.raises(fa.WorkflowMisuse, match="only inside a workflow"):
        fa.Lock()
