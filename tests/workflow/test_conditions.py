"""``wait_condition``: every task that resumes finds its condition true."""

import math
from datetime import timedelta

import pytest

import flowactor as fa
from flowactor.levels import CONDITIONS_ONE_BY_ONE, EDGE_DURATIONS
from tests.workflow.driver import Driver
from tests.workflow.flows import echo


@fa.workflow
class Guarded:
    """Jobs that guard a section with a flag. Returns the order in which they entered, and how many
    were inside at once.
    """

    def __init__(self) -> None:
        self.busy = False
        self.inside = self.most = 0
        self.entered: list[int] = []

    async def job(self, number: int) -> None:
        await fa.wait_condition(lambda: not self.busy)
        self.busy = True
        self.inside += 1
        self.most = max(self.most, self.inside)
        self.entered.append(number)
        await echo(number)
        self.inside -= 1
        self.busy = False

    async def run(self, jobs: int) -> tuple[int, list[int]]:
        async with fa.open_nursery() as nursery:
            for number in range(jobs):
                nursery.start_soon(self.job, number)
        return self.most, self.entered


@pytest.mark.parametrize("jobs", [1, 2, 5, 50])
def test_a_task_that_resumes_finds_its_condition_true(jobs: int):
    """One task makes the condition false for those behind it. They enter later, in the order of
    their waits.
    """
    assert tuple(Driver(Guarded, jobs).run()) == (1, list(range(jobs)))


def test_runs_of_earlier_levels_keep_their_order():
    """The history of such a run has the commands that all woken tasks issued in one activation."""
    driver = Driver(Guarded, 5, level=CONDITIONS_ONE_BY_ONE - 1)
    driver.execute()
    assert len(driver.steps) == 4
    assert driver.run()[0] == 4


@fa.workflow
class Chain:
    """Each task makes the condition of the next one true, backwards through their waits."""

    def __init__(self) -> None:
        self.value = 0

    async def link(self, number: int) -> None:
        await fa.wait_condition(lambda: self.value >= number)
        self.value = max(self.value, number + 1)

    async def run(self) -> int:
        async with fa.open_nursery() as nursery:
            for number in (4, 3, 1, 2):
                nursery.start_soon(self.link, number)
        return self.value

    @fa.signal
    def begin(self) -> None:
        self.value = 1


def test_conditions_that_tasks_make_true_wake_others_in_the_same_activation():
    """No event has to come for those that were evaluated too early."""
    driver = Driver(Chain)
    driver.signal(Chain.begin)
    assert driver.result() == 5


@fa.workflow
class Crowd:
    """Each of many tasks issues commands when it resumes, more than fit into an activation. The
    one in the middle makes the condition of all others false.
    """

    def __init__(self) -> None:
        self.open = False
        self.entered: list[int] = []

    async def visitor(self, number: int) -> None:
        await fa.wait_condition(lambda: self.open)
        self.entered.append(number)
        if number == 7:
            self.open = False
        async with fa.open_nursery() as nursery:
            for _ in range(300):
                nursery.start_soon(fa.sleep, 60)

    async def run(self) -> None:
        async with fa.open_nursery() as nursery:
            for number in range(20):
                nursery.start_soon(self.visitor, number)

    @fa.signal
    def admit(self) -> None:
        self.open = True

    @fa.query
    def visitors(self) -> list[int]:
        return self.entered


@pytest.mark.long
def test_an_activation_at_its_limit_does_not_wake_tasks_for_nothing():
    """Where an activation is cut has no effect on the tasks that resume."""
    driver = Driver(Crowd)
    driver.signal(Crowd.admit)
    assert driver.query(Crowd.visitors) == list(range(8))
    assert len(driver.timers) == 8 * 300
    assert all(len(activated.commands) <= 1000 for activated in driver.history)


@fa.workflow
class Impatient:
    """The condition is true for a task whose scope the task before it cancels."""

    def __init__(self) -> None:
        self.ready = False
        self.scope = fa.CancelScope()

    async def first(self) -> None:
        await fa.wait_condition(lambda: self.ready)
        self.scope.cancel()

    async def second(self) -> None:
        with self.scope:
            await fa.wait_condition(lambda: self.ready)

    async def run(self) -> bool:
        async with fa.open_nursery() as nursery:
            nursery.start_soon(self.first)
            nursery.start_soon(self.second)
        return self.scope.cancelled_caught

    @fa.signal
    def begin(self) -> None:
        self.ready = True


def test_a_wait_can_be_cancelled_right_before_its_task_resumes():
    """The task gets ``Cancelled``, once."""
    driver = Driver(Impatient)
    driver.signal(Impatient.begin)
    assert driver.result() is True


@fa.workflow
class Polls:
    """Looks at a condition without waiting for it, inside and after a cancelled scope."""

    async def run(self, timeout: float) -> list[bool | str]:
        found: list[bool | str] = [
            await fa.wait_condition(lambda: True, timeout=timeout),
            await fa.wait_condition(lambda: False, timeout=timedelta(seconds=timeout)),
        ]
        with fa.CancelScope() as scope:
            scope.cancel()
            await fa.wait_condition(lambda: True, timeout=timeout)
            found.append("not cancelled")
        return found


@pytest.mark.parametrize("timeout", [0, -1.0])
def test_a_condition_that_is_true_needs_no_time(timeout: float):
    """A time-out of 0 asks whether the condition is true. No timer is recorded."""
    driver = Driver(Polls, timeout)
    assert driver.run() == [True, False]
    assert driver.timers == {}


def test_runs_of_earlier_levels_find_nothing_in_no_time():
    """Their histories continue as if the condition had been false."""
    assert Driver(Polls, 0, level=EDGE_DURATIONS - 1).run() == [False, False]


@fa.workflow
class Endless:
    """Waits without an end in every way, each for a minute."""

    async def run(self, seconds: float) -> int:
        moved = 0
        for wait in (
            lambda: fa.sleep(seconds),
            lambda: fa.wait_condition(lambda: False, timeout=seconds),
            lambda: self.in_scope(seconds),
        ):
            with fa.move_on_after(60) as scope:
                await wait()
            moved += scope.cancelled_caught
        return moved

    async def in_scope(self, seconds: float) -> None:
        with fa.fail_after(seconds):
            await fa.sleep_forever()


@pytest.mark.parametrize("seconds", [math.inf, 1e300, 1e12])
def test_infinite_durations_have_no_end(seconds: float):
    """Also those that are too long for a clock."""
    assert Driver(Endless, seconds).run() == 3


def test_infinite_sleep_fails_runs_of_earlier_levels():
    """As it did when their histories began."""
    with pytest.raises(OverflowError, match="cannot convert float infinity to integer"):
        Driver(Endless, math.inf, level=EDGE_DURATIONS - 1).run()


def test_steps_may_have_no_limit():
    """An infinite time limit is none, and intervals between attempts may grow for ever."""

    @fa.step(
        start_to_close=math.inf,
        schedule_to_close=math.inf,
        retry=fa.RetryPolicy(maximum_interval=math.inf),
    )
    async def patient() -> None: ...

    assert (patient._plan.start_to_close_ns, patient._plan.schedule_to_close_ns) == (0, 0)
    assert patient._plan.retry.maximum_ns > 100 * 365 * 24 * 3600 * 10**9
    with pytest.raises(fa.ConfigurationError, match="initial_interval is inf"):
        fa.RetryPolicy(initial_interval=math.inf)


ASKED: list[int] = []


@fa.workflow
class RollCall:
    def __init__(self) -> None:
        self.called: set[int] = set()

    async def wait(self, number: int) -> None:
        await fa.wait_condition(lambda: ASKED.append(number) or number in self.called)

    async def run(self, waiters: int) -> None:
        async with fa.open_nursery() as nursery:
            for number in range(waiters):
                nursery.start_soon(self.wait, number)

    @fa.signal
    def call(self, numbers: list[int]) -> None:
        self.called.update(numbers)


@pytest.mark.parametrize(("woken", "asked"), [(0, 100), (1, 199), (60, 140), (100, 100)])
def test_an_event_asks_each_condition_at_most_twice(woken: int, asked: int):
    """However many waits it ends, unless their tasks make further conditions true."""
    run = Driver(RollCall, 100, replays=False)
    ASKED.clear()
    run.signal(RollCall.call, list(range(woken)))
    assert len(ASKED) == asked
