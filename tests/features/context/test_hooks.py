"""The hooks of ``App(around=)`` surround steps, runs and handlers."""

import os
import threading
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress

import pytest
import trio

import flowactor as fa

ONCE = fa.FAIL_ON_ERROR


@fa.step(retry=fa.RetryPolicy(initial_interval=0.1))
async def flaky() -> None:
    if fa.step_info().attempt == 1:
        raise ValueError("first try")


@fa.step(retry=ONCE)
def plain(fails: bool) -> dict[str, str]:
    if fails:
        raise ValueError("no")
    return fa.current_context() | {"here": place()}


@fa.step(retry=ONCE, process=True)
def in_process() -> dict[str, str]:
    return fa.current_context() | {"here": place()}


@fa.workflow
class Job:
    def __init__(self) -> None:
        self.is_done = False

    async def run(self) -> None:
        await flaky()
        await fa.wait_condition(lambda: self.is_done)

    @fa.signal
    def finish(self) -> None:
        self.is_done = True

    @fa.update
    async def refuse(self) -> None:
        await fa.sleep(1)
        raise KeyError("no")


@fa.actor
class Door:
    @fa.update
    def knock(self) -> dict[str, str]:
        return fa.current_context()


def place() -> str:
    return f"{os.getpid()}/{threading.get_ident()}"


@contextmanager
def note_place(call):
    with fa.context(hook=place() if call.kind == "step" else call.kind):
        yield


def recorder(name, seen):
    @contextmanager
    def hook(call):
        seen.append(f"{name} enters {call.kind} {call.name}")
        try:
            yield
        except Exception as error:
            seen.append(f"{name} sees {type(error).__name__}")
            raise

    return hook


async def test_hooks_nest_and_see_each_attempt(nodes, autojump_clock):
    """They surround runs, steps and handlers of their own app, but not built-in actors."""
    seen, queue = [], fa.Queue("jobs", concurrency=1)
    app = fa.App([Job], around=[recorder("a", seen), recorder("b", seen)], queues=[queue])
    fa.App([Job], around=[recorder("other app", seen)])
    async with nodes(app=app) as c:
        job = await c.client(1).start(Job.run, queue=queue)
        await trio.sleep(0.5)
        with pytest.raises(fa.UpdateFailed):
            await job.update(Job.refuse)
        await job.signal(Job.finish)
        await job.result()
    entered = lambda what: [f"a enters {what}", f"b enters {what}"]  # noqa: E731
    assert seen == [
        *entered("run Job"),
        *entered("step flaky"),
        *["b sees ValueError", "a sees ValueError"],
        *entered("step flaky"),
        *entered("update refuse"),
        *["b sees KeyError", "a sees KeyError"],
        *entered("signal finish"),
    ]


async def test_a_hook_can_set_the_context_of_an_actor(nodes, autojump_clock):
    """What it sets lasts for the code inside it."""
    async with nodes(app=fa.App([Door], around=[note_place])) as c:
        assert await c.client(1).get_actor(Door, "a").update(Door.knock) == {"hook": "update"}


async def test_a_hook_that_swallows_an_exception_fails_the_call(nodes, autojump_clock):
    """Otherwise the step or the update would seem to have returned None."""

    def swallow(call):
        return suppress(KeyError) if call.name != "plain" else suppress(ValueError)

    async with nodes(app=fa.App([Job, plain], around=[swallow])) as c:
        job = await c.client(1).start(Job.run)
        with pytest.raises(fa.UpdateFailed, match="swallowed KeyError in update refuse"):
            await job.update(Job.refuse)
        with pytest.raises(fa.WorkflowFailed, match="swallowed ValueError in step plain"):
            await c.client(1).execute(plain.run, True)


async def test_a_hook_can_replace_an_exception(nodes, autojump_clock):
    """Here it turns an error into one that is not retried."""

    @contextmanager
    def final(call):
        try:
            yield
        except ValueError as error:
            raise fa.NonRetryableError("give up") from error

    async with nodes(app=fa.App([flaky], around=[final])) as c:
        with pytest.raises(fa.WorkflowFailed, match="give up"):
            await c.client(1).execute(flaky.run)


async def test_an_async_hook_works_only_around_an_async_step(nodes, autojump_clock):
    """Anywhere else, the error says what the hook must return."""
    attempts = []

    @asynccontextmanager
    async def pause():
        await trio.sleep(1)
        attempts.append(fa.step_info().attempt)
        yield

    def hook(call):
        return pause() if call.kind == "step" else nullcontext()

    async with nodes(app=fa.App([flaky, plain], around=[hook])) as c:
        await c.client(1).execute(flaky.run)
        assert attempts == [1, 2]
        with pytest.raises(fa.WorkflowFailed, match="must return a context manager"):
            await c.client(1).execute(plain.run, False)


def forgot_the_decorator(call):
    yield


@pytest.mark.parametrize(
    ("around", "message"),
    [
        (note_place, r"write around=\[hook\]"),
        ([forgot_the_decorator], "forgot_the_decorator does not return a context manager"),
        ([note_place(None)], "is not a function"),
        ([lambda: None], "cannot be called with one argument"),
    ],
    ids=["no list", "generator", "called", "no parameter"],
)
def test_a_bad_hook_is_refused_when_the_app_is_created(around, message):
    """The message says how to write one."""
    with pytest.raises(fa.ConfigurationError, match=message):
        fa.App([Job], around=around)


@pytest.mark.long
@pytest.mark.processes
def test_a_hook_runs_in_the_thread_or_process_of_the_step(tmp_path):
    """The caller's context arrives there too. A hook that cannot be imported is explained."""
    app = fa.App([plain, in_process], around=[note_place])
    with fa.context(tenant="acme"):
        threaded = fa.run(plain.run, False, app=app, data=tmp_path / "a")
        apart = fa.run(in_process.run, app=app, data=tmp_path / "a")
    for seen in (threaded, apart):
        assert seen == {"tenant": "acme", "hook": seen["here"], "here": seen["here"]}
    assert not apart["here"].startswith(f"{os.getpid()}/")
    local = fa.App([in_process], around=[lambda _: nullcontext()])
    with pytest.raises(fa.WorkflowFailed, match="Define the hook at the top level"):
        fa.run(in_process.run, app=local, data=tmp_path / "b")
