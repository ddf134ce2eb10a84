"""``run_tasks_at_once`` executes tasks inside ``enqueue``."""

import asyncio
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import date

import pytest
import trio

import flowactor as fa
from flowactor.testing import run_tasks_at_once
from tests.tasks import mailroom

REQUEST = ContextVar("request", default="none")
SITE = ContextVar("site", default="none")


@contextmanager
def in_site(_call):
    SITE.set("shop")
    yield


app = fa.App(around=[in_site])


def look_around():
    assert fa.step_info().attempt == 1
    return [REQUEST.get(), SITE.get(), fa.current_context()["tenant"], fa.resources(str)]


@app.task
def look() -> list[str]:
    return look_around()


@app.task
async def look_async() -> list[str]:
    await asyncio.sleep(0)
    return look_around()


@app.task(retry=fa.RetryPolicy(maximum_attempts=5))
def pop(days: list[date]) -> date:
    return days.pop()


@pytest.fixture(autouse=True)
def at_once():
    with run_tasks_at_once(resources="pool"):
        yield


@pytest.mark.parametrize("task", [look, look_async])
def test_a_task_sees_what_it_would_see_on_a_node(task):
    """It has the hooks, the context and the resources, but not its caller's context variables."""

    async def both():
        return [task.enqueue().result(), await (await task.aenqueue()).result()]

    token = REQUEST.set("GET /")
    with fa.context(tenant="acme"):
        seen = [task.enqueue().result(), *asyncio.run(both()), *trio.run(both)]
    REQUEST.reset(token)
    assert seen == [["none", "shop", "acme", "pool"]] * 5


def test_a_task_gets_copies_and_its_error_is_raised():
    """Its arguments are checked too, and a delay is ignored."""
    days = [date(2030, 1, 1)]
    handle = pop.using(delay=3600).enqueue(days)
    assert [handle.result()] == days
    with pytest.raises(IndexError):
        pop.enqueue([])
    with pytest.raises(fa.InvalidInput):
        pop.enqueue(["tomorrow"])
    with pytest.raises(fa.WorkflowMisuse, match="flowactor_client"):
        handle.cancel()


@pytest.mark.parametrize("name", ["forward", "forward_async", "forward_in_process"])
def test_a_task_can_enqueue_further_tasks(name):
    """They run at once too."""
    mailroom.DOUBLED.clear()
    getattr(mailroom, name).enqueue(4)
    assert mailroom.DOUBLED == [4]
