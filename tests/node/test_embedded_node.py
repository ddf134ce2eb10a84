"""A node in a program of Trio or asyncio, which shares its event loop with steps."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from contextvars import ContextVar

import pytest
import sniffio
import trio

import flowactor as fa
from flowactor.observability.events import NodeStarted, NodeStopped
from flowactor.transport.addresses import is_loopback

ONCE = fa.FAIL_ON_ERROR
SLEEPS = {"trio": trio.sleep, "asyncio": asyncio.sleep}
TENANT: ContextVar[str] = ContextVar("TENANT", default="nobody")
BELLS: dict[str, trio.Event | asyncio.Event] = {}


@fa.step(retry=ONCE)
async def rings() -> str:
    BELLS["rung"].set()
    await BELLS["heard"].wait()
    return f"{sniffio.current_async_library()} {threading.current_thread().name} {TENANT.get()}"


@fa.step(retry=ONCE)
def tenant() -> str:
    return TENANT.get()


@fa.step
async def library() -> str:
    """Of a loop that may be closed meanwhile."""
    name = sniffio.current_async_library()
    await SLEEPS[name](0.3)
    return f"{name} {fa.step_info().attempt}"


@fa.workflow
class Rings:
    async def run(self) -> list[str]:
        return [await rings(), await tenant()]


@fa.workflow
class Library:
    async def run(self) -> str:
        return await library()


def run(loop, main) -> None:
    if loop == "trio":
        trio.run(main)
    else:
        asyncio.run(main())


@pytest.fixture
def node_for(tmp_path):
    """A node that is a cluster of one, for programs of this library."""

    def make(loop: str, on_event=lambda _: None) -> fa.Node:
        config = fa.NodeConfig(
            data=tmp_path, listen="127.0.0.1:0", bootstrap=True, on_event=on_event
        )
        return fa.Node(fa.App([Library, Rings], loop=loop), config)

    return make


@pytest.mark.long
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_steps_share_the_program(node_for, loop):
    """Its event loop, with events in it, and its context variables. Events of the node come there,
    too.
    """
    threads = {}

    def hear(event) -> None:
        threads[type(event)] = threading.current_thread()

    async def main() -> None:
        TENANT.set("acme")
        event = trio.Event if loop == "trio" else asyncio.Event
        BELLS.update(rung=event(), heard=event())
        async with node_for(loop, hear) as node:
            assert is_loopback(node.address)
            run = await node.client.start(Rings.run)
            await BELLS["rung"].wait()
            BELLS["heard"].set()
            assert await run.result() == [f"{loop} MainThread acme", "acme"]
            kinds = [event.kind async for event in run.events()]
            assert kinds[-1] == "completed"

    run(loop, main)
    assert {threads[NodeStarted], threads[NodeStopped]} == {threading.main_thread()}


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_a_node_that_fails_ends_its_block(node_for, loop):
    """With the reason of the node, and nothing else."""

    async def fail(sender) -> None:
        node._assembly.failure.fail(fa.StorageError("the disk is gone"))

    async def main() -> None:
        async with node:
            await node.client._sender.run(fail)
            await SLEEPS[loop](30)

    node = node_for(loop)
    begun = time.monotonic()
    with pytest.raises(fa.StorageError, match="the disk is gone"):
        run(loop, main)
    assert time.monotonic() - begun < 20


@pytest.mark.long
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_a_local_cluster_serves_both_libraries(tmp_path, loop):
    """Its nodes share a thread, and steps the event loop of the program."""

    async def main() -> None:
        app = fa.App([Library], loop=loop)
        async with fa.local_cluster(app, data=tmp_path) as nodes:
            for node in nodes:
                assert await node.client.execute(Library.run) == f"{loop} 1"
            time.sleep(2)  # noqa: ASYNC251  # the nodes do not notice
            assert {view.state for view in (await nodes[0].client.status()).nodes} == {"member"}

    run(loop, main)


@pytest.mark.long
def test_a_node_outlives_the_loop_of_its_program(node_for):
    """A step that ran there is tried again in a loop of the node."""
    node = node_for("asyncio")
    with asyncio.Runner() as first:
        first.run(node.__aenter__())
        run = first.run(node.client.start(Library.run))
        first.run(asyncio.sleep(0.1))
    with asyncio.Runner() as second:
        assert second.run(run.result(timeout=20)) == "asyncio 2"
        assert second.run(node.client.execute(Library.run)) == "asyncio 1"
        second.run(node.__aexit__(None, None, None))


PROGRAM = """
import asyncio, sys, tempfile
from pathlib import Path

import trio

import flowactor as fa


@fa.workflow
class Waits:
    async def run(self) -> None:
        await fa.sleep_forever()


async def main() -> None:
    with tempfile.TemporaryDirectory() as data:
        config = fa.NodeConfig(data=Path(data), listen="127.0.0.1:0", bootstrap=True)
        async with fa.Node(fa.App([Waits]), config) as node:
            run = await node.client.start(Waits.run)
            try:
                print("waiting", flush=True)
                await run.result()
            finally:
                print("interrupted", flush=True)


if sys.argv[1] == "trio":
    trio.run(main)
else:
    asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_ctrl_c_ends_the_program(loop):
    """While it waits for a run: the node is left, and Python says what it always says."""
    command = [sys.executable, "-c", PROGRAM, loop]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout.readline() == "waiting\n"
        process.send_signal(signal.SIGINT)
        output, errors = process.communicate(timeout=30)
    assert output == "interrupted\n"
    assert errors.rstrip().endswith("KeyboardInterrupt")
    assert process.returncode == -signal.SIGINT
