"""While a hash slot moves, only the rows that must stay behind a frozen run wait for it."""

import pytest
import trio

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.outbox import delivery, ordering, searches
from flowactor.extending import without_waiting
from flowactor.identity import slot_of
from flowactor.placement.operations import MoveSlots
from tests.cluster.harness import cluster
from tests.cluster.moving import add_empty_group


@fa.workflow
async def finished() -> None:
    pass


@pytest.mark.parametrize("is_serial", [False, True])
async def test_a_frozen_run_holds_up_only_its_line(tmp_path, autojump_clock, caplog, is_serial):
    """The batch ends at once. The frozen row is retried soon, without an error or a warning."""
    rows = [outbox.Start.of(fa.call(finished), name) for name in ("frozen", "behind", "other")]
    pending = [
        searches.Pending(
            "starts", row.key, row.id, (0, number, ""), 0, 0, "", "", row, unread=set()
        )
        for number, row in enumerate(rows)
    ]
    line = [("line", "serial")] if is_serial else []
    chains = [line, line, []]
    batch = ordering.DeliveryBatch(
        [
            ordering.RowTurn(each, (("id", each.id), *more), each.row)
            for each, more in zip(pending, chains, strict=True)
        ]
    )
    async with cluster(tmp_path, fa.App([finished]), 1) as c:
        await add_empty_group(c)
        c.node(1).groups[2].pause_writes(5)
        await c.client(1).manage(MoveSlots((slot_of("frozen"),), 2))
        await c.until(lambda: c.node(1).groups[1].machine.elsewhere("frozen"))
        with trio.fail_after(0.5):
            outcomes = await delivery.send(without_waiting(c.client(1)), batch)
    assert [each.is_delivered for each in outcomes] == [False, not is_serial, True]
    assert [bool(each.due) for each in outcomes] == [True, is_serial, False]
    assert not any(each.error for each in outcomes)
    assert "outbox" not in caplog.text
