"""Rights to workflow types for every kind of request, and what the audit log learns."""

import json
from datetime import UTC, datetime, timedelta
from typing import get_args

import attrs
import pytest
import trio

import flowactor as fa
from flowactor.client.calls import typed as typed_calls
from flowactor.client.forks.planning import fork_request
from flowactor.client.imports import ImportPlan
from flowactor.cluster.api.access import Access
from flowactor.identity import slot_of
from flowactor.machine.requests import SignalRun, StartRun
from flowactor.observability import ignore
from flowactor.observability.audit_file import AuditFile
from flowactor.observability.events import AccountActed
from flowactor.protocol.bulk import StartBulk
from flowactor.protocol.requests import Body, DescribeRun, Request
from flowactor.protocol.selection import Criteria
from flowactor.protocol.statistics import GetStatistics
from flowactor.security import Account, Role
from flowactor.workflow import HandlerKind
from tests.cluster.harness import cluster
from tests.features.actors.shop import Cart
from tests.security.access_checks import CLERK, access


@fa.workflow
class Order:
    async def run(self) -> None:
        await fa.sleep(3600)

    @fa.signal
    def note(self, text: str) -> None:
        pass


@fa.workflow
class Refund(Order):
    pass


@fa.step
async def note_salary() -> None:
    fa.logger.warning("from a step")


@fa.workflow
class Payroll(Order):
    async def run(self) -> None:
        fa.logger.warning("from the code")
        await note_salary()
        await super().run()


APP = fa.App([Order, Refund, Payroll])


@pytest.mark.long
async def test_no_request_reaches_a_run_of_another_type(tmp_path, autojump_clock):
    """Each kind is tried, by workflow id and by run id, on a node that must relay it."""
    filtered = {"FollowEvents", "SelectRuns", "GetStatistics"}
    harmless = {"OpenSession", "DescribeCluster", "DescribeHosts", "CheckReady", "CheckSafeToStop"}
    harmless.add("DescribeKeys")  # the ids of keys, but no secrets
    harmless.add("DescribeWorkers")  # counts and names of steps, but no runs
    async with cluster(tmp_path, APP, 4) as group:
        admin = group.client(1)
        target = await admin.cluster.create([1, 3, 4])
        await admin.cluster.move([slot_of("pay"), slot_of("b")], target)
        await trio.sleep(5)
        pay = await admin.start(Payroll, id="pay")
        assert pay.run_id in group.node(1).groups[target].machine.runs
        assert target not in group.node(2).groups
        for kind in (k for k in get_args(Body) if k.__name__ not in filtered | harmless):
            for workflow_id, run_id in (("pay", ""), ("", pay.run_id)):
                known = {"workflow_id": workflow_id, "run_id": run_id, "workflow_type": "Payroll"}
                known["start"] = StartRun(workflow_id, run_id, "Payroll", 1, b"", 0)
                known["criteria"] = Criteria(("Payroll",))
                names = [each.name for each in attrs.fields(kind) if each.default is attrs.NOTHING]
                body = kind(**{name: known.get(name, "") for name in names})
                answer = await access(group.node(2)).request(Request(0, 5000, "s", 1, 0, body))
                assert answer.code == "Forbidden", body

        clerk = fa.Client(access(group.node(2)))
        for name, kind in {"pay": "Order", "new": "Payroll"}.items():
            start = StartRun(name, "run", kind, 0, b"", 0)
            with pytest.raises(fa.Forbidden, match="workflow type Payroll"):
                await clerk._sender.change(SignalRun(name, "", "note", b"", start=start))
        for name, kind in {"a": Order, "b": Refund, "c": Order}.items():
            await trio.sleep(1)
            await clerk.start(kind, id=name)
        page = await clerk.list(offset=1)
        assert ([run.workflow_id for run in page.runs], page.total) == (["b", "a"], 3)
        found = await clerk.cluster.statistics(datetime(2000, 1, 1, tzinfo=UTC), timedelta(1), 1)
        assert [each.workflow_type for each in found.types] == ["Order", "Refund"]
        assert found.started == (3,)
        with pytest.raises(fa.Forbidden, match="workflow type Payroll"):
            await clerk._sender.read(GetStatistics(1, 1, 1, ("Payroll",)))
        seen = set()
        with trio.move_on_after(5):
            async for event in clerk.events():
                seen.add(event.workflow_id)
        assert seen == {"a", "b", "c"}


@pytest.mark.long
async def test_a_bulk_operation_belongs_to_the_types_that_it_selects(tmp_path, autojump_clock):
    """Its id gives no right: not to its run, and not to the session in which it acts."""
    async with cluster(tmp_path, APP, 1) as group:
        admin, clerk = group.client(1), fa.Client(access(group.node(1)))
        await admin.start(Order)
        for types in (None, Payroll, [Order, Payroll]):
            begun = await admin.select(type=types).begin("pause")
            run = clerk.get_handle("", begun.run.run_id)
            for ask in (clerk.get_bulk(begun.id).report, run.export, run.terminate, run.delete):
                with pytest.raises(fa.Forbidden):
                    await ask()
        body = StartBulk("mine", run.run_id, Criteria(), "pause")
        with pytest.raises(fa.InvalidInput, match="id of a bulk operation"):
            await clerk._sender.change(body)
        body = StartRun("mine", "mine", "Order", 1, fa.call(Order.run).arguments, 0)
        request = Request(0, 5000, f"bulk {run.run_id}", 99, 99, body)
        assert (await access(group.node(1)).request(request)).code == "Forbidden"
        for selection in (admin.select(type=Order), clerk.select()):
            assert (await clerk.get_bulk((await selection.begin("resume")).id).wait()).total == 1


@pytest.mark.long
async def test_log_lines_stay_with_the_type_that_wrote_them(tmp_path):
    """They outlast their run, and clients choose ids: a later run may have the same two."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    async with fa.Node(APP, config) as node:
        admin, portal = node.client, node.client._sender._portal
        clerk = fa.Client(access(node), home=portal)
        pay = await admin.start(Payroll, id="pay")
        await clerk.start(Order, id="mine")
        async for event in pay.events():
            if event.kind == "timer_armed":
                break
        entitled = access(node, account=Account("hr", Role.READER, ("Payroll",)))
        assert len((await fa.Client(entitled, home=portal).get_handle("pay").logs()).lines) == 2
        for workflow_id in ("pay", "", "mine"):
            with pytest.raises((fa.Forbidden, fa.NotFound)):
                await clerk.get_handle(workflow_id, pay.run_id).logs()
        await pay.terminate()
        await pay.delete()
        start = StartRun("pay", pay.run_id, "Order", 1, fa.call(Order.run).arguments, 0)
        await admin._sender.change(start)
        assert (await clerk.get_handle("pay").logs()).lines == ()


@pytest.mark.long
async def test_the_run_id_of_a_run_in_another_group_cannot_be_taken(tmp_path, autojump_clock):
    """One run would overwrite the other when a slot moves."""
    async with cluster(tmp_path, APP, 1) as group:
        admin, clerk = group.client(1), fa.Client(access(group.node(1)))
        await admin.cluster.move([slot_of("pay")], await admin.cluster.create([1]))
        await trio.sleep(5)
        taken = (await admin.start(Payroll, id="pay")).run_id
        start = StartRun("mine", taken, "Order", 1, fa.call(Order.run).arguments, 0)
        assert (await clerk._sender.change(start)).run_id != taken
        note = typed_calls.handler_call(HandlerKind.SIGNAL, Order.note, ("hello",)).arguments
        await clerk._sender.change(
            SignalRun("noted", "", "note", note, start=attrs.evolve(start, workflow_id="noted"))
        )
        assert (await clerk.get_handle("noted").describe()).run_id != taken

        mine = clerk.get_handle("mine")
        await mine.terminate()
        history = await mine.export()
        for body in (
            StartBulk(f"bulk-{taken}", taken, Criteria(), "pause"),
            fork_request(history, "", "forked", taken, 0, None),
            attrs.evolve(ImportPlan(history).piece(0), workflow_id="imported", run_id=taken),
        ):
            answer = await access(group.node(1)).request(Request(0, 5000, "s", 1, 0, body, hops=1))
            assert answer.code == "AlreadyExists", body


@pytest.mark.long
async def test_the_first_message_to_an_actor_needs_its_type(tmp_path, autojump_clock):
    """There is no run yet whose type could be checked."""
    async with cluster(tmp_path, fa.App([Cart]), 1) as group:
        with pytest.raises(fa.Forbidden, match="workflow type Cart"):
            await fa.Client(access(group.node(1))).get_actor(Cart, "a").update(Cart.fill, 1)
        shop = access(group.node(1), account=Account("shop", Role.OPERATOR, ("Cart",)))
        cart = fa.Client(shop).get_actor(Cart, "a")
        assert [await cart.update(Cart.fill, count) for count in (1, 2)] == [1, 2]


async def test_an_id_that_only_looks_like_an_actor_gives_no_right(tmp_path, autojump_clock):
    """A run of another type takes the id between the check and the request."""
    async with cluster(tmp_path, APP, 1) as group:
        admin = group.client(1)
        await admin.start(Order, id="first")

        async def serve(request):
            answer = await admin._sender._channel.request(request)
            if isinstance(request.body, DescribeRun):
                await admin.start(Payroll, id="Order/7")
            return answer

        with pytest.raises(fa.NotFound):
            await fa.Client(Access(CLERK, serve, ignore)).get_handle("Order/7").terminate()
        assert (await admin.get_handle("Order/7").describe()).status.is_open


@pytest.mark.long
async def test_hanging_up_does_not_hide_a_change(tmp_path, autojump_clock):
    """It is applied all the same, so it is in the audit log. Values never are."""
    events = []
    async with cluster(tmp_path, APP, 3) as group:
        leader = group.leader()
        clerk = fa.Client(access(group.node(leader), events.append))
        run = await clerk.start(Order, id="a")
        await clerk.get_handle("", run.run_id).signal("note", "a secret")
        group.isolate(leader)
        with trio.move_on_after(0.05):
            await clerk.start(Order, id="b")
        group.heal()
        await trio.sleep(1)
        await clerk.get_handle("b").describe()
    assert [(event.target, event.outcome) for event in events] == [
        ("a", "done"),
        (f"{run.run_id} note", "done"),
        ("b", "unknown"),
    ]


def test_the_audit_file_can_be_rotated(tmp_path):
    """Each event is one line, whatever is in it."""
    path = tmp_path / "audit"
    audit = AuditFile(path, lambda: 0)
    path.rename(tmp_path / "audit.1")
    audit(AccountActed("eve", "operator", "", "start run", "a\n{}", "done"))
    audit.close()
    assert [json.loads(line)["target"] for line in path.read_text().splitlines()] == ["a\n{}"]
    with pytest.raises(fa.ConfigurationError, match="cannot be written"):
        AuditFile(tmp_path / "missing/audit", lambda: 0)
