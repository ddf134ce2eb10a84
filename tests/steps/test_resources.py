"""What steps share: opened and closed with the node, in the event loop of the async steps."""

import asyncio
from contextlib import asynccontextmanager

import pytest
import sniffio
import trio
from attrs import define, field

import flowactor as fa
from tests.cluster.harness import cluster

ONCE = fa.FAIL_ON_ERROR


@define
class Pool:
    """Bound to the event loop that opened it, as most pools are."""

    library: str
    lock: trio.Lock | asyncio.Lock
    is_open: bool = True
    users: list[str] = field(factory=list)


POOLS: list[Pool] = []


@asynccontextmanager
async def lifespan():
    library = sniffio.current_async_library()
    pool = Pool(library, trio.Lock() if library == "trio" else asyncio.Lock())
    POOLS.append(pool)
    async with pool.lock:
        yield pool
    pool.is_open = False


@fa.step(retry=ONCE)
async def shares() -> str:
    pool = fa.resources(Pool)
    pool.users.append("async")
    return f"{pool.library} {pool.is_open} {pool.lock.locked()}"


@fa.step(retry=ONCE)
def shares_plainly() -> bool:
    fa.resources(Pool).users.append("plain")
    return fa.resources(Pool).is_open


@fa.step(retry=ONCE, process=True)
def has_none() -> str:
    return str(fa.resources(Pool))


@fa.step(retry=ONCE)
async def wants_another() -> None:
    fa.resources(dict)


@fa.workflow
class Shares:
    async def run(self) -> list[object]:
        return [await shares(), await shares_plainly()]


@pytest.fixture(autouse=True)
def pools():
    """Those that the test has opened."""
    POOLS.clear()
    return POOLS


@pytest.mark.long
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
async def test_steps_share_resources(node_of, embedded, loop, pools):
    """Async ones and plain ones get the same. They are closed when the node has ended."""
    app = fa.App([Shares], loop=loop, lifespan=lifespan)
    async with node_of(app, embedded=embedded) as node:
        for _ in range(2):
            assert await node.client.execute(Shares.run) == [f"{loop} True True", True]
    [pool] = pools
    assert pool.users == ["async", "plain"] * 2
    assert not pool.is_open


@pytest.mark.long
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
async def test_simulated_steps_have_resources(tmp_path, autojump_clock, loop, pools):
    """Each node has its own, in virtual time."""
    app = fa.App([Shares], loop=loop, lifespan=lifespan)
    async with cluster(tmp_path, app, 3) as c:
        assert await c.client(1).execute(Shares.run) == [f"{loop} True True", True]
    assert len(pools) == 3
    assert not any(pool.is_open for pool in pools)


async def test_a_lifespan_that_fails_ends_the_start(node_of, embedded):
    """With its own error."""

    @asynccontextmanager
    async def fails():
        raise LookupError("no database")
        yield

    with pytest.raises(LookupError, match="no database"):
        async with node_of(fa.App([Shares], lifespan=fails), embedded=embedded):
            raise AssertionError("the node has started")


@pytest.mark.long
async def test_missing_resources_are_named(node_of):
    """Outside of steps, of another type, and in a worker process there are none."""
    app = fa.App([has_none, wants_another], lifespan=lifespan)
    async with node_of(app, embedded=True) as node:
        with pytest.raises(fa.WorkflowMisuse, match="only in the body of a step"):
            fa.resources(Pool)
        for step, told in [(wants_another, "yields Pool"), (has_none, "process=True cannot")]:
            with pytest.raises(fa.WorkflowFailed, match=told):
                await node.client.execute(step.run)
    with pytest.raises(fa.ConfigurationError, match="do not call it"):
        fa.App([Shares], lifespan=lifespan())


@pytest.mark.long
async def test_a_step_is_a_run_by_itself(node_of, embedded):
    """It has the name, the arguments and the result of the step, if the App lists it."""
    async with node_of(fa.App([double]), embedded=embedded) as node:
        run = await node.client.start(double.run, 7)
        assert await run.result() == 14
        assert await node.client.execute(double.run, 7, 3) == 21
        assert (await run.describe()).workflow_type == "double"
        with pytest.raises(fa.InvalidInput, match="expected int"):
            await node.client.start(double.run, "seven")
        with pytest.raises(fa.InvalidInput, match=r"start double\.run"):
            await node.client.start(double, 7)
        with pytest.raises(fa.UnknownWorkflowType, match="shares"):
            await node.client.start(shares.run)


@fa.step
def double(value: int, factor: int = 2) -> int:

    return factor * value
