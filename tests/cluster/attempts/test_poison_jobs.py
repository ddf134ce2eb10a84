"""Generated mixes of healthy and poison jobs, with the real recorder, trials and state machine.

Only the process is imitated: when it dies, the next one gets a copy of its recorder's memory.
"""

from itertools import count
from math import inf
from random import Random

import pytest
import trio
from attrs import frozen

from flowactor.cluster.attempts.crash_tracking import TrackedCalls
from flowactor.cluster.attempts.flight_recorder import FlightRecorder
from flowactor.limits import LEVEL, SUSPICION_TRIED
from flowactor.machine.commands import CompleteRun
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import AnnounceNode
from flowactor.workflow import StepCall
from tests.machine.conftest import Group, step

CALL = StepCall("work", int, b"\x80", None, "work", is_plain=True)
LENGTHS = (0.1, 4, 12, 90, 700, 4000)
DEATHS_MAX = 25


@frozen
class Job:
    seconds: float
    is_poison: bool = False


class Node:
    """Executes the jobs, and is restarted after each death."""

    def __init__(self, jobs: list[Job], *, is_busy: bool = False) -> None:
        self.jobs, self.is_busy = {}, is_busy
        self.memory = bytearray(128 * 64)
        self.group = Group((1,))
        self.group.apply(RaiseLevel(LEVEL, "test"))
        self.group.announce(1, ("T", 1))
        for job in jobs:
            self.enqueue(job)

    def enqueue(self, job: Job) -> str:
        self.jobs[name := f"job-{len(self.jobs)}"] = job
        self.group.start(name, at=len(self.jobs))
        self.group.advance(step("work"), name=name)
        return name

    async def deaths(self) -> int:
        for deaths in count():
            assert deaths <= DEATHS_MAX
            if await self.survives(f"life {deaths}"):
                break
        return deaths

    async def survives(self, incarnation: str) -> bool:
        self.calls = TrackedCalls(1, FlightRecorder(memoryview(self.memory)))
        self.group.apply(AnnounceNode(1, incarnation, (("T", 1),), "", self.calls.suspects))
        self.calls.reported()
        with trio.move_on_after(1e9) as patience:
            async with trio.open_nursery() as self.process:
                for run in self.group.machine.runs.values():
                    if run.owner:
                        self.process.start_soon(self.attempt, run)
                await trio.sleep_forever()
        return patience.cancelled_caught

    async def attempt(self, run) -> None:
        trials = self.calls.trials
        if (run.suspicion and await trials.wait_for_replays(run)) or trials.concerns(run):
            async with trials.of(run, self.group.machine.retrial_of(run)) as trial:
                await self.execute(run.run_id, trial)
        else:
            await self.execute(run.run_id, None)

    async def execute(self, name: str, trial) -> None:
        _, ended = self.calls.begin_step(CALL, name, trial)
        await trio.sleep(self.jobs[name].seconds)
        if self.process.cancel_scope.cancel_called:
            return
        if self.jobs[name].is_poison:
            if self.is_busy:  # a new job has just begun
                self.calls.begin_step(CALL, self.enqueue(Job(30)), None)
            self.memory = self.memory.copy()
            self.process.cancel_scope.cancel()
        else:
            ended()
            self.group.advance(CompleteRun(b"\x01"), name=name, consumed=())

    def check(self) -> None:
        machine = self.group.machine
        assert set(machine.parked) == {name for name, job in self.jobs.items() if job.is_poison}
        assert all(self.jobs[name].seconds == inf for name in machine.runs.keys() - machine.parked)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 30))]
)
async def test_exactly_the_poison_jobs_are_parked(autojump_clock, seed):
    """All other jobs finish, whatever their lengths and order, even beside endless jobs."""
    random = Random(seed)
    jobs = [Job(random.choice((*LENGTHS, inf))) for _ in range(random.randint(1, 8))]
    jobs += [Job(random.choice(LENGTHS), is_poison=True) for _ in range(random.choice((1, 1, 2)))]
    random.shuffle(jobs)
    node = Node(jobs, is_busy=random.random() < 0.4)
    await node.deaths()
    node.check()


async def test_a_crash_with_two_suspects_parks_neither(autojump_clock):
    """The culprit outlasts its first trial, so an innocent job is the latest to have begun."""
    node = Node([Job(inf), Job(700, is_poison=True)])
    await node.deaths()
    node.check()


async def test_the_others_stop_taking_turns_once_the_culprit_is_parked(autojump_clock):
    """The usual case takes three crashes."""
    node = Node([Job(inf), Job(inf), Job(40, is_poison=True)])
    assert await node.deaths() == 3
    assert node.group.run("job-0").suspicion < SUSPICION_TRIED
