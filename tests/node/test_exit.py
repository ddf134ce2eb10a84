"""What the end of an embedded node does to running steps: draining, leaving, cancelled tasks."""

import asyncio
import math
import threading
import time
from contextlib import suppress

import anyio
import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.levels import ONLY_FAILURES_COUNT
from tests.cluster.harness import InlineDisk, TrioClock
from tests.cluster.wires import Wires
from tests.released.policies import FAIL_ON_ERROR
from tests.released.recordings import recording
from tests.steps.computing import kills_its_process

pytestmark = pytest.mark.long

attempts: list[int] = []
began = threading.Event()


@pytest.fixture(autouse=True)
def _no_attempts():
    attempts.clear()
    began.clear()


def begin() -> bool:
    """Note an attempt, and return True if it is the first."""
    attempts.append(fa.step_info().attempt)
    began.set()
    return len(attempts) == 1


@fa.step
def plain() -> str:
    begin()
    time.sleep(0.2)
    return "done"


@fa.step
async def waiting(seconds: float) -> str:
    if begin():
        await anyio.sleep(seconds)
    return "done"


@fa.step(retry=FAIL_ON_ERROR)
async def cancelled_once(wraps: bool) -> str:
    try:
        if begin():
            await asyncio.sleep(60)
    except asyncio.CancelledError:
        if wraps:
            raise ConnectionError("the request was aborted") from None
        raise
    return "done"


@fa.step(retry=FAIL_ON_ERROR)
async def cancels_itself() -> None:
    begin()
    asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
    await asyncio.sleep(60)


@fa.step(at_most_once=True)
async def never_twice() -> None:
    begin()
    await asyncio.sleep(60)


@fa.step(retry=fa.RetryPolicy(maximum_attempts=2))
async def hangs_then_fails() -> None:
    if begin():
        await trio.sleep_forever()
    raise ConnectionError("no answer")


@fa.workflow
class Later:
    """Calls its step only after a signal, so that the cluster can be upgraded first."""

    is_released = False

    async def run(self, in_asyncio: bool) -> None:
        await fa.wait_condition(lambda: self.is_released)
        await (cancelled_once(False) if in_asyncio else hangs_then_fails())

    @fa.signal
    def release(self) -> None:
        self.is_released = True


def app(loop="asyncio"):
    steps = [plain, waiting, cancelled_once, cancels_itself, never_twice, kills_its_process]
    return fa.App([*steps, Later], loop=loop)


def config(folder, **settings):
    settings.setdefault("bootstrap", "join" not in settings)
    return fa.NodeConfig(data=folder, listen="127.0.0.1:0", **settings)


async def start(node, step, *args):
    run = await node.client.start(step.run, *args, id="job")
    assert await anyio.to_thread.run_sync(began.wait, 20)
    return run


def result_after_a_restart(folder):
    with fa.sync.Node(app(), config(folder)) as node:
        return node.client.get_handle("job").result(timeout=20)


# -- draining --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("backend", "end"),
    [("asyncio", "cancel"), ("trio", "cancel"), ("asyncio", "drain()"), ("trio", "raise")],
)
def test_a_running_step_finishes_however_the_block_ends(tmp_path, backend, end):
    """Its result is recorded, so it does not run again after the restart."""

    async def main():
        drain = 0 if end == "drain()" else 20
        with anyio.CancelScope() as scope, suppress(KeyError):
            async with fa.Node(app(backend), config(tmp_path, drain=drain)) as node:
                await start(node, waiting, 0.2)
                if end == "raise":
                    raise KeyError
                if end == "cancel":
                    scope.cancel()
                    await anyio.sleep_forever()
                if end == "drain()":
                    async with anyio.create_task_group() as both:
                        both.start_soon(node.drain)
                        both.start_soon(node.drain)
        assert scope.cancelled_caught == (end == "cancel")

    anyio.run(main, backend=backend)
    assert (result_after_a_restart(tmp_path), attempts) == ("done", [1])


@pytest.mark.parametrize("end", ["return", "Ctrl-C", "drain()"])
def test_a_node_without_an_event_loop_drains(tmp_path, end):
    """``fa.sync.Node`` has the same setting and the same method."""
    settings = config(tmp_path, drain=0 if end == "drain()" else 20)
    with suppress(KeyboardInterrupt), fa.sync.Node(app(), settings) as node:
        node.client.start(plain.run, id="job")
        assert began.wait(20)
        if end == "Ctrl-C":
            raise KeyboardInterrupt
        if end == "drain()":
            node.drain()
    assert (result_after_a_restart(tmp_path), attempts) == ("done", [1])


def test_a_node_waits_for_its_steps_by_default(tmp_path, default_waits):
    """The step is recorded, so the next start does not repeat it."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([plain]), config) as node:
        node.client.start(plain.run, id="mail")
        assert began.wait(30)
    with fa.sync.Node(fa.App([plain]), config) as node:
        assert node.client.get_handle("mail").result() == "done"
    assert attempts == [1]


def test_a_drain_ends_at_its_time_limit(tmp_path, caplog):
    """The step is cancelled then, and runs again after the restart."""
    with fa.sync.Node(app(), config(tmp_path, drain=0.05)) as node:
        node.client.start(waiting.run, 60, id="job")
        assert began.wait(20)
        with pytest.raises(fa.DeadlineExceeded, match="still running"):
            node.drain(timeout=0.01)
    assert "still running after a drain of 0.05 s" in caplog.text
    assert (result_after_a_restart(tmp_path), attempts) == ("done", [1, 2])


async def test_a_cancellation_aborts_a_drain(tmp_path):
    """A deadline around the block still holds while the node drains."""
    with trio.CancelScope() as scope:
        async with fa.Node(app("trio"), config(tmp_path, drain=math.inf)) as node:
            await start(node, waiting, math.inf)
            scope.deadline = trio.current_time() + 0.1
    assert scope.cancelled_caught


async def test_a_node_drains_in_simulated_time(tmp_path, autojump_clock):
    """With a mock clock the node runs in the event loop of the test."""
    world = fa.World(clock=TrioClock(), transport=Wires().transport("memory:1"), disk=InlineDisk)
    settings = fa.NodeConfig(
        data=tmp_path, listen="memory:1", bootstrap=True, insecure=True, drain=60
    )
    async with fa.Node(app("trio"), settings, world) as node:
        await node.client.start(waiting.run, 30, id="job")
        await trio.sleep(1)
    assert 30 < trio.current_time() < 60


def test_drain_needs_a_running_node(tmp_path):
    """Before and after the block it raises a clear error."""
    node = fa.sync.Node(app(), config(tmp_path))
    with pytest.raises(fa.CallerError, match="is not running"):
        node.drain()
    with node, pytest.raises(fa.InvalidInput, match="number of seconds"):
        node.drain("1")
    with pytest.raises(fa.CallerError, match="is not running"):
        node.drain()


@pytest.mark.parametrize(
    "setting", [{"drain": -1}, {"drain": True}, {"drain": "30"}, {"drain": math.nan}, {"leave": 1}]
)
def test_wrong_settings_are_refused(tmp_path, setting):
    """The error names the setting."""
    with pytest.raises(fa.ConfigurationError, match=f"{next(iter(setting))} must be"):
        fa.Node(app(), config(tmp_path, **setting))


# -- leaving ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["asyncio", "sync"])
def test_a_node_leaves_its_cluster(tmp_path, caplog, kind):
    """The block ends without an error, and the other node continues. The last one cannot leave."""

    async def join_and_leave(settings):
        async with fa.Node(app(), settings) as node:
            await node.client.execute(waiting.run, 0, id="job")
        return node

    with fa.sync.Node(app(), config(tmp_path / "1", leave=True)) as last:
        settings = config(tmp_path / "2", join=(last.address,), leave=True, drain=5)
        if kind == "sync":
            with fa.sync.Node(app(), settings) as node:
                node.client.execute(waiting.run, 0, id="job")
        else:
            node = asyncio.run(join_and_leave(settings))
        assert node.leave_error is None
        assert last.client.execute(waiting.run, 0, id="another", timeout=20) == "done"
        with pytest.raises(fa.FlowactorError), fa.sync.Node(app(), settings):
            pass
    assert isinstance(last.leave_error, fa.FlowactorError)
    assert "node 1 has not left its cluster" in caplog.text


# -- cancelled tasks -------------------------------------------------------------------------------


def cancel_all_tasks(folder, step, *args):
    """Shut down as many asyncio programs do: cancel all other tasks, wait for them, clean up."""

    async def main():
        async with fa.Node(app(), config(folder)) as node:
            await start(node, step, *args)
            others = asyncio.all_tasks() - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)
            await asyncio.sleep(0.2)

    asyncio.run(main())


@pytest.mark.parametrize("wraps", [False, True])
def test_cancelling_all_tasks_does_not_use_up_an_attempt(tmp_path, wraps):
    """That holds also if the body turns the cancellation into another error."""
    cancel_all_tasks(tmp_path, cancelled_once, wraps)
    assert (result_after_a_restart(tmp_path), attempts) == ("done", [1, 2])


@recording(app("trio"), level=ONLY_FAILURES_COUNT - 1)
async def jobs_that_count_every_attempt(nodes):
    await nodes.client(1).start(Later.run, True, id="old-once")
    await nodes.client(1).start(Later.run, False, id="old")


def test_cancelling_all_tasks_uses_up_an_attempt_of_an_older_run(tmp_path):
    """The run keeps its rules although the cluster was upgraded."""
    settings = evolve(config(tmp_path), data=jobs_that_count_every_attempt.unpack(tmp_path))

    async def main():
        async with fa.Node(app(), settings) as node:
            await node.client.execute(plain.run)  # starts only when the level has risen
            attempts.clear()
            began.clear()
            run = node.client.get_handle("old-once")
            await run.signal("release")
            assert await anyio.to_thread.run_sync(began.wait, 20)
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            await run.result(timeout=20)

    with pytest.raises(fa.WorkflowFailed, match="cancelled its task"):
        asyncio.run(main())


@pytest.mark.parametrize(("name", "expected"), [("old", [1, 2]), ("new", [1, 2, 3])])
async def test_a_restart_uses_up_an_attempt_only_in_an_older_run(
    tmp_path, autojump_clock, name, expected
):
    """What counts is the level at which the run started, not the current level of the cluster."""
    async with jobs_that_count_every_attempt.upgraded(tmp_path) as nodes:
        await nodes.client(1).start(Later.run, False, id="new")
        await nodes.client(1).get_handle(name).signal("release")
        await nodes.until(began.is_set)
        await nodes.stop(1)
        await nodes.start(1)
        await nodes.client(1).get_handle(name).wait()
    assert attempts == expected


def test_steps_use_the_task_factory_of_the_program(tmp_path):
    """Monitoring tools install one, and may wrap the coroutine. A shutdown is still recognized."""
    made = []

    async def traced(body):
        return await body

    def factory(loop, body, **options):
        made.append(asyncio.Task(traced(body), loop=loop, **options))
        return made[-1]

    async def main():
        asyncio.get_running_loop().set_task_factory(factory)
        async with fa.Node(app(), config(tmp_path)) as node:
            run = await start(node, cancelled_once, False)
            (task,) = asyncio.all_tasks() - {asyncio.current_task()}
            assert task in made
            task.cancel()
            return await run.result(timeout=20)

    assert (asyncio.run(main()), attempts) == ("done", [1, 2])


def test_cancelling_all_tasks_interrupts_an_at_most_once_step(tmp_path):
    """Its outcome is unknown."""
    cancel_all_tasks(tmp_path, never_twice)
    with pytest.raises(fa.WorkflowFailed, match="StepOutcomeUnknown"):
        result_after_a_restart(tmp_path)
    assert attempts == [1]


def test_a_body_that_cancels_its_own_task_uses_up_an_attempt(tmp_path):
    """Otherwise it would be retried without a limit."""

    async def main():
        async with fa.Node(app(), config(tmp_path)) as node:
            await node.client.execute(cancels_itself.run, timeout=20)

    with pytest.raises(fa.WorkflowFailed, match="cancelled its task"):
        asyncio.run(main())
    assert attempts == [1]


def test_a_process_that_dies_interrupts_an_at_most_once_step(tmp_path):
    """Its outcome is unknown, and no other process starts it."""
    starts = tmp_path / "starts"
    with (
        fa.sync.Node(app(), config(tmp_path / "node")) as node,
        pytest.raises(fa.WorkflowFailed, match="StepOutcomeUnknown"),
    ):
        node.client.execute(kills_its_process.run, str(starts))
    assert starts.read_text() == "x"
