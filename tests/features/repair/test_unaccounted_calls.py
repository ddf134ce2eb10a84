"""The retry of a saga with ``on_failure`` asks about the calls that may not have been undone."""

from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster

LONG = pytest.mark.long
QUESTION = "may or may not have compensated"
CALLS = Counter[str]()
FAILURES = Counter[str]()


@fa.step
async def charge(order: str) -> str:
    CALLS["charge"] += 1
    return f"receipt {CALLS['charge']}"


@fa.step
async def refund(receipt: str) -> None:
    CALLS["refund"] += 1


@fa.step(after_repair="reuse")
async def send_voucher(order: str) -> str:
    CALLS["voucher"] += 1
    return order


@fa.step(after_repair="rerun")
async def look_up(order: str) -> None:
    CALLS["look up"] += 1


@fa.step
async def notify(order: str) -> None:
    CALLS["notify"] += 1


@fa.step(retry=fa.FAIL_ON_ERROR)
async def ship(order: str) -> None:
    if FAILURES["ship"]:
        FAILURES["ship"] -= 1
        raise fa.NonRetryableError("the carrier is closed")
    CALLS["ship"] += 1


async def buy(order: str, way: str) -> None:
    async with fa.saga() as saga:
        if way == "first":
            await send_voucher(order)
        await look_up(order)
        saga.on_failure(refund, await charge(order))
        if way == "step":
            await send_voucher(order)
        elif way == "child":
            await fa.execute_child(send_voucher.run, order, id="voucher")
        await ship(order)


@fa.workflow
async def purchase(order: str, way: str) -> None:
    if way == "parallel":
        await fa.gather(notify(order), buy(order, "first"))
    else:
        await buy(order, way)


@pytest.fixture
def failed(tmp_path):
    @asynccontextmanager
    async def start(way, failures=1):
        CALLS.clear()
        FAILURES["ship"] = failures
        async with cluster(tmp_path, fa.App([purchase, send_voucher]), 1) as c:
            with trio.fail_after(200):
                run = await c.client(1).start(purchase, "order", way)
                assert (await run.wait()).status is fa.RunStatus.FAILED
                yield run

    return start


async def answered(run, answer):
    """Retry a run, and answer its question. No voucher is sent before the answer."""
    vouchers = CALLS["voucher"]
    retry = await run.fork()
    with pytest.raises(fa.DeterminismViolation, match=QUESTION):
        await retry.result()
    assert CALLS["voucher"] == vouchers
    await retry.decide(answer)
    return retry


@pytest.mark.parametrize("answer", ["reuse", pytest.param("rerun", marks=LONG)])
@pytest.mark.parametrize(
    "way", ["step", *(pytest.param(way, marks=LONG) for way in ("first", "child", "parallel"))]
)
async def test_a_call_without_a_known_compensation_is_not_repeated_unasked(
    failed, autojump_clock, way, answer
):
    """The refunded charge runs again, and the operator decides about the voucher."""
    async with failed(way) as run:
        await (await answered(run, answer)).result()
    assert (CALLS["charge"], CALLS["refund"], CALLS["ship"]) == (2, 1, 1)
    assert CALLS["voucher"] == (1 if answer == "reuse" else 2)
    assert CALLS["notify"] == (way == "parallel")


@LONG
async def test_a_second_retry_asks_again(failed, autojump_clock):
    """The saga of the first retry has compensated too."""
    async with failed("step", failures=2) as run:
        retry = await answered(run, "reuse")
        assert (await retry.wait()).status is fa.RunStatus.FAILED
        await (await answered(retry, "reuse")).result()
    assert (CALLS["charge"], CALLS["refund"], CALLS["voucher"], CALLS["ship"]) == (3, 2, 1, 1)


@LONG
async def test_a_refunded_receipt_and_a_harmless_step_need_no_answer(failed, autojump_clock):
    """The compensation got the result of the charge, and the lookup is safe to repeat."""
    async with failed("plain") as run:
        await (await run.fork()).result()
    assert CALLS == {"look up": 2, "charge": 2, "refund": 1, "ship": 1}
