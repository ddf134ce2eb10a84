"""The node's side of the worker protocol, against hand-made messages."""

import json
import math
from datetime import date

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.limits import LEVEL
from flowactor.machine.failures import Failure, Frame
from flowactor.protocol.workers import (
    Beat,
    Ended,
    Join,
    LoadCheckpoints,
    Logged,
    Nothing,
    OutOfTime,
    Raised,
    Report,
    SaveCheckpoint,
    Stop,
    Take,
    Unknown,
)
from flowactor.transport.hello import Hello, with_facts
from flowactor.transport.link import dial_and_greet
from tests.codec.payloads.colliding_keys import MAP
from tests.features.workers.parcels import PARCEL
from tests.features.workers.remote import JOIN_JSON, Parcel, numbers, ship

LARGE_TEXT = b'"' + b"x" * 40_000 + b'"'
"""JSON in a string of bytes, where a payload belongs."""


async def test_a_worker_may_read_and_write_json(sites, autojump_clock):
    """The node converts values by its own declaration, and fills in the defaults."""
    async with sites() as site:
        raw = await site.raw(JOIN_JSON)
        with fa.context(tenant="acme"):
            handle = await site.client.start(ship.run, PARCEL, id="s")
        begin = await raw.take()
        assert json.loads(begin.arguments) == [{"weight": 1.5, "due": "2030-01-02"}, 2, "none"]
        assert (begin.step, begin.workflow_id, begin.details) == ("ship", "s", None)
        assert begin.context == (("tenant", "acme"),)
        line = Logged(1_700_000_000_000_000, "warning", "packing")
        await raw.send(
            Report(begin.number, True, '{"at": 4.50}', (("numbers", "7"),), (line,)),
            Ended(begin.number, Raised("TypeError", "no tape")),
        )
        again = await raw.take()
        assert (again.attempt, again.key, json.loads(again.details)) == (2, begin.key, {"at": 4.5})
        await raw.send(Ended(again.number, '{"weight": 3.00, "due": "2031-02-03"}'))
        assert await handle.result() == Parcel(3.0, date(2031, 2, 3))
        assert [value async for value in handle.stream(numbers)] == [7]
        [shown] = (await handle.logs()).lines
        assert (shown.level, shown.step, shown.text) == ("warning", "ship", "packing")


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (Ended(1, '{"weight": "heavy", "due": "2031-02-03"}'), "from worker js-1.*weight"),
        (Ended(1, "{"), "not JSON"),
        (Ended(1, b"\xff"), "result of step ship"),
        (Ended(1, Raised("Rejected", "no such street", may_retry=False)), "no such street"),
        (Report(1, True, "{"), "details of the heartbeat"),
        (Report(1, False, None, (("numbers", b"\xff"),)), "payload"),
        (Report(1, False, None, (("", "1"),)), "name of a stream"),
        (Report(1, False, None, (("numbers", LARGE_TEXT),)), "stream numbers: payload"),
        (Report(1, True, LARGE_TEXT), "heartbeat: payload"),
        (Report(1, True, "{" * 3_000_000), "heartbeat as JSON: 3000000 bytes"),
        (Ended(1, MAP), "same hash"),
    ],
    ids=[
        "misfit",
        "no JSON",
        "no payload",
        "final error",
        "details",
        "value",
        "stream",
        "large value",
        "large details",
        "size first",
        "keys",
    ],
)
@pytest.mark.long
async def test_a_bad_value_fails_the_step_and_keeps_the_connection(
    sites, autojump_clock, message, text
):
    """One wrong step must not fail the other steps of its worker."""
    async with sites() as site:
        raw = await site.raw(JOIN_JSON)
        handle = await site.client.start(ship.run, PARCEL)
        await raw.take()
        await raw.send(message)
        with pytest.raises(fa.WorkflowFailed, match=text):
            await handle.result()
        if isinstance(message, Report):
            assert await raw.receive() == Stop(1, cancel=True)
        assert await raw.is_served()


async def test_arguments_that_json_lacks_fail_the_step(sites, autojump_clock):
    """The worker gets its slot back instead of a text that it could not parse."""
    async with sites() as site:
        raw = await site.raw(JOIN_JSON)
        handle = await site.client.start(ship.run, Parcel(math.nan, PARCEL.due))
        assert await raw.take() == Nothing(1)
        with pytest.raises(fa.WorkflowFailed, match="no NaN"):
            await handle.result()


MALFORMED_STARTS = [
    ([], "must send Join"),
    ([Beat(1)], "must send Join"),
    ([evolve(JOIN_JSON, name="")], "the name must"),
    ([evolve(JOIN_JSON, steps=())], "list of steps is empty"),
    ([evolve(JOIN_JSON, steps=(("a b", "c"),))], "valid label"),
    ([evolve(JOIN_JSON, slots=0)], "slots must"),
    ([evolve(JOIN_JSON, lease_ms=10**30)], "lease_ms must"),
    ([evolve(JOIN_JSON, values="xml")], "values must"),
    ([(1280, "name")], "Join"),
    ([JOIN_JSON, JOIN_JSON], "only once"),
    ([JOIN_JSON, Take(1)], "Take has a number that the node has not assigned"),
    ([JOIN_JSON, Nothing(1)], "Nothing is not allowed"),
    ([JOIN_JSON, (99_999,)], "99999"),
]


async def test_a_malformed_start_closes_the_connection_with_the_reason(sites, autojump_clock):
    """The worker learns what was wrong, and the node forgets it."""
    async with sites() as site:
        for first, reason in MALFORMED_STARTS:
            raw = await site.raw(*first)
            with pytest.raises(fa.Unavailable, match=reason):
                await raw.receive()
            assert site.pool().workers() == [], reason


async def test_a_worker_that_joins_too_late_is_told_so(sites, autojump_clock):
    """Its process may have been paused, so this is a timeout and not a malformed message."""
    async with sites() as site:
        hello = with_facts(Hello(), level=LEVEL, worker=1)
        connection, _ = await dial_and_greet(site.nodes.wires.transport("raw"), "memory:1", hello)
        with pytest.raises(fa.Unavailable, match="must send Join within 5 s"):
            await connection.receive()


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (Ended(1, Failure("E", "x" * 2**21)), "an error of more than"),
        (Ended(1, Failure("E", "", traceback=(Frame("f", 2**40, "g", ""),))), "out of range"),
        (Report(1, lines=(Logged(-1, "info", ""),)), "time of a log line"),
        (Unknown(1), "Unknown is only for an adoption"),
        ((1283, 1, 5), "Ended"),
        (Ended(1, OutOfTime()), "has no time limit"),
    ],
    ids=["size", "line", "time", "unknown", "type", "no limit"],
)
@pytest.mark.long
async def test_a_malformed_message_loses_the_attempts_of_its_worker(
    sites, autojump_clock, message, reason
):
    """The attempt fails with the reason, and is offered to the next worker."""
    async with sites() as site:
        raw = await site.raw(JOIN_JSON)
        handle = await site.client.start(ship.run, PARCEL)
        await raw.take()
        await raw.send(message)
        with pytest.raises(fa.Unavailable, match=reason):
            await raw.receive()
        assert (await (await site.raw(JOIN_JSON)).take()).attempt == 2
        assert reason in (await handle.describe()).steps[0].last_failure.message


async def test_an_invalid_cursor_is_refused(sites, autojump_clock):
    """A worker cannot make the node read a history row that is not a checkpoint."""
    async with sites() as site:
        raw = await site.raw(JOIN_JSON)
        await site.client.start(ship.run, PARCEL)
        await raw.take()
        await raw.send(SaveCheckpoint(1, 1, "key", b"\x01"))
        assert (await raw.receive()).error is None
        for cursor in (-1, 1, 2**64 - 1):
            await raw.send(LoadCheckpoints(1, 2, cursor))
            assert "not a valid cursor" in (await raw.receive()).error.message


async def test_messages_that_cross_are_ignored(sites, autojump_clock):
    """A result that crosses ``Stop``, and a ``Take`` for an attempt that is gone, do no harm."""
    async with sites() as site:
        raw = await site.raw(evolve(JOIN_JSON, slots=2))
        first = await site.client.start(ship.run, PARCEL)
        await raw.take()
        second = await site.client.start(ship.run, PARCEL)
        offer = await raw.receive()
        await second.terminate()
        await first.terminate()
        assert await raw.receive() == Stop(1, cancel=True)
        await raw.send(Ended(1, "null"), Report(1), Take(1), Take(offer.number))
        assert await raw.receive() == Nothing(offer.number)
        assert await raw.is_served()


async def test_a_worker_has_no_more_open_offers_than_slots(sites, autojump_clock):
    """A backlog stays on the node."""
    async with sites() as site:
        raw = await site.raw(Join("js-1", (("js", "ship"),), 2, 60_000))
        for _ in range(5):
            await site.client.start(ship.run, PARCEL)
        await trio.sleep(1)
        assert [(await raw.receive()).number for _ in range(2)] == [1, 2]
        assert await raw.is_served()


async def test_another_version_of_the_protocol_is_refused(sites, autojump_clock):
    """The hello says which version the node knows."""
    async with sites() as site:
        with pytest.raises(fa.Refused, match="version 1 of the worker protocol, not 2"):
            await site.raw(facts={"worker": 2})


async def test_a_worker_refuses_a_node_that_is_too_old(sites, autojump_clock, monkeypatch):
    """The error tells the operator how to upgrade the node."""
    async with sites() as site:
        monkeypatch.setattr("flowactor.transport.hello.OLDEST_LEVEL", LEVEL + 1)
        transport = site.nodes.wires.transport("w")
        with pytest.raises(fa.Refused, match="stop all nodes, and start the new version"):
            async with fa.Worker(fa.App([ship]), "memory:1", transport=transport):
                pass
