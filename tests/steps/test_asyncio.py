"""Steps written for asyncio: in real loops of the node, and in virtual time."""

import asyncio
import os
import sys
import time
from contextlib import asynccontextmanager

import pytest
import sniffio
import trio
from click.testing import CliRunner

import flowactor as fa
from flowactor.cli import main
from flowactor.observability.events import StepAbandoned, StepBlocked
from flowactor.steps import early_asyncio_loop
from tests.cluster.harness import cluster

pytestmark = pytest.mark.processes

ONCE = fa.FAIL_ON_ERROR
LONG_SECONDS = 1.5


async def deeper() -> None:
    await asyncio.sleep(0)
    sys.exit("deeper")


@fa.step(retry=ONCE)
async def library() -> list[str]:
    await asyncio.sleep(0.01)
    return [sniffio.current_async_library(), fa.step_info().name]


@fa.step(retry=ONCE)
def plain_library() -> None:
    asyncio.get_event_loop()


@fa.step(retry=ONCE)
async def trio_library() -> None:
    await trio.sleep(0.01)


@fa.step(retry=ONCE, loop="trio")
async def in_trio() -> str:
    await trio.sleep(0.01)
    return sniffio.current_async_library()


@fa.step(retry=ONCE)
async def gathers() -> list[int]:
    async def one(number: int) -> int:
        await asyncio.sleep(0.1 * number)
        return number

    return list(await asyncio.gather(*map(one, range(3))))


@fa.step(retry=ONCE)
async def exits() -> None:
    await asyncio.create_task(deeper())


@fa.step(retry=ONCE, start_to_close=0.2)
async def sleeps() -> None:
    await asyncio.sleep(LONG_SECONDS)


@fa.step(retry=ONCE, start_to_close=0.2)
async def refuses() -> None:
    for _ in range(10):
        try:
            await asyncio.sleep(LONG_SECONDS / 10)
        except asyncio.CancelledError:
            continue


@fa.step(retry=ONCE)
async def blocks() -> None:
    time.sleep(LONG_SECONDS)  # noqa: ASYNC251


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01))
async def cancelled_by_a_library() -> int:
    if fa.step_info().attempt == 1:
        asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
        await asyncio.sleep(LONG_SECONDS)
    return fa.step_info().attempt


LOOPS: list[asyncio.AbstractEventLoop] = []
"""The running loop of each step body and lifespan that has noted it."""


@fa.step(retry=ONCE)
async def notes_its_loop() -> bool:
    LOOPS.append(asyncio.get_running_loop())
    return fa.resources(list) == ["open"]


@fa.step(retry=ONCE)
async def cancels_other_tasks() -> None:
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()


@asynccontextmanager
async def lifespan():
    LOOPS.append(asyncio.get_running_loop())
    state = ["open"]
    try:
        yield state
    finally:
        state.clear()


STEPS = {step.name: step for step in (blocks, exits, gathers, in_trio, library, refuses, sleeps)}


@fa.workflow
class Calls:
    async def run(self, name: str) -> str:
        try:
            return str(await STEPS[name]())
        except Exception as error:  # noqa: BLE001  # whatever the step raised
            return f"{type(error).__name__}: {error}"


@fa.workflow
class Gathers:
    async def run(self) -> list[int]:
        return await gathers()


APP = fa.App([Calls], loop="asyncio")
SIMULATED = fa.App([Gathers], loop="asyncio")
ANSWERS = {
    "exits": "NonRetryableError: step exits raised SystemExit: deeper",
    "gathers": "[0, 1, 2]",
    "in_trio": "trio",
    "library": "['asyncio', 'library']",
}


@pytest.mark.long
async def test_async_steps_run_in_asyncio(node_of, embedded):
    """The App names the library, and a step may name another. ``sys.exit`` ends only its step."""
    async with node_of(APP, embedded=embedded) as node:
        for name, answer in ANSWERS.items():
            assert await node.client.execute(Calls.run, name) == answer


@pytest.mark.long
@pytest.mark.parametrize(
    ("step", "loop"), [(library, "asyncio"), (plain_library, "asyncio"), (trio_library, "trio")]
)
async def test_a_missing_event_loop_is_explained(node_of, step, loop):
    """An async step written for the other library fails with the way to declare it."""
    app = fa.App([step], loop="trio" if loop == "asyncio" else "asyncio")
    async with node_of(app, embedded=True) as node:
        with pytest.raises(fa.WorkflowFailed) as caught:
            await node.client.execute(step.run)
    [note] = caught.value.__cause__.__notes__
    assert f'@fa.step(loop="{loop}")' in note


@pytest.mark.long
async def test_a_step_whose_task_other_code_cancels_is_tried_again(node_of):
    """The node has not cancelled it, so the run still waits for an outcome."""
    async with node_of(fa.App([cancelled_by_a_library], loop="asyncio"), embedded=False) as node:
        run = await node.client.start(cancelled_by_a_library.run)
        assert await run.result(timeout=20) == 2


@pytest.mark.long
async def test_time_limits_hold_in_asyncio(node_of, events):
    """A body is cancelled when its time is up, and abandoned if it does not end."""
    async with node_of(APP, embedded=True) as node:
        assert (await node.client.execute(Calls.run, "sleeps")).startswith("StepTimedOut")
        assert node.steps.slots.taken == 0
        begun = time.monotonic()
        assert (await node.client.execute(Calls.run, "refuses")).startswith("StepTimedOut")
        assert time.monotonic() - begun < LONG_SECONDS
        assert node.steps.slots.taken == 1
    assert [event.step for event in events if isinstance(event, StepAbandoned)] == ["refuses"]


@pytest.mark.long
async def test_a_blocking_step_delays_only_asyncio_steps(node_of, events):
    """Asyncio steps wait for the one loop, Trio steps do not, and the blocking line is named."""
    LOOPS.clear()
    app = fa.App([Calls, notes_its_loop], loop="asyncio", lifespan=lifespan)
    async with node_of(app, embedded=False) as node:
        blocking = await node.client.start(Calls.run, "blocks")
        await trio.sleep(0.2)
        waiting = await node.client.start(notes_its_loop.run)
        assert await node.client.execute(Calls.run, "in_trio") == "trio"
        assert len(LOOPS) == 1
        await blocking.result()
        assert await waiting.result()
        assert await node.client.execute(notes_its_loop.run)
        await trio.sleep(0.5)  # the watch looks again
    assert [LOOPS[0]] * 3 == LOOPS
    [blocked] = [event for event in events if isinstance(event, StepBlocked)]
    assert blocked.place == f"{__file__}:{blocks.function.__code__.co_firstlineno + 2}"


@pytest.mark.long
async def test_the_loop_survives_a_step_that_cancels_all_tasks(node_of):
    """The lifespan is entered again in the same loop, before the next step begins."""
    LOOPS.clear()
    app = fa.App([cancels_other_tasks, notes_its_loop], loop="asyncio", lifespan=lifespan)
    async with node_of(app, embedded=False) as node:
        await node.client.execute(cancels_other_tasks.run)
        assert await node.client.execute(notes_its_loop.run)
    assert [LOOPS[0]] * 3 == LOOPS


@pytest.mark.long
async def test_steps_run_in_the_loop_that_was_current_at_import(node_of):
    """A client that keeps the result of ``get_event_loop()`` at module level works in steps."""
    LOOPS.clear()
    with early_asyncio_loop():
        at_import = asyncio.get_event_loop()
        app = fa.App([notes_its_loop], loop="asyncio", lifespan=lifespan)
        async with node_of(app, embedded=False) as node:
            await node.client.execute(notes_its_loop.run)
    assert [at_import] * 2 == LOOPS


async def test_an_asyncio_lifespan_that_fails_ends_the_start(node_of):
    """The node raises the error instead of waiting for its resources."""

    @asynccontextmanager
    async def fails():
        raise LookupError("no database")
        yield

    with pytest.raises(LookupError, match="no database"), trio.fail_after(20):
        async with node_of(fa.App([Calls], loop="asyncio", lifespan=fails), embedded=False):
            pass


@pytest.mark.long
@pytest.mark.parametrize("name", ANSWERS)
async def test_steps_of_asyncio_run_in_virtual_time(tmp_path, autojump_clock, name):
    """Under a mock clock they run in the loop of the node, and no real time passes."""
    async with cluster(tmp_path, APP, 1) as c:
        assert await c.client(1).execute(Calls.run, name) == ANSWERS[name]


async def test_a_time_limit_holds_in_virtual_time(tmp_path, autojump_clock):
    """The body is cancelled, too."""
    async with cluster(tmp_path, APP, 1) as c:
        assert (await c.client(1).execute(Calls.run, "sleeps")).startswith("StepTimedOut")


@pytest.mark.long
def test_steps_of_asyncio_run_in_a_simulation(monkeypatch):
    """``simulate`` runs them as the node would."""
    monkeypatch.setitem(os.environ, "PYTHONHASHSEED", "0")  # else the process would start again
    ended = CliRunner().invoke(main, ["simulate", f"{__name__}:SIMULATED", "--seeds", "2"])
    assert ended.exit_code == 0, ended.output
    assert "2 of 2 seeds passed" in ended.output
