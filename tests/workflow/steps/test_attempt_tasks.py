"""Which asyncio tasks end with an attempt that has failed or was stopped, and which do not."""

import asyncio
import gc
import sys
import threading
import weakref
from contextlib import suppress
from functools import partial

import pytest

from flowactor.extending import as_async_body
from flowactor.identity import RunId
from flowactor.steps.asyncio_inline import run_asyncio
from flowactor.workflow import StepCall, StepInfo, step_context
from flowactor.workflow.steps.attempt_tasks import AttemptTasks

LIMIT_SECONDS = 60


async def attempt(body):
    """Run an attempt, and return its error or None."""
    tasks = AttemptTasks(LIMIT_SECONDS)
    info = StepInfo("order", RunId("run"), ((), "send", 0), 1, "key", tasks=tasks)
    try:
        with step_context(info):
            await StepCall("send", body, b"\x80", None, "step send").invoke()
    except Exception as error:  # noqa: BLE001  # it is the outcome
        return error
    return None


def start_async_task(body):
    """Start the coroutine of an async task, and return it with the function that stops it."""
    tasks = AttemptTasks(LIMIT_SECONDS)
    info = StepInfo("order", RunId("run"), ((), "send", 0), 1, "key", tasks=tasks, is_plain=True)
    with step_context(info):
        return asyncio.create_task(as_async_body(body())), tasks.stop


def now():
    return asyncio.get_running_loop().time()


async def fail(after=1):
    await asyncio.sleep(after)
    raise ConnectionError("busy")


async def mail(log, seconds=10, cleanup_seconds=2):
    try:
        await asyncio.sleep(seconds)
        log.append("sent")
    finally:
        await asyncio.sleep(cleanup_seconds)
        log.append("closed")


async def with_gather(work):
    await asyncio.gather(fail(), work())


async def with_wait(work):
    tasks = [asyncio.create_task(fail()), asyncio.create_task(work())]
    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
    done.pop().result()


async def with_as_completed(work):
    for result in asyncio.as_completed([fail(), work()]):
        await result


async def with_a_later_error(work):
    await asyncio.gather(with_gather(work), return_exceptions=True)
    raise ConnectionError("some have failed")


async def in_an_awaited_task(work):
    await asyncio.create_task(with_gather(work))


async def in_a_task_group(work):
    async with asyncio.TaskGroup() as group:
        group.create_task(with_gather(work))


async def inside_a_leftover(work):
    await asyncio.gather(fail(), asyncio.wait([asyncio.create_task(work())]))


async def in_nested_gathers(work):
    async def batch():
        await asyncio.wait([asyncio.create_task(work())])

    await asyncio.gather(fail(), asyncio.wait_for(batch(), 100))


async def cancelled_but_not_awaited(work):
    task = asyncio.create_task(work())
    try:
        await fail()
    finally:
        task.cancel()


AWAITING = [
    with_gather,
    with_wait,
    with_as_completed,
    with_a_later_error,
    in_an_awaited_task,
    in_a_task_group,
    inside_a_leftover,
    in_nested_gathers,
    cancelled_but_not_awaited,
]


def own_factory(loop, body, **options):
    return asyncio.Task(body, loop=loop, **options)


FACTORIES = [None, own_factory]
if sys.version_info >= (3, 12):
    FACTORIES.append(asyncio.eager_task_factory)


@pytest.mark.parametrize("factory", FACTORIES)
@pytest.mark.parametrize("body", AWAITING)
async def test_awaited_tasks_end_before_the_failure(autojump_clock, body, factory):
    """They are cancelled once, so their cleanup finishes. The loop gets its factory back."""

    async def main():
        log, loop = [], asyncio.get_running_loop()
        loop.set_task_factory(factory)
        assert await attempt(partial(body, partial(mail, log)))
        assert log == ["closed"]
        assert now() < 4
        assert asyncio.all_tasks() == {asyncio.current_task()}
        assert loop.get_task_factory() is factory

    await run_asyncio(main())


@pytest.mark.parametrize("body", [with_gather, with_wait, in_nested_gathers])
async def test_awaited_tasks_end_before_a_cancellation_returns(autojump_clock, body):
    """A second cancellation does not make the attempt leave them behind."""

    async def main():
        log = []
        running = asyncio.create_task(attempt(partial(body, partial(mail, log))))
        for _ in range(2 if body is with_wait else 1):
            await asyncio.sleep(0.3)
            running.cancel()
        await asyncio.wait([running])
        assert running.cancelled()
        assert log == ["closed"]

    await run_asyncio(main())


async def read_and_ping(log):
    await asyncio.gather(mail(log), asyncio.sleep(10))


@pytest.mark.parametrize("how", ["plainly", "with a callback", "in a shared group", "in a helper"])
async def test_a_task_that_was_merely_started_keeps_running(autojump_clock, how):
    """So do the tasks that it awaits, like those of a client that this attempt has connected."""

    async def main():
        log, background = [], set()

        async def connect():
            create = group.create_task if how == "in a shared group" else asyncio.create_task
            background.add(task := create(read_and_ping(log)))
            if how == "with a callback":
                task.add_done_callback(background.discard)

        async def body():
            await (asyncio.gather(connect()) if how == "in a helper" else connect())
            await asyncio.gather(fail(), asyncio.sleep(30))

        async with asyncio.TaskGroup() as group:
            assert await attempt(body)
            assert now() < 2
            await asyncio.sleep(20)
        assert log == ["sent", "closed"]

    await run_asyncio(main())


async def directly(task):
    await task


async def gathered(task):
    await asyncio.gather(task)


async def shielded(task):
    await asyncio.shield(task)


@pytest.mark.parametrize("wait", [directly, gathered, shielded])
@pytest.mark.parametrize("fails_first", [True, False], ids=["its creator", "the other"])
async def test_a_task_that_two_attempts_share_survives_the_failure_of_one(
    autojump_clock, wait, fails_first
):
    """An example is the refresh of a token, which the first attempt that needs it starts."""

    async def main():
        log, shared = [], []

        async def body(fails):
            if not shared:
                shared.append(asyncio.create_task(mail(log)))
            await (asyncio.gather(fail(), shared[0]) if fails else wait(shared[0]))

        first, second = partial(body, fails_first), partial(body, not fails_first)
        errors = await asyncio.gather(attempt(first), attempt(second))
        assert [bool(error) for error in errors] == [fails_first, not fails_first]
        assert log == ["sent", "closed"]

    await run_asyncio(main())


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("is_creator", [False, True])
@pytest.mark.parametrize("wait", [lambda task: task, asyncio.gather])
async def test_a_cancellation_does_not_spread_to_a_shared_task(
    autojump_clock, wait, is_creator, is_stopped
):
    """The cancelled task ends once the shared one has, and does no further work."""

    async def main():
        cache, log = [], []

        async def use_token(name, delay):
            await asyncio.sleep(delay)
            if not cache:
                cache.append(asyncio.create_task(asyncio.sleep(5, "token")))
            await wait(cache[0])
            log.append(name)

        other = asyncio.create_task(attempt(partial(use_token, "other", 0.5)))
        work = partial(use_token, "ending", 0.25 if is_creator else 0.75)
        if is_stopped:
            task, stop = start_async_task(work)
            await asyncio.sleep(1)
            stop()
            await asyncio.wait([task])
            assert task.cancelled()
        else:
            assert isinstance(await attempt(partial(with_gather, work)), ConnectionError)
        assert await other is None
        assert (cache[0].result(), log) == ("token", ["other"])

    await run_asyncio(main())


async def test_a_stopped_task_cancels_the_task_that_only_it_awaits(autojump_clock):
    """Its own coroutine does not count as other work."""

    async def main():
        log = []

        async def body():
            await asyncio.create_task(mail(log))

        task, stop = start_async_task(body)
        await asyncio.sleep(1)
        stop()
        await asyncio.wait([task])
        assert log == ["closed"]

    await run_asyncio(main())


def test_a_coroutine_that_a_thread_hands_back_belongs_to_the_attempt():
    """``async_to_sync`` does that inside ``sync_to_async``."""

    async def main():
        log, loop = [], asyncio.get_running_loop()

        async def batch():
            await asyncio.gather(mail(log, cleanup_seconds=0), fail(after=0))

        async def body():
            await asyncio.to_thread(
                lambda: asyncio.run_coroutine_threadsafe(batch(), loop).result()
            )

        assert isinstance(await attempt(body), ConnectionError)
        assert log == ["closed"]

    asyncio.run(main())


@pytest.mark.parametrize("is_gathered", [False, True])
def test_a_stopped_task_lasts_as_long_as_its_call_in_a_thread(is_gathered):
    """The node starts the retry once the coroutine has ended, and attempts must not overlap."""

    async def main():
        log, loop = [], asyncio.get_running_loop()
        has_begun, may_end = asyncio.Event(), threading.Event()

        def export():
            loop.call_soon_threadsafe(has_begun.set)
            may_end.wait(LIMIT_SECONDS)
            log.append("exported")

        async def body():
            call = asyncio.to_thread(export)
            await (asyncio.gather(call, asyncio.sleep(100)) if is_gathered else call)
            log.append("continued")

        task, stop = start_async_task(body)
        await has_begun.wait()
        stop()
        ended_early, _ = await asyncio.wait([task], timeout=0.1)
        may_end.set()
        await asyncio.wait([task])
        assert not ended_early
        assert task.cancelled()
        assert log == ["exported"]

    asyncio.run(main())


async def test_a_shielded_task_finishes_before_the_failure(autojump_clock):
    """Neither it nor the tasks that it awaits are cancelled."""

    async def main():
        log = []

        async def protected():
            await asyncio.shield(read_and_ping(log))

        assert await attempt(partial(with_gather, protected))
        assert log == ["sent", "closed"]

    await run_asyncio(main())


async def test_the_wait_ends_at_the_cancel_timeout(autojump_clock, caplog):
    """The attempt still fails with its own error, and a warning names the step."""

    async def main():
        error = await attempt(partial(with_gather, partial(mail, [], cleanup_seconds=100)))
        assert isinstance(error, ConnectionError)
        assert now() == pytest.approx(1 + LIMIT_SECONDS, abs=0.1)
        await asyncio.sleep(100)

    await run_asyncio(main())
    assert "Step send of 'order' has ended, but 1 of the asyncio tasks" in caplog.text


async def test_an_attempt_that_succeeds_cancels_nothing(autojump_clock):
    """It has handled the error, and may want the other tasks to finish."""

    async def main():
        log = []

        async def body():
            with suppress(ConnectionError):
                await with_gather(partial(mail, log))

        assert await attempt(body) is None
        await asyncio.sleep(20)
        assert log == ["sent", "closed"]

    await run_asyncio(main())


async def test_finished_tasks_are_freed_while_the_attempt_runs(autojump_clock):
    """A long attempt may create millions, and they must not wait for the garbage collector."""

    async def body():
        task = asyncio.create_task(asyncio.sleep(1))
        await asyncio.wait([task])
        reference = weakref.ref(task)
        del task
        await asyncio.sleep(1)
        assert reference() is None

    gc.disable()
    try:
        assert await run_asyncio(attempt(body)) is None
    finally:
        gc.enable()


async def test_an_ended_attempt_needs_no_garbage_collector(autojump_clock):
    """A reference cycle for each attempt would slow down every async step."""
    factories = []

    async def body():
        factories.append(weakref.ref(asyncio.get_running_loop().get_task_factory()))

    async def is_freed():
        assert await asyncio.create_task(attempt(body)) is None
        await asyncio.sleep(1)
        return factories[0]() is None

    gc.disable()
    try:
        assert await run_asyncio(is_freed())
    finally:
        gc.enable()


async def test_a_callback_can_be_added_with_a_method_from_before_the_tasks_end(autojump_clock):
    """Another thread does that with ``loop.call_soon_threadsafe(task.add_done_callback, ...)``."""
    ended = []

    async def body():
        task = asyncio.create_task(asyncio.sleep(1))
        add_callback = task.add_done_callback
        await asyncio.sleep(2)
        add_callback(ended.append)
        await asyncio.sleep(1)
        assert ended == [task]

    assert await run_asyncio(attempt(body)) is None
