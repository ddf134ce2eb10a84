"""Runs that a mismatch or a missing version has parked continue once a node has matching code."""

import pytest
import trio

import flowactor as fa
from flowactor.levels import PARKED_RUNS_RECOVER
from flowactor.machine.notices import RunParked
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.workflows import Chain, gated
from tests.released.recordings import recording


def order(first: str, standby="warm") -> fa.App:
    @fa.workflow(name="Order", standby=standby)
    class Order:
        async def run(self) -> str:
            return await gated(first) + await gated("ship")

    return fa.App([Order])


def cart(first: str, count: type = int) -> fa.App:
    @fa.actor(name="Cart")
    class Cart:
        items: count = count()

        @fa.update
        def add(self) -> int:
            self.items += 1
            return self.items

        @fa.update
        async def buy(self) -> str:
            return await gated(first) + await gated("ship")

    return fa.App([Cart])


GOOD, BAD = order("pack"), order("weigh")


async def deploy(c, app: fa.App, *numbers: int) -> None:
    """Restart nodes one after another, and give each a few seconds to act."""
    for number in numbers or c.running:
        await c.stop(number)
        await c.start(number, app=app)
        await c.settle()
        await trio.sleep(3)


async def shipping(c, *names: str) -> None:
    OUTSIDE.open("pack")
    for name in names or ("order",):
        await c.client(1).start("Order", id=name)
    await c.until(lambda: OUTSIDE.count("ship") >= len(names or "1"))


async def status(c, name: str = "order") -> fa.RunStatus:
    return (await c.client(c.running[0]).get_handle(name).describe()).status


async def parkings(c, name: str = "order") -> int:
    events = await c.client(c.running[0]).get_handle(name).history()
    return sum(event.kind == "parked" and "registered" not in event.detail for event in events)


async def finish(c, name: str = "order") -> None:
    OUTSIDE.open("ship")
    handle = c.client(c.running[0]).get_handle(name, result_type=str)
    assert await handle.result(timeout=5) == "packship"
    assert not OUTSIDE.count("weigh")


async def test_reverting_a_bad_edit_is_enough(tmp_path, autojump_clock):
    """A restart with the same bad code leaves the run alone, and one with the old code ends it."""
    async with cluster(tmp_path, GOOD, 1) as c:
        await shipping(c)
        await deploy(c, BAD)
        await deploy(c, BAD)
        assert (await status(c), await parkings(c)) == (fa.RunStatus.PARKED, 1)
        await deploy(c, GOOD)
        await finish(c)
        assert OUTSIDE.count("pack") == 1


@pytest.mark.long
@pytest.mark.parametrize("standby", ["warm", "cold"])
async def test_a_rolling_revert(tmp_path, autojump_clock, standby):
    """The first node with the old code takes the run, and the others never get it back."""
    async with cluster(tmp_path, order("pack", standby)) as c:
        await shipping(c)
        await deploy(c, order("weigh", standby))
        parked = await parkings(c)
        assert await status(c) is fa.RunStatus.PARKED
        assert 1 <= parked <= 3, "at most once for each process with the bad code"
        await trio.sleep(60)
        assert await parkings(c) == parked
        for number in (3, 1, 2):
            await deploy(c, order("pack", standby), number)
            view = await c.client(1).get_handle("order").describe()
            assert (view.status, view.owner) == (fa.RunStatus.RUNNING, 3)
        assert await parkings(c) == parked
        await finish(c)
        await c.converge()


@pytest.mark.long
async def test_a_node_that_is_already_running_takes_over(tmp_path, autojump_clock):
    """A run that fails over to the only node with bad code moves on to a node with good code."""
    async with cluster(tmp_path, {1: GOOD, 2: BAD, 3: GOOD}) as c:
        await shipping(c)
        c.kill(1)
        await c.until(lambda: c.seen(RunParked, 3))
        await finish(c)
        assert await parkings(c) == 1


@pytest.mark.long
async def test_a_new_node_takes_over_once_it_votes(tmp_path, autojump_clock):
    """A node that joins replays the run before it may own it, and asks for it afterwards."""
    async with cluster(tmp_path, GOOD, 1) as c:
        await shipping(c)
        await deploy(c, BAD)
        await c.join(GOOD)
        await c.join(GOOD)
        await trio.sleep(30)
        await finish(c)


@pytest.mark.long
async def test_more_parked_runs_than_fit_into_memory(tmp_path, autojump_clock):
    """Runs that would be dropped as idle are recovered too."""
    names = [f"order-{number}" for number in range(8)]
    async with cluster(tmp_path, GOOD, 1, idle_runs={1: 1}) as c:
        await shipping(c, *names)
        await deploy(c, BAD)
        await deploy(c, GOOD)
        for name in names:
            await finish(c, name)


@pytest.mark.long
async def test_a_missing_version_comes_back(tmp_path, autojump_clock):
    """The workflow is removed, then comes back changed, and then comes back as it was."""
    async with cluster(tmp_path, GOOD, 1) as c:
        await shipping(c)
        for app in (fa.App([Chain]), BAD, fa.App([Chain])):
            await deploy(c, app)
            assert await status(c) is fa.RunStatus.PARKED
        await deploy(c, GOOD)
        await finish(c)


@pytest.mark.long
async def test_a_paused_run_waits_for_its_operator(tmp_path, autojump_clock):
    """Matching code does not touch a parked run that an operator has paused."""
    async with cluster(tmp_path, GOOD, 1) as c:
        await shipping(c)
        await deploy(c, BAD)
        await c.client(1).get_handle("order").pause("looking into it")
        await deploy(c, GOOD)
        view = await c.client(1).get_handle("order").describe()
        assert (view.status, view.paused) == (fa.RunStatus.PARKED, True)
        assert await c.client(1).get_handle("order").resume()
        await finish(c)


@recording(GOOD, level=PARKED_RUNS_RECOVER - 1, size=3)
async def parked_before_recovery(c):
    await shipping(c)
    await deploy(c, BAD)
    await deploy(c, GOOD, 1, 2)
    assert await status(c) is fa.RunStatus.PARKED


@pytest.mark.long
async def test_a_run_from_an_older_level_recovers_after_the_upgrade(tmp_path, autojump_clock):
    """It is parked by the node with the bad code, and then goes to a node with the good code."""
    async with parked_before_recovery.upgraded(tmp_path, {1: GOOD, 2: GOOD, 3: BAD}) as c:
        await trio.sleep(10)
        await finish(c)
        await c.converge()


@pytest.mark.long
@pytest.mark.parametrize("has_finished", [False, True])
async def test_resume_after_a_recovery_succeeds_once(tmp_path, autojump_clock, has_finished):
    """A script that deploys a fix and then resumes the run cannot tell that it came too late."""
    async with cluster(tmp_path, GOOD, 1) as c:
        await shipping(c)
        await deploy(c, BAD)
        await deploy(c, GOOD)
        if has_finished:
            await finish(c)
        await deploy(c, GOOD)
        run = c.client(1).get_handle("order")
        assert await run.resume()
        if has_finished:
            with pytest.raises(fa.AlreadyClosed):
                await run.resume()
        else:
            assert not await run.resume()


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_an_actor_continues_its_message(tmp_path, autojump_clock, size):
    """The handler that was in progress during the bad deploy gives its answer after the revert."""
    async with cluster(tmp_path, cart("pack"), size) as c:
        OUTSIDE.open("pack")
        with pytest.raises(fa.DeadlineExceeded):
            await c.client(1).get_actor("Cart", "ann").update("buy", id="one", timeout=1)
        await deploy(c, cart("weigh"))
        assert await status(c, "Cart/ann") is fa.RunStatus.PARKED
        await deploy(c, cart("pack"), size)
        OUTSIDE.open("ship")
        actor = c.client(1).get_actor("Cart", "ann")
        assert await actor.update("buy", id="one", timeout=5) == "packship"
        assert not OUTSIDE.count("weigh")


@pytest.mark.long
async def test_an_actor_with_unreadable_state_is_tried_once_per_process(tmp_path, autojump_clock):
    """No replay can show this mismatch, so each node tries the next message, but only once."""
    async with cluster(tmp_path, cart("pack")) as c:
        await c.client(1).get_actor("Cart", "ann").update("add")
        await deploy(c, cart("pack", list[str]))
        with pytest.raises(fa.DeadlineExceeded):
            await c.client(1).get_actor("Cart", "ann").update("add", id="second", timeout=60)
        assert (await status(c, "Cart/ann"), await parkings(c, "Cart/ann")) == (
            fa.RunStatus.PARKED,
            3,
        )
        await deploy(c, cart("pack"), 2)
        assert await c.client(1).get_actor("Cart", "ann").update("add", id="second") == 2
