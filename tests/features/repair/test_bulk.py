"""Actions on selections."""

import pytest
import trio

import flowactor as fa
from flowactor.client.forks.bulk import BulkForks
from flowactor.cluster.api.access import Access
from flowactor.protocol.bulk import StartBulk
from flowactor.protocol.selection import Criteria
from flowactor.security import Account, Role
from tests.features.repair.workflows import BROKEN, Fan, Line, Parent, Queue, counts


async def start_many(client, count, *call):
    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(client.start, *call)


@pytest.mark.long
async def test_each_action_reaches_its_runs(nodes, autojump_clock):
    """A second fork finds nothing to do, and the operations are not among the runs."""
    async with nodes(groups=2) as c:
        client, told = c.client(1), []
        runs = client.select()
        BROKEN.update(("b", "flaky"))
        await start_many(client, 6, Line.run, ["a", "b", "flaky"])
        await trio.sleep(1)
        BROKEN.remove("b")
        assert await runs.fork(progress=lambda *pair: told.append(pair)) == 6
        assert (told[-1], await runs.fork()) == ((6, 6), 0)
        await trio.sleep(1)
        assert (counts("ab"), await runs.retry_now()) == ([6, 12], 6)
        assert [await runs.pause(), await runs.pause()] == [6, 0]
        assert await client.select(paused=False).delete() == 6
        assert await client.search("paused=true").resume() == 6
        assert [await runs.cancel(), await runs.count()] == [6, 6]


@pytest.mark.long
async def test_signals_arrive_once_though_client_and_owner_die(nodes, autojump_clock):
    """The node dies when a step of the operation has had its effect, and is not recorded."""
    async with nodes(3) as c:
        await start_many(c.client(2), 60, Line.run, ["a"], 0, 30)
        await trio.sleep(1)
        router = c.client(1)._sender._channel
        serve = router.request

        async def deaf(request):
            answer = await serve(request)
            if request.session.startswith("bulk"):
                await trio.sleep_forever()
            return answer

        router.request = deaf
        begun = await c.client(1).select().begin("signal", name="note", arguments='"n"')
        await trio.sleep(2)
        assert (await begun.report()).done == 0
        c.kill(1)
        report = await c.client(2).get_bulk(begun.id).wait()
        assert (report.total, report.changed) == (60, 60)
        async for run in c.client(2).select():
            assert await c.client(2).get_handle(run.workflow_id).query(Line.seen) == ["a", "n"]


@pytest.mark.long
async def test_refusals_are_reported_while_all_slots_are_taken(nodes, autojump_clock, caplog):
    """Mistakes that concern every run are refused at once."""
    async with nodes() as c:
        client = c.client(1)
        await client.start(Queue.run, ["q"] * 99, id="busy")
        await client.start(Line.run, ["a"])
        assert await client.select().signal(Line.note, "n") == 1
        assert "1 runs refused" in caplog.text
        report = await (await client.select(status="running").begin("delete")).wait()
        assert ["terminate it first" in each.error for each in report.refusals] == [True, True]
        assert (await client.select().terminate(), counts("q")[0] < 9) == (2, True)
        for wrong in (
            client.select().begin("burn"),
            client.select(status="odd").pause(),
            client.start("flowactor.Bulk", "", b"", version=1),
        ):
            with pytest.raises(fa.InvalidInput):
                await wrong


async def test_an_account_stays_within_its_types(nodes, autojump_clock):
    """A fork must not start a child of another type for it either."""
    async with nodes() as c:
        BROKEN.add("b")
        await c.client(1).start(Line.run, ["a"], 50)
        await c.client(1).start(Fan.run, ["a"] * 20)
        await (await c.client(1).start(Parent.run, ["b"], id="parent")).wait()
        account = Account("sam", Role.OPERATOR, ("Fan", "Parent"))
        client = fa.Client(Access(account, c.client(1)._sender._channel.request, lambda _: None))
        assert await client.select().pause() == 1
        for forbidden in (client.select(type=Line).pause(), client.get_handle("parent").fork()):
            with pytest.raises(fa.Forbidden):
                await forbidden


@pytest.mark.long
@pytest.mark.parametrize("groups", [1, 2])
async def test_a_selected_child_is_forked_before_its_parent(nodes, autojump_clock, groups):
    """Or the parent would start it again, with the steps that it has completed."""
    names = [f"child-{number}" for number in range(4)]
    async with nodes(groups=groups) as c:
        client = c.client(1)
        BROKEN.update(names)
        for name in names:
            await (await client.start(Parent.run, [name], id=f"above {name}")).wait()
        BROKEN.clear()
        report = await (await client.select().begin("fork")).wait()
        assert (report.total, report.changed) == (8, 8)
        for name in names:
            assert await client.get_handle(f"above {name}").result() == [[f"{name}0", name]]
            assert counts([f"{name}0", name]) == [1, 2]


@pytest.mark.long
async def test_a_parent_is_refused_if_the_fork_of_its_child_has_failed(nodes, autojump_clock):
    """A child outside the selection would repeat its finished step, as in a single fork."""
    async with nodes() as c:
        client = c.client(1)
        BROKEN.add("d")
        parent = await client.start(Parent.run, ["d"], id="parent")
        await parent.wait()
        bulk = StartBulk("bulk-1", "1", Criteria(), "fork")
        forks = BulkForks(bulk, client._sender, c.node(1).group.clock.now_ns())
        await forks.prepare("parent", parent.run_id)
        await client.get_handle("d").wait()
        with pytest.raises(fa.Refused, match=r"its child d would be restarted: .* ended as failed"):
            await forks.prepare("parent", parent.run_id)
        assert counts(["d0", "d"]) == [1, 2]

        BROKEN.clear()
        assert await client.select(type=Parent).fork() == 0
        assert await client.select().fork() >= 1
        await client.get_handle("parent").result()
        assert counts(["d0", "d"]) == [1, 3]
