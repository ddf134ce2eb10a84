"""Workflows call actors, and actors start runs: a queue and a supervisor from the public API."""

from dataclasses import dataclass, field

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.cluster.moving import two_groups


@fa.workflow
class Job:
    async def run(self, name: str) -> str:
        await fa.sleep(1 if name == "bad" else 10)
        if name == "bad":
            raise ValueError(name)
        return name


@fa.actor(idle=1)
@dataclass
class Queue:
    """Runs one job at a time, the highest priority first."""

    name: str
    waiting: fa.Map[tuple[int, int], str] = field(default_factory=fa.Map)
    added: int = 0
    is_busy: bool = False
    done: list[str] = field(default_factory=list)

    @fa.update
    async def put(self, job: str, priority: int) -> int:
        self.added += 1
        self.waiting[-priority, self.added] = job
        await self._start()
        return self.added

    @fa.update
    async def ended(self, job: fa.RunHandle[str]) -> None:
        try:
            self.done.append(await job.result())
        except fa.WorkflowFailed as error:
            self.done.append(repr(error.__cause__))
        self.is_busy = False
        await self._start()

    async def _start(self) -> None:
        if self.waiting and not self.is_busy:
            self.is_busy = True
            await fa.start_child(Job.run, self.waiting.popitem()[1], on_end=self.ended)

    @fa.update
    async def blunder(self, how: str) -> None:
        if how == "itself":
            await fa.get_actor(Queue, self.name).update(Queue.put, "", 0)
        start = fa.execute_child if how == "execute_child" else fa.start_child
        await start(Job.run, "", on_end=self.put if how == "one argument" else self.ended)

    @fa.query
    def results(self) -> list[str]:
        return self.done


@fa.workflow
class Producer:
    async def run(self, name: str) -> list[str]:
        queue = fa.get_actor(Queue, name)
        for job, priority in (("first", 0), ("low", 0), ("bad", 1), ("high", 2)):
            await queue.update(Queue.put, job, priority)
        await fa.sleep(50)
        results = await queue.query(Queue.results)
        assert await queue.delete()
        return results + await queue.query(Queue.results)


@fa.actor
@dataclass
class Supervisor:
    """Restarts jobs that fail, and gives up at the third failure within 5 s."""

    strategy: str
    running: dict[str, str] = field(default_factory=dict)
    failures: list[int] = field(default_factory=list)
    log: list[str] = field(default_factory=list)

    @fa.update
    async def start(self, jobs: list[str]) -> None:
        for job in jobs:
            self.running[(await fa.start_child(Job.run, job, on_end=self.ended)).id] = job
            self.log.append(job)

    @fa.signal
    async def ended(self, job: fa.RunHandle[str]) -> None:
        if job.id not in self.running:
            return
        jobs, now = [self.running.pop(job.id)], fa.time_ns()
        self.failures = [at for at in self.failures if now - at < 5e9] + [now]
        while self.running and (self.strategy == "one_for_all" or len(self.failures) > 2):
            sibling, name = self.running.popitem()
            await fa.get_handle(sibling).terminate()
            jobs.append(name)
        if len(self.failures) > 2:
            self.log.append("escalated")
        else:
            await self.start(jobs)

    @fa.query
    def told(self) -> str:
        return " ".join(self.log)


APP = fa.App([Job, Queue, Producer, Supervisor])


@pytest.mark.long
async def test_a_queue_across_groups(autojump_clock, tmp_path):
    """It is idle while a job runs, and loses none when a node dies."""
    async with cluster(tmp_path, APP) as c:
        await two_groups(c)
        runs = [await c.client(3).start(Producer.run, name) for name in "abcd"]
        await trio.sleep(5)
        assert (await c.client(3).get_actor(Queue, "a").describe()).reason == "idle"
        c.kill(1)
        for run in runs:
            assert await run.result() == ["first", "high", "ValueError('bad')", "low"]


async def test_a_supervisor_escalates(autojump_clock, tmp_path):
    """One for one leaves the sibling alone until then; one for all restarts it."""
    async with cluster(tmp_path, APP, 1) as c:
        one, every = (c.client(1).get_actor(Supervisor, f"one_for_{k}") for k in ("one", "all"))
        for supervisor in (one, every):
            await supervisor.update(Supervisor.start, ["bad", "good"])
        await trio.sleep(20)
        assert await one.query(Supervisor.told) == "bad good bad bad escalated"
        assert await every.query(Supervisor.told) == "bad good " * 3 + "escalated"


async def test_calls_that_could_never_end_are_refused(autojump_clock, tmp_path):
    """An update of itself, and ``on_end`` where it cannot be called."""
    async with cluster(tmp_path, APP, 1) as c:
        for how in ("itself", "execute_child", "one argument"):
            with pytest.raises(fa.UpdateFailed, match=how):
                await c.client(1).get_actor(Queue, "a").update(Queue.blunder, how)
