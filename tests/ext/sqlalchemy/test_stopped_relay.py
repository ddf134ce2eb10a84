"""A relay whose schedule is stopped is a problem, and its outbox is still counted."""

import pytest
import trio
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.outbox.relay import relay_of
from tests.cluster.harness import cluster
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.processes]


@fa.workflow
async def ship(order: int) -> int:
    return order


def test_a_paused_relay_is_reported_with_its_backlog(small_shop, monkeypatch):
    """The rows are written after its last round. They are delivered only once it is resumed."""
    monkeypatch.setattr("flowactor.ext.outbox.relay.ROUND_SECONDS", 0.5)
    monkeypatch.setattr("flowactor.ext.outbox.counting._INTERVAL_SECONDS", 0.5)
    db = small_shop.db
    client = small_shop.client(ship, schedules=[db.schedule])
    until(client.schedules.list)
    client.schedules.pause("outbox")
    client.schedules.trigger("outbox").result()  # like a round that the pause finds in progress
    until(lambda: not client.schedules.describe("outbox").running)
    with Session(small_shop.engine) as session, session.begin():
        for number in range(3):
            db.start(session, fa.call(ship, number), id=f"order-{number}")
    until(lambda: [each.waiting for each in client.status().outboxes] == [3])
    (problem,) = client.status().problems
    assert (problem.kind, problem.name) == ("outbox_stalled", "outbox")
    assert "flowactor schedules resume outbox" in problem.advice
    assert client.select(type=ship).count() == 0
    client.schedules.resume("outbox")
    assert client.status().problems == ()
    client.schedules.trigger("outbox")
    until(lambda: client.select(type=ship).count() == 3)
    until(lambda: not client.select(id_prefix="outbox~", status="running").count())
    client.schedules.delete("outbox")
    (problem,) = client.status().problems
    assert "its schedule was deleted" in problem.summary


async def test_a_relay_whose_run_is_paused_is_reported(tmp_path, autojump_clock):
    """The schedule starts no other run meanwhile."""

    async def hanging(_):
        await trio.sleep_forever()

    relay, schedule = relay_of("outbox", hanging, call_tables=hanging)
    async with cluster(tmp_path, fa.App([relay], schedules=[schedule]), 1) as group:
        client = group.client(1)
        await trio.sleep(10)
        assert (await client.status()).problems == ()
        assert await client.select(type="outbox", status="running").pause() == 1
        problems = (await client.status()).problems
        assert any("its relay is stopped: its run outbox@" in each.summary for each in problems)
