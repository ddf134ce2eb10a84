"""A fork starts the named children after its fork point again, and no other run."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.features.messages.conftest import add_group
from tests.features.repair.failed_runs import failed
from tests.features.repair.workflows import BROKEN, Line, counts, work

PRICES: list[str] = []


@fa.step
async def price() -> str:
    return PRICES[-1]


@fa.workflow
class Invoice:
    async def run(self, amount: str, depth: int, named: bool) -> list[str]:
        if not depth:
            return await fa.execute_child(Line.run, [amount], id="pdf")
        name = f"invoice-{depth}" if named else None
        return await fa.execute_child(Invoice.run, amount, depth - 1, named, id=name)


@fa.workflow
class Order:
    async def run(self, depth: int = 0, named: bool = True) -> list[str]:
        amount = await price()
        await work("check")
        return await Invoice().run(amount, depth, named)


@fa.workflow
class Welcome:
    """Sends one mail for all runs and rounds."""

    async def run(self, rounds: int = 1, early: bool = False) -> None:
        for is_due in (early, True):
            if is_due:
                await work("look")
                with suppress(fa.AlreadyExists):
                    await fa.execute_child(Line.run, ["mail"], id="mail")
        if rounds > 1:
            fa.continue_as_new(self.run, rounds - 1)


@fa.workflow
class Launcher:
    async def run(self, policy: str, delay: float = 0) -> list[str]:
        await work("look")
        options = {"id": "slow", "on_parent_close": policy, "delay": delay}
        return await fa.execute_child(Line.run, ["slow"], 10, **options)


@fa.workflow
class Retrier:
    async def run(self) -> None:
        for name in ("first", "second"):
            await work(f"before {name}")
            with suppress(fa.WorkflowFailed):
                await fa.execute_child(Line.run, [name], id="job", if_closed="retry")


@fa.workflow
class Replacer:
    async def run(self) -> list[str]:
        await work("look")
        old = await fa.start_child(Line.run, ["old"], id="job")
        await old.result()
        new = await fa.start_child(Line.run, ["new"], 1, id="job", if_closed="replace")
        with suppress(fa.AlreadyClosed):
            await old.terminate()
        return await new.result()


APP = fa.App([Replacer, Line, Invoice, Order, Welcome, Launcher, Retrier])


@pytest.fixture
def node(tmp_path):
    BROKEN.clear()
    PRICES[:] = ["100"]

    @asynccontextmanager
    async def start(groups=1):
        async with cluster(tmp_path, APP, 1) as c:
            if groups > 1:
                await add_group(c)
            with trio.fail_after(200):
                yield c.client(1)

    return start


@pytest.mark.long
@pytest.mark.parametrize(
    ("depth", "named", "groups"),
    [(0, True, 1), (1, False, 1), pytest.param(2, True, 2, marks=pytest.mark.long)],
)
async def test_named_descendants_run_again(node, autojump_clock, depth, named, groups):
    """They do with the same input and with another, in forks of forks and under other ids."""
    async with node(groups) as client:
        first = await client.start(Order.run, depth, named)
        await first.result()
        run = await first.fork(price)
        assert await run.result() == ["100"]
        PRICES.append("80")
        assert await (await run.fork(price)).result() == ["80"]
        assert await (await first.fork(price, id="other")).result() == ["80"]
        assert counts(["100", "80"]) == [2, 2]


@pytest.mark.long
async def test_a_fork_in_between_need_not_have_reached_the_child(node, autojump_clock):
    """The child of any earlier fork of the same run is replaced."""
    async with node() as client:
        run = await client.start(Order.run)
        await run.result()
        for is_broken in (False, True, True, False):
            BROKEN.clear()
            BROKEN.update(["check"] * is_broken)
            run = await run.fork(price)
            await run.wait()
        assert await run.result() == ["100"]
        assert counts(["100"]) == [3]


@pytest.mark.long
@pytest.mark.parametrize("whose", ["another parent", "before the point", "an earlier history"])
async def test_other_runs_keep_their_ids(node, autojump_clock, whose):
    """The fork gets ``AlreadyExists`` where its origin did, so nothing is done twice."""
    async with node() as client:
        if whose == "another parent":
            BROKEN.add("mail")
            await (await client.start(Welcome.run)).wait()
        rounds, early = 1 + (whose == "an earlier history"), whose == "before the point"
        run = await client.start(Welcome.run, rounds, early)
        await run.result()
        sent = counts(["mail"])
        await (await run.fork(work)).result()
        assert counts(["mail"]) == sent


@pytest.mark.long
@pytest.mark.parametrize(("policy", "times"), [("cancel", 2), ("abandon", 1)])
async def test_an_open_child_ends_first_unless_abandoned(node, autojump_clock, policy, times):
    """An abandoned child keeps running, so the fork takes its outcome."""
    async with node() as client:
        run = await client.start(Launcher.run, policy)
        await trio.sleep(1)
        await run.terminate()
        assert await (await run.fork(work, keys="new")).result() == ["slow"]
        assert counts(["slow"]) == [times]


@pytest.mark.long
async def test_a_restarted_child_keeps_its_remaining_delay(node, autojump_clock):
    """It begins when the child of the origin would have begun."""
    async with node() as client:
        run = await client.start(Launcher.run, "cancel", 30)
        await trio.sleep(20)
        await run.terminate()
        fork = await run.fork()
        await trio.sleep(8)
        assert counts(["slow"]) == [0]
        assert await fork.result(14) == ["slow"]


@pytest.mark.long
async def test_a_child_that_was_forked_or_imported_runs_again_too(node, autojump_clock):
    """Neither has a parent, but both are known as children of the origin."""
    async with node() as client:
        run = await failed(client, "100", Order.run)
        child = await client.get_handle("pdf").export()
        await client.get_handle("pdf").delete()
        await client.import_run(child)
        BROKEN.add("100")
        run = await run.fork(price)
        await run.wait()
        BROKEN.clear()
        await (await client.get_handle("pdf").fork()).result()
        PRICES.append("80")
        assert await (await run.fork(price, keys="new")).result() == ["80"]
        assert counts(["100", "80"]) == [3, 1]


@pytest.mark.long
async def test_a_retry_after_the_point_runs_the_child_again(node, autojump_clock):
    """The completed run belongs to the part that the fork repeats."""
    async with node() as client:
        BROKEN.add("first")
        run = await client.start(Retrier.run)
        await run.result()
        await (await run.fork(work)).result()
        assert counts(["first", "second"]) == [1, 2]


async def test_the_handle_of_a_replaced_child_does_not_reach_the_new_run(node, autojump_clock):
    """Other handles of a fork's children follow their workflow ids."""
    async with node() as client:
        run = await client.start(Replacer.run)
        assert await run.result() == await (await run.fork(work)).result() == ["new"]


@pytest.mark.parametrize("by_client", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_a_fork_does_not_take_the_result_of_an_earlier_run(node, autojump_clock, by_client):
    """The origin failed because its child's id was taken, so its fork fails too."""
    async with node() as client:
        if by_client:
            await client.execute(Line.run, ["100"], id="pdf")
        else:
            await client.execute(Order.run, id="order")
        run = await client.start(Order.run, id="order", if_closed="replace")
        for _ in range(2):
            with pytest.raises(fa.WorkflowFailed, match="AlreadyExists"):
                await run.result()
            run = await run.fork()
