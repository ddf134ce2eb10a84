"""Every kind of work. Each reports what it has found, and then leaves the given trace."""

import asyncio
import decimal
from concurrent.futures import ThreadPoolExecutor

import trio
from asgiref.sync import sync_to_async
from traces import in_memory, in_the_loop, in_the_session

import flowactor as fa
from flowactor.ext.django import make_app
from flowactor.ext.django.framework import task

decimal.getcontext().rounding = decimal.ROUND_HALF_UP

STEPS, TASKS = {}, {}


def plain(trace: str) -> dict:
    return in_memory(trace) | in_the_session(trace)


async def with_asgiref(trace: str) -> dict:
    await in_the_loop(trace)
    return in_memory(trace) | await sync_to_async(in_the_session)(trace)


async def with_to_thread(trace: str) -> dict:
    await in_the_loop(trace)
    return in_memory(trace) | await asyncio.to_thread(in_the_session, trace)


async def with_trio(trace: str) -> dict:
    return in_memory(trace) | await trio.to_thread.run_sync(in_the_session, trace)


def published(body, name):
    """Return a new function that calls ``body``, and that other processes find by its name."""

    def call(trace: str) -> dict:
        return body(trace)

    async def await_call(trace: str) -> dict:
        return await body(trace)

    function = call if body is plain else await_call
    function.__name__ = function.__qualname__ = name
    return function


PLACES = {
    "here": {},
    "in_a_process": {"process": True},
    "on_a_worker": {"on": "far"},
    "in_a_workers_process": {"on": "far", "process": True},
    "on_an_executor": {"on": "pool"},
}
ONCE = fa.FAIL_ON_ERROR
for body in (plain, with_asgiref, with_to_thread, with_trio):
    for place, options in PLACES.items():
        if body is plain or "process" not in options:
            name = f"step_{body.__name__}_{place}"
            loop = {"loop": "trio"} if body is with_trio else {}
            step = fa.step(retry=ONCE, **loop, **options)(published(body, name))
            STEPS[name] = globals()[name] = step
        if body is not with_trio and place != "on_an_executor":
            name = f"task_{body.__name__}_{place}"
            TASKS[name] = globals()[name] = task(published(body, name))


class Handlers:
    """The code that a workflow and an actor have in common. ``found`` is the latest report."""

    found: dict

    @fa.signal
    def signal(self, trace: str) -> None:
        self.found = in_memory(trace)

    @fa.signal
    async def async_signal(self, trace: str) -> None:
        self.found = in_memory(trace)

    @fa.update
    def update(self, trace: str) -> dict:
        return in_memory(trace)

    @fa.update
    async def async_update(self, trace: str) -> dict:
        return in_memory(trace)

    @fa.update
    def validated(self, trace: str) -> None:
        raise AssertionError("its validator refuses everything")

    @validated.validator
    def _(self, trace: str) -> None:
        raise ValueError(in_memory(trace))

    @fa.query
    def query(self, trace: str) -> dict:
        return in_memory(trace)

    @fa.update
    def latest(self) -> dict:
        return self.found


@fa.workflow
class Run(Handlers):
    def __init__(self) -> None:
        self.found = in_memory(fa.current_context().get("trace", ""))
        self.asked = None

    async def run(self) -> dict:
        await fa.wait_condition(self.is_asked)
        place, trace = self.asked
        if place == "branch":
            (found,) = await fa.gather(self.branch(trace))
            return found
        return self.found if place == "condition" else in_memory(trace)

    def is_asked(self) -> bool:
        if self.asked and self.asked[0] == "condition":
            self.found = in_memory(self.asked[1])
        return self.asked is not None

    async def branch(self, trace: str) -> dict:
        return in_memory(trace)

    @fa.signal
    def finish(self, place: str, trace: str) -> None:
        self.asked = (place, trace)


@fa.actor
class Actor(Handlers):
    def __init__(self) -> None:
        self.found = {}
        Actor.constructed = in_memory(fa.current_context().get("trace", ""))

    @fa.update
    def constructor(self) -> dict:
        return Actor.constructed  # an attribute of the object would be stored


app = make_app([Run, Actor, *STEPS.values()], executors={"pool": lambda: ThreadPoolExecutor(1)})
