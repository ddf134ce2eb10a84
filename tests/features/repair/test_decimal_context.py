"""A retry and an actor's open message keep the decimal context with which their work began."""

from decimal import ROUND_DOWN, ROUND_HALF_EVEN, ROUND_HALF_UP, Decimal, getcontext

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster

DECLINES: list[str] = []


def tax() -> Decimal:
    return (Decimal("10.50") * Decimal("0.05")).quantize(Decimal("0.01"))


@fa.step(retry=fa.FAIL_ON_ERROR)
async def charge(amount: Decimal) -> Decimal:
    if DECLINES:
        raise ConnectionError(DECLINES.pop())
    return amount


@fa.workflow
async def bill(waits: bool) -> Decimal:
    if waits:
        await fa.sleep(1)
    return await charge(tax())


@fa.actor
class Till:
    @fa.update
    async def sell(self, seconds: float) -> list[Decimal]:
        before = tax()
        await fa.sleep(seconds)
        return [before, tax()]

    @fa.query
    def quote(self) -> Decimal:
        return tax()


APP = fa.App([bill, Till])


@pytest.fixture
def deploy():
    """Sets the rounding of the program. The test's tasks share one decimal context."""
    context = getcontext()

    def choose(rounding):
        context.rounding = rounding

    yield choose
    choose(ROUND_HALF_EVEN)


@pytest.mark.long
@pytest.mark.parametrize("waits", [False, True], ids=["from the start", "from the middle"])
@pytest.mark.parametrize(
    ("first", "later", "amount", "new_amount"),
    [(ROUND_HALF_UP, ROUND_DOWN, "0.53", "0.52"), (ROUND_HALF_EVEN, ROUND_HALF_UP, "0.52", "0.53")],
)
async def test_retries_inherit_the_context(
    deploy, autojump_clock, tmp_path, waits, first, later, amount, new_amount
):
    """So does the retry of a retry. A new run gets the context of the deployed program."""
    DECLINES[:] = ["declined", "declined again"]
    async with cluster(tmp_path, APP, 1) as c:
        deploy(first)
        run = await c.client(1).start(bill.run, waits)
        await run.wait()
        deploy(later)
        retry = await run.fork(charge if waits else "charge#0")
        await retry.wait()
        assert str(await (await retry.fork()).result()) == amount
        assert str(await c.client(1).execute(bill.run, waits)) == new_amount


@pytest.mark.long
async def test_a_message_keeps_its_context_through_a_restart(deploy, autojump_clock, tmp_path):
    """The next message and queries get the new one."""
    async with cluster(tmp_path, APP, 1) as c:
        deploy(ROUND_HALF_UP)
        till = c.client(1).get_actor(Till, "main")
        with trio.move_on_after(2):
            await till.update(Till.sell, 10, id="sale")
        c.kill(1)
        await c.dead(1)
        deploy(ROUND_DOWN)
        await c.start()
        till = c.client(1).get_actor(Till, "main")
        assert await till.update(Till.sell, 10, id="sale") == [Decimal("0.53")] * 2
        assert await till.update(Till.sell, 0) == [Decimal("0.52")] * 2
        assert await till.query(Till.quote) == Decimal("0.52")
