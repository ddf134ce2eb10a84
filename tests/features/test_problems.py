"""``status`` and the metrics show what is wrong, and stop showing it when it is fixed."""

import pytest
import trio

import flowactor as fa
from flowactor.cli import cluster_tables
from flowactor.cli.output import Output
from flowactor.client.views import cluster as cluster_views
from flowactor.cluster.api.replica_reports import merge_groups
from flowactor.cluster.api.type_rights import TypeRights
from flowactor.codec import records
from flowactor.errors import StorageFull
from flowactor.metrics.catalog import CATALOG
from flowactor.protocol.findings import Cause, Finding
from flowactor.protocol.requests import DescribeCluster, Request
from flowactor.protocol.views import ClusterView, GroupView, NodeView, ReplicasView
from flowactor.security import Account, Role
from flowactor.storage.log_store import LogStore
from flowactor.workflow.steps.definition import STEP_NAMES
from tests.cluster.conftest import _fresh_world
from tests.cluster.harness import cluster
from tests.features.messages.conftest import add_group
from tests.features.problems import found, restart
from tests.features.queues.jobs import Job, Parent
from tests.metrics.scraping import scrape

__all__ = ["_fresh_world"]


@fa.step
async def dispatch_parcel() -> None:
    await trio.lowlevel.checkpoint()


@fa.workflow
class Shipment:
    async def run(self) -> None:
        await fa.sleep(86_400)
        await dispatch_parcel()


@fa.actor
class Till:
    def __init__(self, key: str) -> None:
        self.key = key

    @fa.signal
    def jam(self) -> None:
        raise ValueError("jammed")


def app(*workflows, schedules=(), **limits):
    queues = [fa.Queue("q", **limits)]
    return fa.App([Job, Parent, Till, *workflows], queues=queues, schedules=schedules)


@pytest.mark.long
async def test_status_shows_problems_with_advice(autojump_clock, tmp_path, capsys):
    """The client, the text and the JSON have the same list, and a healthy node has none."""
    async with cluster(tmp_path, app(), 1) as c:
        client = c.client(1)
        assert await found(client) == []
        await client.queues.pause("q", note="migration")
        assert await found(client) == [], "nothing waits"
        await client.start(Job.run, queue="q")
        await client.get_actor(Till, "a").signal(Till.jam)
        assert await found(client) == [("failed_messages", "Till", 1), ("queue_stalled", "q", 1)]
        assert (await scrape(c.node(1)))("flowactor_queue_stalled", queue="q") == 1

        view = await client.status()
        cluster_tables.print_cluster(Output(False), view)
        summary = "queue q is stalled, and 1 run is waiting: it is paused (migration)"
        advice = "Resume it with `flowactor queues resume q`."
        assert capsys.readouterr().out.endswith(f"\n{summary}\n  {advice}\n")
        assert cluster_views.cluster(view)["problems"][1] == {
            "kind": "queue_stalled",
            "name": "q",
            "count": 1,
            "summary": summary,
            "advice": advice,
        }

        await client.queues.resume("q")
        await client.get_actor(Till, "a").discard()
        assert await found(client) == []
        assert (await scrape(c.node(1)))("flowactor_queue_stalled", queue="q") == 0


@pytest.mark.long
async def test_parked_runs_and_the_queue_that_they_block(autojump_clock, tmp_path):
    """They are counted across restarts, until they are terminated or their code is back."""
    async with cluster(tmp_path, app(Shipment, concurrency=1), 1, seconds=1000) as c:
        await c.client(1).start(Shipment.run, id="holder", queue="q")
        await c.client(1).start(Shipment.run, id="other")
        await c.client(1).start(Job.run, queue="q")
        assert await found(c.client(1)) == []
        for _ in range(2):
            await restart(c, app(concurrency=1))
            assert await found(c.client(1)) == [("parked_runs", "", 2), ("queue_stalled", "q", 1)]
        assert (await scrape(c.node(1)))("flowactor_runs_parked") == 2
        await c.client(1).get_handle("other").terminate()
        parked, queue = (await c.client(1).status()).problems
        assert parked.summary.startswith("1 run is parked: holder: no live voter has registered")
        assert queue.summary.endswith("its slots are held by parked runs")
        await restart(c, app(Shipment, concurrency=1))
        assert await found(c.client(1)) == []


@pytest.mark.long
async def test_a_schedule_that_cannot_start_its_runs(autojump_clock, tmp_path):
    """A schedule that was created at runtime is found after a restart too, until a run starts."""
    async with cluster(tmp_path, app(Shipment), 1, seconds=1000) as c:
        await c.client(1).schedules.put(fa.Schedule("s", fa.call(Shipment.run), every=30))
        await c.client(1).schedules.pause("s")
        await restart(c, app())
        await c.client(1).schedules.resume("s")
        await trio.sleep(31)
        assert await found(c.client(1)) == [("schedule_failing", "s", 1)]
        await restart(c, app())
        [problem] = (await c.client(1).status()).problems
        assert "Shipment" in problem.summary
        assert (await scrape(c.node(1)))("flowactor_schedule_failing", schedule="s") == 1
        await c.client(1).schedules.pause("s")
        assert await found(c.client(1)) == []
        await c.client(1).schedules.resume("s")
        await restart(c, app(Shipment))
        await trio.sleep(61)  # one run starts, and the next time is skipped
        assert await found(c.client(1)) == []
        assert (await scrape(c.node(1)))("flowactor_schedule_failing", schedule="s") == 0


@pytest.mark.long
async def test_a_deadlocked_queue(autojump_clock, tmp_path):
    """It is reported within seconds, and no longer once the child has begun."""
    async with cluster(tmp_path, app(concurrency=1), 1) as c:
        await c.client(1).start(Parent.run, 5, id="boss", queue="q")
        await trio.sleep(3)
        [problem] = (await c.client(1).status()).problems
        assert "5 runs are waiting: boss holds a slot" in problem.summary
        await c.client(1).queues.change("q", concurrency=2)
        assert await found(c.client(1)) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("limits", "seconds", "is_stalled"),
    [
        ({"concurrency": 1}, 86_400, True),
        ({"concurrency": 1}, 15, False),
        ({"rate": fa.Rate(1, per=3600)}, 1, False),
    ],
    ids=["hanging run", "backlog", "rate limit"],
)
async def test_a_queue_is_stalled_only_if_no_run_begins(
    autojump_clock, tmp_path, monkeypatch, limits, seconds, is_stalled
):
    """An old backlog that moves is not a problem, and neither is waiting for a rate limit."""
    monkeypatch.setattr("flowactor.cluster.group.findings.QUEUE_STALLED_SECONDS", 20)
    async with cluster(tmp_path, app(**limits), 1) as c:
        for _ in range(4):
            await c.client(1).start(Job.run, seconds, queue="q")
        assert await found(c.client(1)) == []
        await trio.sleep(25)
        assert await found(c.client(1)) == [("queue_stalled", "q", 3)] * is_stalled


@pytest.mark.long
async def test_groups_at_risk_and_totals_of_groups(autojump_clock, tmp_path):
    """Followers report the same totals as leaders, and a missing voter is named."""
    async with cluster(tmp_path, app(), 3, seconds=1000) as c:
        await add_group(c)
        for key in "abcdefgh":
            await c.client(1).get_actor(Till, key).signal(Till.jam)
        for node in (1, 2, 3):
            assert await found(c.client(node)) == [("failed_messages", "Till", 8)]

        async def spare_voters():
            pages = [await scrape(c.node(node)) for node in c.running]
            return sum(page("flowactor_group_spare_voters", group="1") for page in pages)

        assert await spare_voters() == 1
        c.kill(3)
        await trio.sleep(10)
        *groups, _ = (await c.client(1).cluster.view(everywhere=True)).problems
        assert [(each.kind, each.name) for each in groups] == [("group_at_risk", n) for n in "012"]
        assert groups[0].advice.startswith("Start or reconnect node 3.")
        assert await spare_voters() == 0
        c.kill(2)
        await trio.sleep(10)
        assert [kind for kind, *_ in await found(c.client(1))][:3] == ["group_stopped"] * 3


@pytest.mark.long
async def test_full_disks_count_against_every_group(autojump_clock, tmp_path, monkeypatch):
    """Every node names them, also for groups that are idle, and no longer once there is space."""
    full, persist = set(), LogStore.persist

    def persist_if_there_is_space(store, writes):
        if any(c.node(node)._assembly.replicas.writer._store is store for node in full):
            raise StorageFull("no space left")
        persist(store, writes)

    monkeypatch.setattr(LogStore, "persist", persist_if_there_is_space)
    async with cluster(tmp_path, app(), 3, seconds=1000) as c:
        await trio.sleep(10)
        for node, kind in ((1, "group_at_risk"), (2, "group_stopped")):
            full.add(node)
            with trio.move_on_after(5):
                await c.client(3).variable("x", int).set(node)
            await trio.sleep(5)
            disks = [("disk_stalled", str(each), 1) for each in sorted(full)]
            for asked in c.running:
                assert await found(c.client(asked)) == [(kind, "0", 1), (kind, "1", 1), *disks]
            assert (
                "node 1 has a full disk"
                in (await c.client(3).cluster.check_safe_to_stop()).reasons[0]
            )
        first, _, disk, _ = (await c.client(3).status()).problems
        assert "nodes 1, 2 cannot write to disk" in first.summary
        assert disk.summary == "node 1 cannot write its log: its disk is full"
        full.clear()
        await trio.sleep(5)
        assert await found(c.client(3)) == []


@pytest.mark.long
async def test_a_group_whose_voters_cannot_reach_each_other(autojump_clock, tmp_path):
    """All connections stay open. A follower that only lacks its leader reports no stopped group."""
    async with cluster(tmp_path, app(), 3, seconds=1000) as c:
        await trio.sleep(10)
        leader = c.leader()
        follower = leader % 3 + 1
        c.silence([leader], [follower])
        await trio.sleep(10)
        assert "group_stopped" not in {kind for kind, *_ in await found(c.client(follower))}
        c.heal()
        await trio.sleep(10)
        c.isolate(1)
        c.isolate(2)
        await trio.sleep(6)
        problems = (await c.client(3).status()).problems
        assert [(x.kind, x.name) for x in problems] == [("group_stopped", n) for n in "01"]
        assert "lost its majority: of its 3 voters nodes 1, 2 are silent" in problems[0].summary


def test_a_machine_with_a_closed_second_port_is_not_told_to_start():
    """The advice names the port instead, whichever machine answers."""
    nodes = [NodeView(node, f"host{node}:7400", True, (), 0) for node in (1, 2, 3)]
    nodes.append(NodeView(4, "host1:7401", True, (), 0, liveness="suspect", machine=1))
    group = GroupView(1, "leader", 1, 2, 9, 9, 9, (2, 3, 4), ())
    for asked in (1, 2):
        at_risk, missing = ClusterView("c", asked, "", tuple(nodes), (group,), 0).problems
        assert at_risk.advice == "Check that the others can reach every port of node 1."
        assert (missing.kind, missing.name) == ("process_missing", "1")
        assert missing.summary.endswith("cannot be reached at host1:7401")


@pytest.mark.long
async def test_status_has_the_problems_of_groups_on_other_nodes(autojump_clock, tmp_path):
    """A view that lacks a group says so, instead of reporting that all is well."""
    async with cluster(tmp_path, app(), 3, seconds=1000) as c:
        await add_group(c, apart=True)
        for node in (4, 5):
            await c.stop(node)
            await c.start(node, app=app())
        await trio.sleep(10)
        for key in "abcdefgh":
            await c.client(1).get_actor(Till, key).signal(Till.jam)
        for node in (1, 3, 5):
            assert await found(c.client(node)) == [("failed_messages", "Till", 8)]
        assert [each.group for each in (await c.client(1).status()).groups] == [0, 1]
        first = (await c.client(1).cluster.view()).problems[0]
        assert (first.kind, first.name) == ("group_unchecked", "2")


@pytest.mark.long
async def test_findings_reach_only_those_who_may_read_them(autojump_clock, tmp_path):
    """They may name runs of any type."""
    async with cluster(tmp_path, app(), 1) as c:
        await c.client(1).get_actor(Till, "a").signal(Till.jam)
        await trio.sleep(1)
        view = await c.client(1).status()

    async def serve(request):
        await trio.lowlevel.checkpoint()
        return view if request.body == DescribeCluster() else ReplicasView(1, view.groups, ())

    async def sees_findings(serve, body):
        return b"failed messages" in records.encode(await serve(Request(0, 0, "", 0, 0, body)))

    for name in ("Till", "Job"):
        rights = TypeRights(Account("a", Role.READER, (name,)), serve, "status")
        assert await sees_findings(rights.request, DescribeCluster()) == (name == "Till")


@pytest.mark.parametrize(("applied", "is_shown"), [(9, True), (8, False)])
def test_a_follower_speaks_for_a_leader_that_reports_no_findings(applied, is_shown):
    """An old leader hides no problem during an upgrade, but a stale follower is not believed."""
    findings = (Finding(Cause.PARKED, "", 1),)
    leader = GroupView(1, "leader", 1, 2, 9, 9, 9, (1, 2), (), by_leader=True)
    follower = GroupView(1, "follower", 1, 2, 9, applied, applied, (1, 2), (), findings=findings)
    own = ReplicasView(1, (follower,), ())
    [merged] = merge_groups(own, [own, ReplicasView(2, (leader,), ())])
    assert merged.findings == (findings if is_shown else ())


async def test_counters_start_at_zero(autojump_clock, tmp_path, monkeypatch):
    """Before anything has happened, each counter has its series, so ``increase`` sees an event."""
    monkeypatch.setattr("flowactor.metrics.node_metrics.STEP_NAMES", {"dispatch_parcel"})
    assert "dispatch_parcel" in STEP_NAMES
    schedules = [fa.Schedule("s", fa.call(Job.run), every=3600)]
    async with cluster(tmp_path, app(Shipment, schedules=schedules), 1) as c:
        await trio.sleep(1)
        samples = (await scrape(c.node(1))).samples
    counters = {name for name, metric in CATALOG.items() if metric.kind == "counter"}
    # The names of patches and of Django tasks are not known in advance.
    assert counters - {name for name, _ in samples} == {
        "flowactor_patches_total",
        "flowactor_task_attempts_total",
        "flowactor_task_runs_closed_total",
    }
    for name, labels in {
        "runs_started": {"type": "Shipment"},
        "runs_closed": {"status": "failed", "type": "Shipment"},
        "actor_messages": {"outcome": "failed", "type": "Till"},
        "schedule_times": {"outcome": "refused", "schedule": "s"},
        "step_attempts": {"outcome": "failed", "step": "dispatch_parcel"},
    }.items():
        assert samples[f"flowactor_{name}_total", tuple(labels.items())] == 0
