"""Drives a pool of real processes without a node."""

from collections import Counter
from contextlib import asynccontextmanager

import trio

from flowactor.cluster.system_clock import SystemClock
from flowactor.codec.payloads.api import decode_payload, encode_payload
from flowactor.limits import LEVEL
from flowactor.machine.start_policy import QueuePlace
from flowactor.steps import open_steps
from flowactor.steps.processes import pool as process_pool
from flowactor.workflow import StepInfo
from flowactor.workflow.steps.definition import call_of
from tests.steps.scripted import act
from tests.waiting import until_async


class Pool:
    """Runs ``act`` on the executor of a node, without the node."""

    def __init__(self, steps, tasks, folder):
        self.steps, self.tasks, self.folder = steps, tasks, folder
        self.outcomes, self.scopes, self.ended = {}, {}, Counter()

    async def start(
        self, *names, seconds=None, queue="q", priority=0, padding=0, once=False, step=act, **more
    ):
        for name in names:
            arguments = encode_payload([str(self.folder), name, "x" * padding], None, "test")
            call = call_of(step, arguments, LEVEL, {}, ())
            place = QueuePlace(queue, priority=priority)
            about = {"level": LEVEL, "task": "act", "place": place, "is_at_most_once": once}
            info = StepInfo(name, name, ((), "act", 0), 1, name, **about, **more)
            self.scopes[name] = trio.CancelScope()
            self.tasks.start_soon(self._run, name, call, info, seconds)
            for _ in range(3):  # it reaches the pool, which hands it out
                await trio.lowlevel.checkpoint()

    async def _run(self, name, call, info, seconds):
        outcome = "cancelled"
        with self.scopes[name]:
            outcome = await self.steps.run(call, info, seconds, lambda: self.ended.update([name]))
        is_result = isinstance(outcome, bytes)
        self.outcomes[name] = decode_payload(outcome, None, "test") if is_result else outcome

    async def results(self, *names):
        await until_async(lambda: set(names) <= set(self.outcomes))
        return [self.outcomes[name] for name in names]

    async def occupy(self, name, **options):
        await self.start(name, **options)
        await until_async(lambda: name in self.log())

    def release(self, name):
        (self.folder / name).touch()

    def log(self):
        lines = (self.folder / "log").read_text().split()
        return [line for line in lines if not line.startswith("warm")]


@asynccontextmanager
async def entered_pool(folder, monkeypatch, size, *, short_seconds=60, recycling=None):
    """A pool whose processes have started. By default, it takes all attempts for short."""
    monkeypatch.setattr(process_pool, "_SHORT_SECONDS", short_seconds)
    async with trio.open_nursery() as tasks:
        given = (tasks, 100, "trio", SystemClock(), lambda _: None, None, size)
        with open_steps(*given, recycling=recycling) as steps:
            pool = Pool(steps, tasks, folder)
            names = [f"warm-{number}" for number in range(size or 1)]
            await pool.start(*names)
            await pool.results(*names)
            await until_async(lambda: all(link.is_idle for link in steps._processes._links))
            yield pool
            tasks.cancel_scope.cancel()
    assert pool.ended == Counter(list(pool.scopes)), "each attempt returns its slots once"
