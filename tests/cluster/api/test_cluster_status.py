"""Views of the cluster, on any node."""

import pytest

import flowactor as fa
from flowactor.identity import SessionId
from flowactor.placement.operations import AddMember, CreateGroup
from flowactor.protocol.requests import ListRuns, Request
from tests.cluster.harness import cluster


@fa.workflow
class Sleeps:
    async def run(self) -> None:
        await fa.sleep_forever()


APP = fa.App([Sleeps])


@pytest.mark.long
async def test_view_of_all_groups_is_the_same_everywhere(tmp_path, autojump_clock):
    """Leaders, lags, open runs, owners and registered workflows are the same on every node, also
    for groups without a replica there. Without ``everywhere``, a node reports only its own groups,
    but ``status()`` still counts the runs of all.
    """
    async with cluster(tmp_path, APP) as c:
        await c.client(1).cluster.configure(failures=1)  # or else each node has all groups
        await c.client(1).cluster.configure(new_group_after_seconds=0)
        for _ in range(2):
            await c.join(APP)
        topology = c.node(1).controller.topology
        await c.until(lambda: {1, 2} == {*topology.slots} and not topology.moves)
        for number in range(20):
            await c.client(1 + number % 5).start(Sleeps.run, id=f"run {number}")
        told = []
        for asked in c.running:
            view = await c.client(asked).cluster.view(everywhere=True)
            groups = [(g.group, g.leader, g.voters, g.runs, g.owned) for g in view.groups]
            lagging = [(g.group, g.by_leader, dict(g.lags).keys()) for g in view.groups]
            nodes = [(n.node, n.runs_owned, n.workflows) for n in view.nodes]
            told.append((view.runs_open, groups, lagging, nodes))
            assert [p.runs for p in view.placements] == [g.runs for g in view.groups[1:]]
        assert told == [told[0]] * 5
        runs_open, groups, lagging, nodes = told[0]
        assert runs_open == 20 == sum(runs for _, runs, _ in nodes)
        assert [workflows for _, _, workflows in nodes] == [("Sleeps v1",)] * 5
        assert [group for group, leader, *_ in groups if leader] == [0, 1, 2]
        assert all(by_leader and lags for _, by_leader, lags in lagging)
        statuses = [await c.client(asked).status() for asked in c.running]
        assert any(len(each.groups) == 2 for each in statuses), "some node lacks a group"
        for status in statuses:
            assert status.runs_open == sum(each.runs for each in status.placements) == 20
            assert [(n.node, n.runs_owned, n.workflows) for n in status.nodes] == nodes


@pytest.mark.long
async def test_silent_group_is_shown_as_unknown(tmp_path, autojump_clock):
    """If the only node of a group is silent, the group's leader and runs are unknown, not zero, and
    the answer takes at most a second.
    """
    async with cluster(tmp_path, APP) as c:
        await c.client(1).manage(CreateGroup((3,)))
        topology = c.node(1).controller.topology
        await c.until(lambda: 2 in topology.reports)
        whole = await c.client(1).cluster.view(everywhere=True)
        assert [(group.group, group.leader) for group in whole.groups][2:] == [(2, 3)]
        c.isolate(3)
        view = await c.client(1).cluster.view(everywhere=True)
        assert [group.group for group in view.groups] == [0, 1]
        assert view.runs_open is None
        assert [node.runs_owned for node in view.nodes] == [0, 0, None]
        assert [placement.voters for placement in view.placements] == [(1, 2, 3), (3,)]


@pytest.mark.long
async def test_new_replica_explains_a_timeout(tmp_path, autojump_clock):
    """The only voter of a group is cut off before it can send anything to a new replica. That
    replica knows no members, and must not claim that all of them are alive.
    """
    async with cluster(tmp_path, APP) as c:
        await c.client(1).manage(CreateGroup((3,)))
        topology = c.node(1).controller.topology
        await c.until(lambda: 2 in topology.reports)
        c.isolate(3)
        await c.client(1).manage(AddMember(2, 1))
        await c.until(lambda: 2 in c.client(1)._sender._channel._services())
        router = c.client(1)._sender._channel
        asked = Request(1, 5000, SessionId(""), 0, 0, ListRuns("", "", 0, 1), group=2)
        refused = await router.request(asked)
        assert "as its replica is new and has received nothing yet" in refused.message


@pytest.mark.long
async def test_hosts_show_wrong_clocks_and_leave_out_silent_nodes(tmp_path, autojump_clock):
    """A node that does not answer delays the others' answers by a second at most."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Sleeps.run)
        c.members[2].clock.ahead_seconds = 7
        c.members[3].clock.ahead_seconds = -3
        hosts = await c.client(1).cluster.hosts()
        assert [round(host.ahead_ns / 1e9) for host in hosts] == [0, 7, -3]
        c.isolate(3)
        assert [host.node for host in await c.client(1).cluster.hosts()] == [1, 2]
        assert (await run.logs()).silent == (3,)
