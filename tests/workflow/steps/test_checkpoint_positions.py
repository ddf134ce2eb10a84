"""A step that resumes from a heartbeat gets the checkpoints of the calls that it really makes."""

import threading
import time
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from itertools import count

import pytest
from attrs import evolve

import flowactor as fa
from flowactor.codec.payloads import api as payloads
from flowactor.limits import LEVEL
from flowactor.testing import step_attempt
from flowactor.workflow.steps.calls import described_by
from flowactor.workflow.steps.checkpoint_positions import POSITION_BYTES_MAX, without_note
from flowactor.workflow.steps.checkpoints import Checkpoints

ITEMS = ["tea", "jam", "rye", "fig", "oat"]
STAMP = ["stamp"]


class Shop:
    """Like a client, it differs in each attempt. It notes what was paid for and received."""

    def __init__(self, paid, received, fails_at):
        self.paid, self.received, self.fails_at = paid, received, fails_at
        self.lock = threading.Lock()

    def buy(self, item, stamp=None):
        self.paid.append(item)
        return f"{item} {len(self.paid)}"

    def got(self, place, result):
        assert self.received.setdefault(place, result) == result
        if place == self.fails_at:
            raise ConnectionError


async def loop(shop):
    for at in range(fa.last_heartbeat(int) or 0, len(ITEMS)):
        shop.got(at, await fa.compute("buy", shop.buy, ITEMS[at], time.time(), may_differ=STAMP))
        fa.heartbeat(at + 1)


async def changing_arguments(shop):
    for at in range(fa.last_heartbeat(int) or 0, len(ITEMS)):
        fa.heartbeat(at)
        shop.got(
            at, await fa.compute("buy", shop.buy, ITEMS[at], str(time.time_ns()), may_differ=STAMP)
        )


class Hidden:
    """Like the calls in the guide for the OpenAI Agents SDK."""

    def __init__(self, shop):
        self._shop = shop

    def run(self):
        return self._shop.buy("any")


async def hidden_arguments(shop):
    for at in range(fa.last_heartbeat(int) or 0, len(ITEMS)):
        shop.got(at, await fa.compute("buy", Hidden(shop).run))
        fa.heartbeat(at + 1)


async def no_arguments(shop):
    for at in range(fa.last_heartbeat(int) or 0, len(ITEMS)):
        shop.got(at, await fa.compute("buy", lambda: shop.buy("any")))
        fa.heartbeat(at + 1)


async def setup_first(shop):
    start = fa.last_heartbeat(int) or 0
    shop.got(
        "plan", await fa.compute("plan", shop.buy, "plan", datetime.now(UTC), may_differ=STAMP)
    )
    shop.got("bag", await fa.compute("buy", shop.buy, "bag"))
    for at in range(start, len(ITEMS)):
        shop.got(at, await fa.compute("buy", shop.buy, at))
        fa.heartbeat(at + 1)


async def setup_before_the_heartbeat(shop):
    shop.got("bag", await fa.compute("buy", shop.buy, "bag"))
    await repeated_details(shop)


async def skips_nothing(shop):
    fa.last_heartbeat(int)
    for at, item in enumerate(ITEMS):
        shop.got(at, await fa.compute("buy", shop.buy, item))
        fa.heartbeat(at + 1)


async def never_reads(shop):
    for at in range(len(ITEMS)):
        shop.got(at, await fa.compute("buy", lambda: shop.buy("any")))
        fa.heartbeat(at + 1)


async def now_and_then(shop):
    for at in range(fa.last_heartbeat(int) or 0, len(ITEMS)):
        if at in (0, 4):
            shop.got(f"gift {at}", await fa.compute("gift", shop.buy, f"gift {at}"))
        shop.got(
            at, await fa.compute(f"buy {at}", shop.buy, at, str(time.time_ns()), may_differ=STAMP)
        )
        fa.heartbeat(at + 1)


async def repeated_details(shop):
    done = fa.last_heartbeat(int) or 0
    fa.heartbeat(done)
    for at in range(done, len(ITEMS)):
        result = await fa.compute("buy", shop.buy, ITEMS[at])
        fa.heartbeat(done)
        shop.got(at, result)
        fa.heartbeat(done := at + 1)


async def nested(shop):
    await fa.compute("all", loop, shop)


BODIES = [
    loop,
    changing_arguments,
    hidden_arguments,
    setup_before_the_heartbeat,
    never_reads,
    now_and_then,
    repeated_details,
    nested,
]
ONLY_IN_OLD_RUNS = [setup_first, skips_nothing, no_arguments]


@pytest.mark.parametrize(
    ("body", "level"),
    [*((body, LEVEL) for body in BODIES), *((body, 12) for body in BODIES + ONLY_IN_OLD_RUNS)],
)
async def test_each_call_is_paid_once_and_gets_its_own_result(body, level):
    """Wherever two attempts fail, the results are those of a step that never fails."""

    async def outcome(*failures):
        paid, received, checkpoints, details = [], {}, None, None
        for fails_at in (*failures, None):
            with (
                step_attempt(checkpoints=checkpoints, last_heartbeat=details) as attempt,
                described_by(evolve(fa.step_info(), checkpoints=Checkpoints(level))),
                suppress(ConnectionError),
            ):
                await body(Shop(paid, received, fails_at))
            checkpoints, details = attempt.checkpoints, [details, *attempt.heartbeats(int)][-1]
        return paid, received

    expected = await outcome()
    for first in range(len(ITEMS)):
        for second in range(first, len(ITEMS)):
            assert await outcome(first, second) == expected, (first, second)


async def test_heartbeats_stay_small_and_readable():
    """They are unchanged without checkpoints, and do not grow with the number of names."""
    numbers = count()
    with step_attempt() as attempt:
        fa.heartbeat(0)
        for at in range(300):
            await fa.compute(f"row {at}", next, numbers)
            fa.heartbeat(at + 1)
        for at in range(300):
            await fa.compute(f"{at:0100}", next, numbers)
        fa.heartbeat(0)
    first, *_, many, most = attempt._reports.details
    assert first == without_note(first)
    assert len(many) < 50
    assert len(most) < POSITION_BYTES_MAX
    assert payloads.payload_to_json(many) == 300


@pytest.mark.parametrize(("third", "stops"), [("tea", True), ("jam", True), ("rye", False)])
async def test_a_call_that_could_be_either_stops_the_step(third, stops):
    """A loop that resumes at an item equal to an earlier one looks like a loop that goes back."""
    with step_attempt() as attempt:
        for at, item in enumerate(["tea", "jam"], fa.last_heartbeat(int) or 0):
            await fa.compute("buy", str, item)
            fa.heartbeat(at + 1)
    with (
        pytest.raises(fa.DeterminismViolation, match="has skipped") if stops else nullcontext(),
        step_attempt(checkpoints=attempt.checkpoints, last_heartbeat=2),
    ):
        assert await fa.compute("buy", str, ["tea", "jam", third][fa.last_heartbeat(int)]) == third


@pytest.mark.parametrize("body", ONLY_IN_OLD_RUNS)
async def test_a_call_from_before_the_heartbeat_is_not_paid_again(body):
    """The step has read its heartbeat, and then repeats its setup or seems to start over."""
    paid = []
    with step_attempt() as first, suppress(ConnectionError):
        await body(Shop(paid, {}, fails_at=2))
    before = list(paid)
    with (
        pytest.raises(fa.DeterminismViolation),
        step_attempt(checkpoints=first.checkpoints, last_heartbeat=2),
    ):
        await body(Shop(paid, {}, fails_at=None))
    assert paid == before
