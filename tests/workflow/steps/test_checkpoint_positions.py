"""A step that resumes from a heartbeat gets the checkpoints of the calls that it really makes."""

import time
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count

import pytest

import flowactor as fa
from flowactor.codec.payloads import api as payloads
from flowactor.testing import step_attempt
from flowactor.workflow.steps.checkpoint_positions import POSITION_BYTES_MAX, without_note

ITEMS = ["tea", "jam", "rye", "jam", "oat"]


class Shop:
    """Like a client, it differs in each attempt. It notes what was paid for and received."""

    def __init__(self, paid, received, fails_at):
        self.paid, self.received, self.fails_at = paid, received, fails_at

    def buy(self, item, *_):
        self.paid.append(item)
        return f"{item} {len(self.paid)}"

    def got(self, place, result):
        assert self.received.setdefault(place, result) == result
        if place == self.fails_at:
            raise ConnectionError


async def loop(shop):
    for at in range(fa.last_heartbeat(int) or 0, len(ITEMS)):
        shop.got(at, await fa.compute("buy", shop.buy, ITEMS[at], shop, time.time()))
        fa.heartbeat(at + 1)


async def changing_arguments(shop):
    for at in range(fa.last_heartbeat(int) or 0, len(ITEMS)):
        fa.heartbeat(at)
        shop.got(at, await fa.compute("buy", shop.buy, ITEMS[at], str(time.time_ns())))


async def no_arguments(shop):
    for at in range(fa.last_heartbeat(int) or 0, len(ITEMS)):
        shop.got(at, await fa.compute("buy", lambda: shop.buy("any")))
        fa.heartbeat(at + 1)


async def setup_first(shop):
    start = fa.last_heartbeat(int) or 0
    shop.got("plan", await fa.compute("plan", shop.buy, "plan", datetime.now(UTC)))
    shop.got("bag", await fa.compute("buy", shop.buy, "bag"))
    for at in range(start, len(ITEMS)):
        shop.got(at, await fa.compute("buy", shop.buy, at))
        fa.heartbeat(at + 1)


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
        shop.got(at, await fa.compute(f"buy {at}", shop.buy, at, str(time.time_ns())))
        fa.heartbeat(at + 1)


async def repeated_details(shop):
    done = fa.last_heartbeat(int) or 0
    for at in range(done, len(ITEMS)):
        result = await fa.compute("buy", shop.buy, ITEMS[at])
        fa.heartbeat(done)
        shop.got(at, result)
        fa.heartbeat(done := at + 1)


async def nested(shop):
    await fa.compute("all", loop, shop)


@pytest.mark.parametrize(
    "body",
    [
        loop,
        changing_arguments,
        no_arguments,
        setup_first,
        skips_nothing,
        never_reads,
        now_and_then,
        repeated_details,
        nested,
    ],
)
async def test_each_call_is_paid_once_and_gets_its_own_result(body):
    """Wherever two attempts fail, the results are those of a step that never fails."""

    async def outcome(*failures):
        paid, received, checkpoints, details = [], {}, None, None
        for fails_at in (*failures, None):
            with (
                step_attempt(checkpoints=checkpoints, last_heartbeat=details) as attempt,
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


@pytest.mark.parametrize(("third", "warns"), [("tea", True), ("rye", False)])
async def test_a_call_that_could_be_either_is_reported(caplog, third, warns):
    """A loop that resumes at an item equal to its first one looks like a loop that starts over."""
    with step_attempt() as attempt:
        for at, item in enumerate(["tea", "jam"], fa.last_heartbeat(int) or 0):
            await fa.compute("buy", str, item)
            fa.heartbeat(at + 1)
    with step_attempt(checkpoints=attempt.checkpoints, last_heartbeat=2):
        await fa.compute("buy", str, ["tea", "jam", third][fa.last_heartbeat(int)])
    assert ("put the number of the item into the name" in caplog.text) == warns
