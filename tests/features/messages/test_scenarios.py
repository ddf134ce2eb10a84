"""Children and messages on whole nodes."""

import re

import pytest
import trio

import flowactor as fa
from flowactor.cli.cluster_tables import print_cluster
from flowactor.cli.output import Output
from flowactor.cli.run_tables import print_family
from flowactor.concurrency import Promise
from tests.features.messages import family, scenarios
from tests.features.messages.conftest import APP, add_group
from tests.features.messages.delivery import drained, name_in
from tests.released.recordings import recording


@pytest.mark.long
@pytest.mark.parametrize("scenario", scenarios.ALL)
async def test_each_scenario_holds_on_one_node(nodes, autojump_clock, scenario):
    """Every message is handled in the entry that sends it."""
    async with nodes() as c:
        await scenario(c.client(1))


@pytest.mark.long
@pytest.mark.parametrize("groups", [1, 2])
async def test_all_scenarios_hold_on_three_nodes(nodes, autojump_clock, groups):
    """Afterwards the outboxes are empty and the replicas equal."""
    async with nodes(3, groups) as c:
        for scenario in scenarios.ALL:
            await scenario(c.client(2))
        await drained(c)
        await c.converge()


@pytest.mark.long
async def test_500_children_survive_the_owner_of_their_parent(nodes, autojump_clock):
    """Half of them are in another group. Then the same without a crash, and failing fast."""
    async with nodes(3, 2) as c:
        await c.client(1).start(family.FansOut.run, 500, True, 1, id="fan")
        await scenarios.eventually(c.client(1).get_handle("fan-499").describe)
        assert (await c.client(2).get_handle("fan").describe()).owner == 1
        c.kill(1)
        assert await c.client(2).get_handle("fan").result() == scenarios.collected("fan", 500)
        await scenarios.fan_out(c.client(2), 500)
        await drained(c)


@pytest.mark.long
async def test_signals_keep_their_order_while_slots_move(nodes, autojump_clock):
    """Senders and target may end up on different nodes."""
    async with nodes(3) as c:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scenarios.signals, c.client(1), 30, 2, 0.2)
            await add_group(c, apart=True)
        await drained(c)


@pytest.mark.long
async def test_messages_for_a_lost_group_wait_and_are_shown(nodes, autojump_clock, capsys):
    """No more than the limit are on their way. All arrive, in order, when the group is back."""
    async with nodes(3) as c:
        await add_group(c, apart=True)
        client, here, there = c.client(1), name_in(c, 1), name_in(c, 2)
        target = await client.start(family.Listens.run, id=there)
        c.isolate(4, 5, silent=False)
        sender = await client.start(family.Tells.run, there, 1, 1100, id=here)
        with pytest.raises(fa.DeadlineExceeded, match=f"delivery of a message to '{there}'"):
            await sender.result(10)
        print_family(Output(as_json=False), await sender.describe(), ())
        print_cluster(Output(as_json=False), await client.status())
        shown = capsys.readouterr().out
        assert re.search(rf"undelivered messages: 1000.*{there} +signal note", shown, re.DOTALL)
        assert "group 1 has 1000 undelivered messages; the oldest has waited 10." in shown
        readings = await c.node(c.node(1).group.leader).metrics.read()
        assert readings["flowactor_messages_undelivered"] == {(): 1000}
        assert readings["flowactor_message_delay_seconds"][()] > 9
        c.heal()
        await sender.result()
        await target.signal(family.Listens.stop)
        assert await target.result() == [f"{here}-{n}" for n in range(1100)]


@pytest.mark.long
async def test_messages_pass_a_member_that_is_cut_off_from_its_group(nodes, autojump_clock):
    """Node 3 is the first that the senders ask."""
    async with nodes(3) as c:
        await add_group(c, apart=True)
        target = await c.client(4).start(family.Listens.run, id=name_in(c, 2))
        c.silence([3], [4, 5])
        c.silence([4, 5], [3])
        sender = await c.client(1).start(family.Tells.run, target.id, 3, 1, id=name_in(c, 1))
        await sender.result(20)
        c.heal()


@pytest.mark.long
async def test_a_stamp_is_used_only_after_a_read_barrier(nodes, autojump_clock, monkeypatch):
    """A deposed leader must not put a fresh stamp on its old rows."""
    async with nodes(1, 2) as c:
        barrier = Promise()
        monkeypatch.setattr(c.node(1).group, "ask_barrier", lambda: barrier)
        target = await c.client(1).start(family.Listens.run, id=name_in(c, 2))
        sender = await c.client(1).start(family.Tells.run, target.id, 1, 1, id=name_in(c, 1))
        await trio.sleep(3)
        assert "signal_received" not in [event.kind for event in await target.history()]
        barrier.set(None)
        await sender.result(1)


@pytest.mark.long
async def test_more_children_than_the_outbox_holds_run_at_once(nodes, autojump_clock):
    """The end of their parent sends more than one entry handles."""
    async with nodes() as c:
        parent = await c.client(1).start(family.FansOut.run, 1100, True, 1000, id="many")
        await scenarios.eventually(c.client(1).get_handle("many-1099").describe)
        await parent.terminate()
        await c.until(lambda: not c.node(1).group.machine.runs, "all are cancelled")
        await drained(c)


@recording(APP, level=3)
async def parent_before_children(c):
    run = await c.client(1).start(family.Races.run, id="r")
    with pytest.raises(fa.DeadlineExceeded, match="parked: its code needs level 4"):
        await run.result(1)


async def test_a_parent_waits_until_all_nodes_are_upgraded(tmp_path, autojump_clock):
    """It is parked until then, and continues without an operator."""
    async with parent_before_children.upgraded(tmp_path) as c:
        assert await c.client(1).get_handle("r").result() == 9
