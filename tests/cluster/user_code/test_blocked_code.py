"""Code of workflows that blocks, loops or exits, on one node with real threads. Other runs go on,
and the run in question can still be handled.
"""

import time
from functools import partial

import pytest
import trio

import flowactor as fa
from flowactor.machine.notices import OwnerChanged
from flowactor.machine.replies import RunStatus
from flowactor.observability.events import ActorFailed, WorkflowBlocked
from tests.cluster.user_code import careless
from tests.cluster.user_code.careless import BLOCKED_SECONDS, Careless, Quick, app
from tests.processes.outside import moment

pytestmark = pytest.mark.processes
LONG = pytest.mark.long

SOON_SECONDS = 3.0
"""Less than the code blocks, and more than a busy machine needs for a run."""
LIMITS = {"code_seconds": 30.0, "code_cpu_seconds": 0.5}
"""For code that never ends."""
PATIENCE_SECONDS = 30


async def assert_serves(node: fa.Node) -> None:
    """Other runs are served soon."""
    for _ in range(3):
        begun = time.monotonic()
        assert await node.client.execute(Quick.run) == 2
        assert time.monotonic() - begun < SOON_SECONDS


async def parked(run: fa.WorkflowHandle) -> str:
    """Wait until the run is parked, and return the reason."""
    with trio.fail_after(PATIENCE_SECONDS):
        while (view := await run.describe()).status is not RunStatus.PARKED:
            await moment(0.05)
    return view.reason


@pytest.mark.long
async def test_blocking_workflows_hold_up_nobody(node_of, events):
    """Many runs block at the same time. Each one ends, nobody waits for them, and none of them
    changes its owner.
    """
    async with node_of(app, embedded=False) as node:
        await node.client.execute(Quick.run)
        begun = time.monotonic()
        runs = [await node.client.start(Careless.run, "blocks") for _ in range(20)]
        await assert_serves(node)
        for run in runs:
            await run.signal(Careless.go_on, "at once")
            assert await run.result() == "done"
        assert time.monotonic() - begun < 4 * BLOCKED_SECONDS
    assert not [event for event in events if isinstance(event, OwnerChanged) and event.epoch > 1]
    blocked = [event for event in events if isinstance(event, WorkflowBlocked)]
    assert len(blocked) == 1, "each line is reported once"
    assert blocked[0].place.startswith(careless.__file__)


@pytest.mark.long
@pytest.mark.parametrize("how", [pytest.param("loops", marks=LONG), "resists"])
async def test_endless_workflow_is_parked(node_of, events, how, request):
    """A loop without any await is given up, even if it catches the interruption. The run is tried
    again from its history, and then parked with the line. It can be terminated.
    """
    careless.RELEASED.clear()
    request.addfinalizer(careless.RELEASED.set)  # otherwise its threads slow down all later tests
    async with node_of(app, embedded=False, **LIMITS) as node:
        run = await node.client.start(Careless.run, "")
        await run.signal(Careless.go_on, how)
        await assert_serves(node)
        assert f"{careless.__file__}:" in await parked(run)
        await run.terminate("enough")
        assert (await run.describe()).status is RunStatus.TERMINATED
        await assert_serves(node)
    assert not [event for event in events if isinstance(event, ActorFailed)]


@pytest.mark.long
async def test_many_loops_hold_up_nobody(node_of, events):
    """More runs loop than threads may compute. Others are served, and each of them goes on once its
    loop ends.
    """
    careless.RELEASED.clear()
    async with node_of(app, embedded=False) as node:
        runs = [await node.client.start(Careless.run, "spins") for _ in range(12)]
        with trio.fail_after(PATIENCE_SECONDS / 2):
            await node.client.execute(Quick.run)
        await assert_serves(node)
        careless.RELEASED.set()
        for run in runs:
            await run.signal(Careless.go_on, "at once")
            assert await run.result(timeout=PATIENCE_SECONDS) == "done"
    assert not [event for event in events if isinstance(event, ActorFailed)]


@pytest.mark.long
async def test_looping_run_can_be_terminated(node_of):
    """Signals, cancellation and termination are accepted while the code loops."""
    async with node_of(app, embedded=False) as node:
        run = await node.client.start(Careless.run, "loops")
        with trio.fail_after(2 * SOON_SECONDS):
            await run.signal(Careless.go_on, "later")
            await run.cancel("please")
            await run.terminate("enough")
        with pytest.raises(fa.WorkflowTerminated, match="enough"):
            await run.result()
        await assert_serves(node)


@pytest.mark.long
@pytest.mark.parametrize("how", [pytest.param("blocks", marks=LONG), "exits", "loops"])
async def test_query_holds_up_nobody(node_of, how):
    """A query that misbehaves is at most an error for its caller. The run goes on."""
    async with node_of(app, embedded=False, **LIMITS) as node:
        run = await node.client.start(Careless.run, "")
        async with trio.open_nursery() as nursery:

            async def ask() -> None:
                if how == "blocks":
                    assert await run.query(Careless.ask, how) == "answered"
                    return
                with pytest.raises(fa.QueryFailed, match=r"SystemExit: 7|did not await"):
                    await run.query(Careless.ask, how)

            nursery.start_soon(ask)
            await assert_serves(node)
        assert await run.query(Careless.ask, "") == "answered"
        await run.signal(Careless.go_on, "at once")
        assert await run.result() == "done"


@pytest.mark.long
@pytest.mark.parametrize("how", ["blocks", "exits", pytest.param("loops", marks=LONG)])
async def test_payload_class_holds_up_nobody(node_of, how):
    """The class of an argument misbehaves when the node checks the request."""
    async with node_of(app, embedded=False, **LIMITS) as node:
        run = await node.client.start(Careless.run, "")
        async with trio.open_nursery() as nursery:

            async def send() -> None:
                # As JSON, so that this process does not create the object as a client.
                signal = partial(run.signal_json, "take", f'{{"how": "{how}"}}')
                if how == "blocks":
                    await signal()
                    return
                with pytest.raises(fa.FlowactorError, match=r"SystemExit: 7|did not await"):
                    await signal()

            nursery.start_soon(send)
            await assert_serves(node)
        await run.terminate("enough")
        await assert_serves(node)


@pytest.mark.long
async def test_code_that_waits_in_c_slows_down_nobody(node_of):
    """Nothing can interrupt a thread that waits for a lock. It is abandoned, and other runs, whose
    first activations are watched by a profile function, go on as before.
    """
    async with node_of(app, embedded=True, code_seconds=1.0) as node:
        run = await node.client.start(Careless.run, "locks")
        assert f"{careless.__file__}:" in await parked(run)
        await assert_serves(node)
        await run.terminate("enough")


@pytest.mark.long
async def test_interrupt_in_workflow_code_fails_the_run(node_of):
    """``KeyboardInterrupt`` means the process only if Ctrl-C has raised it."""
    async with node_of(app, embedded=True) as node:
        with pytest.raises(fa.WorkflowFailed, match="KeyboardInterrupt"):
            await node.client.execute(Careless.run, "interrupts")
        await assert_serves(node)
