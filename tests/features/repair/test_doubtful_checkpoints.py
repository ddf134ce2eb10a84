"""A step that a retry asks about keeps its checkpoints exactly if it keeps its idempotency key."""

from contextlib import asynccontextmanager

import pytest
import trio

import flowactor as fa
from flowactor.protocol.bulk import StartBulk
from tests.cluster.harness import cluster
from tests.codec.sealers import RING
from tests.features.repair.retrying import settled

pytestmark = pytest.mark.long

ANSWERS = pytest.mark.parametrize(("answer", "holds"), [("reuse", 1), ("rerun", 2)])
ERRORS = pytest.mark.parametrize("error", [TimeoutError, fa.NonRetryableError])


class Hotel:
    """A step holds a deposit in a checkpoint, and then fails until ``error`` is None.

    Attributes:
        shape: how the step is called. The fix renames it if this contains "renamed".
        holds: the tenant of each deposit that was held.
    """

    def __init__(self, shape, error=TimeoutError):
        self.shape, self.error, self.is_renamed = shape, error, False
        self.holds, self.tenant = [], "acme"

        def hold():
            self.holds.append(fa.current_context()["tenant"])

        async def body(cents: int) -> None:
            await fa.compute("hold", hold, may_differ=["self"])
            if self.error:
                raise self.error("the bank has not answered")

        async def renamed_body(cents: int) -> None:
            await body(cents)

        charge = fa.step(name="charge", retry=fa.FAIL_ON_ERROR)(body)
        charge_card = fa.step(name="charge_card", retry=fa.FAIL_ON_ERROR)(renamed_body)

        @fa.step
        async def release(cents: int = 0) -> None:
            pass

        @fa.workflow
        async def booking() -> None:
            await book()

        async def book():
            step = charge_card if self.is_renamed else charge
            async with fa.saga() as saga:
                if "on_failure" in shape:
                    saga.on_failure(release)
                with fa.context(tenant=self.tenant):
                    await (saga.step(step, 450, undo=release) if shape == "undo" else step(450))

        @fa.actor
        class Desk:
            @fa.signal
            async def sell(self) -> None:
                await book()

        self.booking, self.desk = booking, Desk
        self.app = fa.App([booking, Desk, charge, charge_card])

    def fix(self):
        self.error, self.is_renamed = None, "renamed" in self.shape

    @asynccontextmanager
    async def failed_run(self, folder, **options):
        async with cluster(folder, self.app, 1, **options) as c:
            run = await c.client(1).start(self.booking)
            assert await settled(run) is fa.RunStatus.FAILED
            yield run
            await c.converge()


async def asking(run):
    retry = await run.fork()
    assert await settled(retry) is fa.RunStatus.PARKED
    return retry


@ANSWERS
@ERRORS
@pytest.mark.parametrize("shape", ["on_failure", "renamed", "on_failure, renamed"])
async def test_the_answer_decides_about_checkpoints(
    tmp_path, autojump_clock, shape, error, answer, holds
):
    """Reuse says that nothing was undone, so the finished call of ``fa.compute`` still counts."""
    hotel = Hotel(shape, error)
    async with hotel.failed_run(tmp_path) as run:
        hotel.fix()
        retry = await asking(run)
        await retry.decide(answer)
        await retry.result()
    assert len(hotel.holds) == holds


@ANSWERS
@ERRORS
@pytest.mark.parametrize("shape", ["on_failure", "renamed"])
async def test_a_redelivery_follows_the_same_rule(
    tmp_path, autojump_clock, shape, error, answer, holds
):
    """Even a final error asks, because the step has had an effect before it."""
    hotel = Hotel(shape, error)
    async with cluster(tmp_path, hotel.app, 1) as c:
        desk = c.client(1).get_actor(hotel.desk, "front")
        await desk.signal(hotel.desk.sell)
        await trio.sleep(2)
        hotel.fix()
        await desk.redeliver()
        await trio.sleep(2)
        if shape == "renamed":  # the first question is whether the new step may run at all
            assert await desk.decide("rerun")
            await trio.sleep(2)
        assert await desk.decide(answer)
        await trio.sleep(2)
        view = await desk.describe()
        assert view.status is not fa.RunStatus.PARKED, view.reason
        assert not await desk.failed_messages()
        await c.converge()
    assert len(hotel.holds) == holds


@pytest.mark.parametrize(
    ("answer", "paid"), [("reuse", ["order", "fee"]), ("rerun", ["order", "fee", "order"])]
)
async def test_other_work_in_a_doubted_place_does_not_use_up_the_key(
    tmp_path, autojump_clock, answer, paid
):
    """The fix inserts a fee before the charge. The charge must then get a question of its own."""
    bank, fixes = {}, []

    @fa.step(retry=fa.FAIL_ON_ERROR)
    async def charge(what: str) -> None:
        bank.setdefault(fa.step_info().idempotency_key, what)
        if not fixes:
            raise TimeoutError

    @fa.step
    async def release() -> None:
        pass

    @fa.workflow
    async def order() -> None:
        async with fa.saga() as saga:
            saga.on_failure(release)
            for what in (*fixes, "order"):
                await charge(what)

    async with cluster(tmp_path, fa.App([order]), 1) as c:
        run = await c.client(1).start(order)
        assert await settled(run) is fa.RunStatus.FAILED
        fixes.append("fee")
        retry = await asking(run)
        await retry.decide("rerun")
        assert await settled(retry) is fa.RunStatus.PARKED
        await retry.decide(answer)
        await retry.result()
        await c.converge()
    assert list(bank.values()) == paid


async def test_encrypted_checkpoints_follow_a_renamed_step(tmp_path, autojump_clock):
    """The state machine moves them without the keys."""
    hotel = Hotel("on_failure, renamed")
    async with hotel.failed_run(tmp_path, ring=RING) as run:
        hotel.fix()
        retry = await asking(run)
        await retry.decide("reuse")
        await retry.result()
    assert len(hotel.holds) == 1


@pytest.mark.parametrize("first", ["reuse", "rerun", "terminate"])
@pytest.mark.parametrize("second", ["reuse", "rerun", "new keys"])
async def test_a_second_retry_decides_again(tmp_path, autojump_clock, first, second):
    """A retry with new keys asks nothing, so it gets no checkpoint that may have been undone."""
    hotel = Hotel("on_failure")
    async with hotel.failed_run(tmp_path) as run:
        retry = await asking(run)
        await (retry.terminate() if first == "terminate" else retry.decide(first))
        await retry.wait()
        hotel.fix()
        if second == "new keys":
            retry = await retry.fork(keys="new")
        else:
            retry = await asking(retry)
            await retry.decide(second)
        await retry.result()
    assert len(hotel.holds) == 1 + (first == "rerun") + (second != "reuse")


@ANSWERS
async def test_the_bulk_retry_of_an_old_client_follows_the_answer(
    tmp_path, autojump_clock, answer, holds
):
    """Its forks have no guards, but must not keep a checkpoint that was undone either."""
    hotel = Hotel("on_failure")
    async with cluster(tmp_path, hotel.app, 1) as c:
        client, run_id = c.client(1), "1" * 32
        await (await client.start(hotel.booking, id="booking")).wait()
        hotel.fix()
        criteria = client.select(status="failed")._criteria
        await client._sender.change(
            StartBulk(f"bulk-{run_id}", run_id, criteria, "fork", keys="keep")
        )
        await client.get_bulk(f"bulk-{run_id}").wait()
        retry = client.get_handle("booking")
        assert await settled(retry) is fa.RunStatus.PARKED
        await retry.decide(answer)
        await retry.result()
    assert len(hotel.holds) == holds


async def test_another_tenant_gets_no_checkpoint(tmp_path, autojump_clock):
    """Its call has the same place and the same arguments, but cannot keep the key."""
    hotel = Hotel("on_failure")
    async with hotel.failed_run(tmp_path) as run:
        hotel.fix()
        hotel.tenant = "globex"
        retry = await asking(run)
        await retry.decide("rerun")
        await retry.result()
    assert hotel.holds == ["acme", "globex"]


async def test_a_step_with_its_own_compensation_starts_over(tmp_path, autojump_clock):
    """It is known to be undone, so nothing is asked."""
    hotel = Hotel("undo")
    async with hotel.failed_run(tmp_path) as run:
        hotel.fix()
        await (await run.fork()).result()
    assert len(hotel.holds) == 2
