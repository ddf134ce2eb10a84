"""Bodies in real threads, under the real clock: none of them stops its run, its node, or others."""

import sys
import threading
import time

import pytest
import trio

import flowactor as fa
from flowactor.observability.events import StepAbandoned, StepBlocked, StepFinished

pytestmark = pytest.mark.processes

ONCE = fa.FAIL_ON_ERROR
LONG_SECONDS = 1.5
SHORT_SECONDS = 0.2
SOON_SECONDS = 1.0
"""Less than a body takes that is not waited for, and more than a busy machine needs for a step."""


@fa.step(retry=ONCE)
def thread_of_plain() -> str:
    return threading.current_thread().name


@fa.step(retry=ONCE)
async def thread_of_async() -> str:
    await trio.lowlevel.checkpoint()
    return threading.current_thread().name


@fa.step(retry=ONCE)
def plain_info() -> str:
    return f"{fa.step_info().name} {fa.step_info().attempt}"


@fa.step(retry=ONCE)
async def blocks(seconds: float) -> str:
    time.sleep(seconds)  # noqa: ASYNC251
    return "blocked"


@fa.step(retry=ONCE)
def exits() -> None:
    sys.exit("plain")


@fa.step(retry=ONCE)
async def exits_async() -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(exits_deeper)


async def exits_deeper() -> None:
    await trio.lowlevel.checkpoint()
    raise SystemExit("async")


@fa.step(retry=ONCE)
async def interrupts() -> None:
    raise KeyboardInterrupt


@fa.step(retry=ONCE, start_to_close=SHORT_SECONDS)
async def waits_for_a_thread() -> None:
    await trio.to_thread.run_sync(time.sleep, LONG_SECONDS)


@fa.step(retry=ONCE, start_to_close=SHORT_SECONDS)
async def shields_itself() -> None:
    with trio.CancelScope(shield=True):
        await trio.sleep(LONG_SECONDS)


@fa.step(retry=ONCE, start_to_close=SHORT_SECONDS)
def sleeps() -> None:
    time.sleep(LONG_SECONDS)


@fa.step(retry=ONCE, start_to_close=SHORT_SECONDS)
async def cleans_up() -> str:
    try:
        await trio.sleep_forever()
    except trio.Cancelled:
        return "cleaned up"
    return "never"


@fa.step(retry=ONCE)
def returns_a_coroutine() -> object:
    return exits_deeper()


STEPS = {
    step.name: step
    for step in (
        cleans_up,
        exits,
        exits_async,
        interrupts,
        plain_info,
        returns_a_coroutine,
        shields_itself,
        sleeps,
        thread_of_async,
        thread_of_plain,
        waits_for_a_thread,
    )
}


@fa.workflow
class Calls:
    """One step by its name; the type and the message of its error, if it has one."""

    async def run(self, name: str) -> str:
        try:
            return str(await STEPS[name]())
        except Exception as error:  # noqa: BLE001  # whatever the step raised
            return f"{type(error).__name__}: {error}"


@fa.workflow
class Blocks:
    async def run(self, seconds: float) -> str:
        return await blocks(seconds)


@fa.workflow
class Sleeps:
    """Plain steps at the same time."""

    async def run(self, count: int) -> None:
        async with fa.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(naps)


@fa.step(slots=2)
def naps() -> None:
    time.sleep(SHORT_SECONDS)


APP = fa.App([Blocks, Calls, Sleeps])


@pytest.mark.long
async def test_plain_functions_run_in_threads(node_of, embedded):
    """A plain body never runs in the thread of the node, and knows which step it is."""
    async with node_of(APP, embedded=embedded) as node:
        thread = await node.client.execute(Calls.run, "thread_of_plain")
        assert thread == "flowactor step thread_of_plain"
        assert await node.client.execute(Calls.run, "plain_info") == "plain_info 1"


@pytest.mark.long
async def test_async_functions_share_the_loop_of_an_embedded_node(node_of, embedded):
    """Only there: otherwise they have a loop in a thread of their own."""
    async with node_of(APP, embedded=embedded) as node:
        thread = await node.client.execute(Calls.run, "thread_of_async")
        assert thread.startswith("flowactor steps ") is not embedded
        assert (thread == threading.current_thread().name) is embedded


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "told"),
    [
        ("exits", "NonRetryableError: step exits raised SystemExit: plain"),
        ("exits_async", "NonRetryableError: step exits_async raised BaseExceptionGroup"),
        (
            "returns_a_coroutine",
            "ConfigurationError: step returns_a_coroutine returned a coroutine",
        ),
    ],
)
async def test_a_body_that_ends_the_program_fails_its_step(node_of, embedded, name, told):
    """``sys.exit`` and the like end the step and nothing else."""
    async with node_of(APP, embedded=embedded) as node:
        assert (await node.client.execute(Calls.run, name)).startswith(told)
        assert await node.client.execute(Calls.run, "plain_info") == "plain_info 1"


@pytest.mark.long
async def test_an_interrupt_apart_from_the_main_thread_fails_its_step(node_of):
    """Ctrl-C only reaches the main thread, so what a body raises elsewhere is its own error."""
    async with node_of(APP, embedded=False) as node:
        told = await node.client.execute(Calls.run, "interrupts")
        assert told.startswith("NonRetryableError: step interrupts raised KeyboardInterrupt")


@pytest.mark.long
async def test_an_interrupt_in_the_main_thread_ends_the_program(node_of):
    """It leaves the node as what it is."""
    with pytest.raises(KeyboardInterrupt):
        async with node_of(APP, embedded=True) as node:
            await node.client.execute(Calls.run, "interrupts")


@pytest.mark.long
@pytest.mark.parametrize("name", ["waits_for_a_thread", "shields_itself", "sleeps"])
async def test_a_time_limit_holds_whatever_the_body_does(node_of, events, embedded, name):
    """A body that does not end when its time is up is abandoned: its run goes on at once, and the
    node ends without it.
    """
    async with node_of(APP, embedded=embedded) as node:
        begun = time.monotonic()
        assert (await node.client.execute(Calls.run, name)).startswith("StepTimedOut")
        assert [event.step for event in events if isinstance(event, StepAbandoned)] == [name]
        assert node.steps.slots.taken == 1
    assert time.monotonic() - begun < LONG_SECONDS


@pytest.mark.long
async def test_a_cancelled_body_may_clean_up(node_of, events, embedded):
    """What it returns in time counts, and it is not abandoned."""
    async with node_of(APP, embedded=embedded) as node:
        assert await node.client.execute(Calls.run, "cleans_up") == "cleaned up"
        assert node.steps.slots.taken == 0
    assert not [event for event in events if isinstance(event, StepAbandoned)]


@pytest.mark.long
async def test_blocking_steps_have_loops_of_their_own(node_of, events):
    """Once a step was seen to block, its bodies run beside each other and hold up no other step."""
    async with node_of(APP, embedded=False) as node:
        await node.client.execute(Blocks.run, LONG_SECONDS)
        begun = time.monotonic()
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(node.client.execute, Blocks.run, LONG_SECONDS)
            for _ in range(5):
                asked = time.monotonic()
                await node.client.execute(Calls.run, "thread_of_async")
                assert time.monotonic() - asked < SOON_SECONDS
        assert time.monotonic() - begun < 4 * LONG_SECONDS
    finished = [event for event in events if isinstance(event, StepFinished)]
    assert [event.outcome for event in finished] == ["completed"] * 14


@pytest.mark.long
async def test_blocked_loops_are_left(node_of):
    """Bodies that did not begin yet do not wait for one that blocks their loop."""
    async with node_of(APP, embedded=False) as node, trio.open_nursery() as nursery:
        begun = time.monotonic()
        for _ in range(8):
            nursery.start_soon(node.client.execute, Blocks.run, LONG_SECONDS)
        while node.steps.slots.taken < 8:  # noqa: ASYNC110  # nobody is told
            await trio.sleep(0.01)
        await trio.sleep(SHORT_SECONDS)
        await node.client.execute(Calls.run, "thread_of_async")
        assert time.monotonic() - begun < LONG_SECONDS + SHORT_SECONDS


@pytest.mark.long
async def test_a_step_that_blocks_its_loop_is_named(node_of, events, embedded):
    """Once, with the line of the user's code and for how long it blocked."""
    async with node_of(APP, embedded=embedded) as node:
        for _ in range(2):
            await node.client.execute(Blocks.run, LONG_SECONDS)
        await node.client.execute(Blocks.run, 0.0)
        await trio.sleep(2 * SHORT_SECONDS)  # the watch looks again
    [blocked] = [event for event in events if isinstance(event, StepBlocked)]
    line = blocks.function.__code__.co_firstlineno + 2
    assert (blocked.step, blocked.place) == ("blocks", f"{__file__}:{line}")
    assert 0.5 * LONG_SECONDS < blocked.seconds < 2 * LONG_SECONDS


LIBRARY = (
    """
import time

async def prepare(seconds):
    pause = seconds / 40
"""
    + "    time.sleep(pause)\n" * 40
    + """
async def generate(seconds):
    exec(f"sleep({seconds / 40})\\n" * 40, {"sleep": time.sleep})

async def wait(seconds):
    time.sleep(seconds)
"""
)


@pytest.mark.long
@pytest.mark.parametrize(
    ("function", "is_reported"), [("prepare", False), ("generate", False), ("wait", True)]
)
async def test_an_awaited_library_may_be_slow_if_it_moves(function, is_reported, node_of, events):
    """A library that prepares itself on a busy machine is not the step's fault."""
    library = {"__name__": "library"}
    exec(compile(LIBRARY, "site-packages/library.py", "exec"), library)

    @fa.step
    async def uses_library() -> None:
        await library[function](1.5)

    async with node_of(fa.App([uses_library]), embedded=False) as node:
        await node.client.execute(uses_library.run)
        await trio.sleep(2 * SHORT_SECONDS)  # the watch looks again
    assert any(isinstance(event, StepBlocked) for event in events) == is_reported


@pytest.mark.long
async def test_slots_bound_what_runs_at_once(node_of):
    """With five slots, two steps run at once that take two each."""
    async with node_of(APP, embedded=True, slots=5) as node, trio.open_nursery() as nursery:
        seen = set()

        async def look() -> None:
            while True:
                seen.add(node.steps.slots.taken)
                await trio.sleep(0.01)

        nursery.start_soon(look)
        await node.client.execute(Sleeps.run, 5)
        nursery.cancel_scope.cancel()
    assert max(seen) == 4


async def test_outside_a_workflow_a_plain_step_is_its_function():
    """It is awaited there, too; ``function`` is what was decorated."""
    assert await thread_of_plain() == threading.current_thread().name
    assert thread_of_plain.function() == threading.current_thread().name
    assert isinstance(thread_of_plain, fa.PlainStep)
    assert not isinstance(thread_of_async, fa.PlainStep)
