"""Tasks that an asyncio step starts and does not wait for."""

import asyncio
import threading

import pytest

import flowactor as fa

TASKS = []
CANCELLED = threading.Event()


async def in_background() -> None:
    try:
        await asyncio.Future()
    except asyncio.CancelledError:
        CANCELLED.set()
        raise


@fa.step(loop="asyncio")
async def leave_a_task() -> None:
    TASKS.append(asyncio.create_task(in_background()))


@pytest.mark.long
def test_a_stopping_node_cancels_leftover_tasks(tmp_path):
    """Their cleanup runs while their event loop is still open."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([leave_a_task]), config) as node:
        node.client.execute(leave_a_task.run)
    assert CANCELLED.wait(30)


@pytest.mark.long
def test_an_embedded_node_leaves_the_tasks_of_its_program_alone(tmp_path):
    """The loop belongs to the program, so even a task that a step has started keeps running."""

    async def program() -> None:
        own = asyncio.create_task(asyncio.Event().wait())
        config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
        async with fa.Node(fa.App([leave_a_task]), config) as node:
            await node.client.execute(leave_a_task.run)
        assert TASKS[-1].get_loop() is asyncio.get_running_loop()
        assert not any(task.done() or task.cancelling() for task in (own, TASKS[-1]))

    asyncio.run(program())
    CANCELLED.clear()


@fa.step(loop="asyncio", retry=fa.FAIL_ON_ERROR)
async def fail_in_gather() -> None:
    async def fail() -> None:
        raise ConnectionError("busy")

    await asyncio.gather(asyncio.Event().wait(), fail())


@pytest.mark.long
def test_ending_leftovers_does_not_disturb_other_steps_in_the_programs_loop(tmp_path):
    """If the program then cancels another step, that attempt still does not count."""
    bodies, errors = [], []

    @fa.step(loop="asyncio", retry=fa.FAIL_ON_ERROR)
    async def wait_once() -> int:
        bodies.append(asyncio.current_task())
        if len(bodies) == 1:
            began.set()
            await asyncio.Event().wait()
        return len(bodies)

    async def program() -> int:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
        async with fa.Node(fa.App([fail_in_gather, wait_once]), config) as node:
            other = await node.client.start(wait_once.run)
            await began.wait()
            with pytest.raises(fa.WorkflowFailed, match="busy"):
                await node.client.execute(fail_in_gather.run)
            bodies[0].cancel()
            return await other.result()

    began = asyncio.Event()
    assert asyncio.run(program()) == 2
    assert errors == []
