"""A redelivered message is a retry of its handler."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio

import flowactor as fa
from flowactor.limits import LEVEL, REDELIVERY_BYTES_MAX
from flowactor.machine.actors import failed_messages
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long

ONCE = fa.FAIL_ON_ERROR
CALLS, BROKEN = [], {}


def _step(name, **options):
    async def body(value: str | int) -> str:
        info = fa.step_info()
        CALLS.append((name, value, info.idempotency_key, info.original_key))
        if name in BROKEN:
            raise BROKEN[name](name)
        return f"{name} {value}"

    return fa.step(name=name, **(options or {"retry": ONCE}))(body)


charge, ship, refund, pack = map(_step, ("charge", "ship", "refund", "pack"))
wire = _step("wire", at_most_once=True)


def pay(customer: str, size: int) -> str:
    CALLS.append(("pay", customer, "", ""))
    return "x" * size


@fa.step(retry=ONCE)
async def pay_all(cents: int, size: int = 1) -> None:
    for customer in ("ann", "bob", "cid"):
        if customer in BROKEN:
            raise BROKEN[customer](customer)
        await fa.compute("pay", pay, customer, size)


@fa.workflow
async def packing(seconds: int) -> None:
    await pack(seconds)
    await fa.sleep(seconds)
    if not seconds:
        await ship("parcel")


@fa.actor
class Cart:
    cents: int = 450
    bought: int = 0

    @fa.update
    def add(self, cents: int) -> int:
        self.cents += cents
        return self.bought

    @fa.signal
    async def buy(self, shape: str) -> None:
        match shape:
            case "plain":
                await ship(await charge(str(fa.uuid4())))
            case "total":
                await charge(self.cents)
            case "checkpoints":
                if "handler" in BROKEN:
                    raise BROKEN["handler"]
                await pay_all(self.cents)
            case "large checkpoints":
                await pay_all(450, REDELIVERY_BYTES_MAX)
            case "undone checkpoints":
                try:
                    await pay_all(450)
                except TimeoutError:
                    await refund(450)
                    raise
            case "once":
                await wire(1)
            case "saga":
                async with fa.saga() as saga:
                    await saga.step(charge, 450, undo=refund)
                    await ship("lamp")
            case "except":
                await charge(450)
                try:
                    await ship("lamp")
                except TimeoutError:
                    await refund(450)
                    raise
            case "fallback":
                with suppress(TimeoutError):
                    await charge(450)
                await pack("invoice")
                await ship("lamp")
            case "running child":
                await fa.start_child(packing, 1000)
                await ship("lamp")
            case "failed child":
                await fa.execute_child(packing, 0)
        self.bought += 1


@asynccontextmanager
async def failed_cart(folder, shape, **broken):
    CALLS.clear()
    BROKEN.clear()
    BROKEN.update(broken)
    async with cluster(folder, fa.App([Cart, packing]), 1) as nodes:
        cart = nodes.client(1).get_actor(Cart, "ann")
        await cart.signal(Cart.buy, shape)
        await trio.sleep(2)
        assert len(await cart.failed_messages()) == 1
        BROKEN.clear()
        yield cart


async def redelivered(cart):
    """Redeliver the message, and return the question that it asks, or ""."""
    await cart.redeliver()
    await trio.sleep(2)
    view = await cart.describe()
    return view.reason if view.status is fa.RunStatus.PARKED else ""


def names():
    return [name for name, *_ in CALLS]


def keys_of(step):
    return {(key, original) for name, _, key, original in CALLS if name == step}


async def test_finished_calls_are_reused_and_keys_are_kept(tmp_path, autojump_clock):
    """That holds over several deliveries, and for arguments that are random."""
    async with failed_cart(tmp_path, "plain", ship=TimeoutError) as cart:
        BROKEN["ship"] = TimeoutError
        assert await redelivered(cart) == ""
        BROKEN.clear()
        assert await redelivered(cart) == ""
        assert await cart.update(Cart.add, 0) == 1
    assert names() == ["charge", "ship", "ship", "ship"]
    assert len(keys_of("ship")) == 1


def paid():
    return [value for name, value, *_ in CALLS if name == "pay"]


@pytest.mark.parametrize("error", [TimeoutError, fa.NonRetryableError])
async def test_checkpoints_are_inherited(tmp_path, autojump_clock, error):
    """They outlast a trimmed history, and a delivery that fails before it reaches their step."""
    async with failed_cart(tmp_path, "checkpoints", bob=error) as cart:
        for broken in ("handler", "cid"):
            for _ in range(150):
                await cart.update(Cart.add, 0)
            BROKEN[broken] = error
            assert await redelivered(cart) == ""
            BROKEN.clear()
        assert await redelivered(cart) == ""
        assert await cart.update(Cart.add, 0) == 1
    assert paid() == ["ann", "bob", "cid"]


@pytest.mark.parametrize(
    ("shape", "cents", "error", "question", "answer"),
    [
        ("checkpoints", 50, TimeoutError, "pay_all(450", "rerun"),
        ("checkpoints", 50, fa.NonRetryableError, "pay_all(450", "rerun"),
        ("undone checkpoints", 0, TimeoutError, "may have undone it", "rerun"),
        ("large checkpoints", 0, TimeoutError, "too large to keep", "reuse"),
    ],
)
async def test_a_step_starts_over_only_after_a_question(
    shape, cents, error, question, answer, tmp_path, autojump_clock
):
    """Its checkpoints are for other arguments, have been undone, or could not be kept."""
    async with failed_cart(tmp_path, shape, bob=error) as cart:
        await cart.update(Cart.add, cents)
        assert question in await redelivered(cart)
        assert paid() == ["ann"]
        assert await cart.decide(answer)
        assert await cart.update(Cart.add, 0) == 1
    assert paid() == ["ann", "ann", "bob", "cid"]


async def test_a_refused_step_may_get_other_arguments(tmp_path, autojump_clock):
    """Without checkpoints, it has had no effect."""
    async with failed_cart(tmp_path, "total", charge=fa.NonRetryableError) as cart:
        await cart.update(Cart.add, 50)
        assert await redelivered(cart) == ""
    assert [value for _, value, *_ in CALLS] == [450, 500]
    assert len({key for key, _ in keys_of("charge")}) == 2


async def test_a_compensated_call_is_repeated_with_a_new_key(tmp_path, autojump_clock):
    """A saga needs no question."""
    async with failed_cart(tmp_path, "saga", ship=TimeoutError) as cart:
        assert await redelivered(cart) == ""
    assert names() == ["charge", "ship", "refund", "charge", "ship"]
    assert len({key for key, _ in keys_of("charge")}) == 2


async def test_a_running_child_is_not_started_again(tmp_path, autojump_clock):
    """Its generated id would be another one."""
    async with failed_cart(tmp_path, "running child", ship=TimeoutError) as cart:
        assert await redelivered(cart) == ""
        assert await cart.update(Cart.add, 0) == 1
    assert names().count("pack") == 1


@pytest.mark.parametrize(
    ("shape", "broken", "question", "answer"),
    [
        ("except", {"ship": TimeoutError}, "has called refund", "reuse"),
        ("total", {"charge": TimeoutError}, "The earlier call was: charge(450)", "rerun"),
        ("once", {"wire": TimeoutError}, "must run at most once", "rerun"),
        (
            "fallback",
            {"charge": TimeoutError, "ship": TimeoutError},
            "of charge had failed",
            "reuse",
        ),
        ("failed child", {"ship": TimeoutError}, "would start from the beginning", "reuse"),
    ],
)
async def test_it_asks_before_any_call(shape, broken, question, answer, tmp_path, autojump_clock):
    """The actor continues once it has an answer."""
    async with failed_cart(tmp_path, shape, **broken) as cart:
        await cart.update(Cart.add, 50)
        before = names()
        assert question in await redelivered(cart)
        assert names() == before
        assert await cart.decide(answer)
        await trio.sleep(2)
        if shape == "fallback":  # the closing call has a question of its own
            assert await cart.decide("reuse")
        assert await cart.update(Cart.add, 0) == 1


async def test_skipping_a_question_frees_the_actor(tmp_path, autojump_clock):
    """The message can then be sent again, and starts over."""
    async with failed_cart(tmp_path, "except", ship=TimeoutError) as cart:
        assert "flowactor skip" in await redelivered(cart)
        await cart.skip()
        await cart.signal(Cart.buy, "except")
        assert await cart.update(Cart.add, 0) == 1
    assert names() == ["charge", "ship", "refund", "charge", "ship"]


async def test_unrecorded_calls_need_an_answer(tmp_path, autojump_clock, monkeypatch):
    """They are unknown if the message has failed at an older level."""
    monkeypatch.setattr(failed_messages, "RETRIED_MESSAGES", LEVEL + 1)
    async with failed_cart(tmp_path, "plain", ship=TimeoutError) as cart:
        monkeypatch.undo()
        assert "did not record its calls" in await redelivered(cart)
        assert names() == ["charge", "ship"]
        await cart.decide("reuse")
        assert await cart.update(Cart.add, 0) == 1
