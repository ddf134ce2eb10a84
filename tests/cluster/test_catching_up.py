"""A node that returns to a busy cluster gets no runs until it has caught up."""

from collections import deque

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

import flowactor as fa
from flowactor.cluster.group.actor import GroupActor
from flowactor.cluster.runs.catching_up import CatchUp
from flowactor.codec.records import decode, encode
from flowactor.limits import NANOSECONDS, TICK_SECONDS
from flowactor.machine.operations import AnnounceNode, ReassignRuns
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long

LEASE_TICKS = 15
TICK_NS = round(TICK_SECONDS * NANOSECONDS)
LEASE_NS = LEASE_TICKS * TICK_NS


@fa.workflow
async def job() -> None:
    pass


async def test_a_node_catches_up_before_it_announces_itself(tmp_path, autojump_clock, monkeypatch):
    """Whenever a replica proposes its announcement, it has the leader's state."""
    lags = []
    propose = GroupActor.propose

    def note_lag(group, operation):
        if group.group == 1 and isinstance(decode(operation), AnnounceNode):
            lags.append(leading.applied - group.applied)
        propose(group, operation)

    async with cluster(tmp_path, fa.App([job]), 3) as c:
        leader = await c.settle()
        leading = c.node(leader).groups[1]
        absent = leader % 3 + 1
        await c.stop(absent)
        far_ahead = leading.applied + 30
        while leading.applied < far_ahead:
            await c.client(leader).execute(job)
        await c.until(lambda: not leading.machine.nodes[absent].alive)
        monkeypatch.setattr(GroupActor, "propose", note_lag)
        await c.start(absent)
        await c.until(lambda: leading.machine.nodes[absent].alive)
    assert max(lags) == 0


async def test_a_woken_node_reads_its_backlog_before_it_announces_itself(
    tmp_path, autojump_clock, monkeypatch
):
    """The messages that have waited for a frozen node contain outdated commit indexes."""
    lags, backlog = [], deque()
    propose, receive = GroupActor.propose, GroupActor.receive

    def note_lag(group, operation):
        if group is frozen and isinstance(decode(operation), AnnounceNode):
            lags.append(leading.applied - group.applied)
        propose(group, operation)

    def hold(group, *message):
        if group is frozen:
            backlog.append(message)
        else:
            receive(group, *message)

    async with cluster(tmp_path, fa.App([job]), 3) as c:
        leader = await c.settle()
        absent = leader % 3 + 1
        leading, frozen = c.node(leader).groups[1], c.node(absent).groups[1]
        monkeypatch.setattr(GroupActor, "propose", note_lag)
        monkeypatch.setattr(GroupActor, "receive", hold)
        leading.propose(encode(ReassignRuns(absent, leading.status.term)))
        await c.until(lambda: not leading.machine.nodes[absent].alive)
        for _ in range(30):
            await c.client(leader).execute(job)
        with trio.fail_after(60):
            while not leading.machine.nodes[absent].alive:
                if backlog:
                    receive(frozen, *backlog.popleft())
                await trio.sleep(0.01)
        monkeypatch.undo()
    assert max(lags) == 0


@given(
    backlog=st.integers(0, 1000),
    load=st.integers(0, 50),
    spare_capacity=st.integers(1, 50),
    disk_ticks=st.integers(0, LEASE_TICKS),
)
def test_a_replica_that_keeps_up_is_accepted_within_a_lease_of_its_leader(
    backlog, load, spare_capacity, disk_ticks
):
    """The rates are entries per tick. Under load, a slow disk keeps the replica behind for good."""
    catch_up = CatchUp(LEASE_NS)
    applied = 0
    for tick in range(2 * backlog + 3 * LEASE_TICKS):
        commit = backlog + tick * load
        applied = min(applied + load + spare_capacity, max(commit - disk_ticks * load, 0))
        if catch_up.advance(applied, commit, tick * TICK_NS):
            assert commit - applied <= LEASE_TICKS * load
            return
    pytest.fail("the replica was never accepted")


@given(delays_ns=st.lists(st.integers(0, TICK_NS - 1)).map(sorted))
def test_a_commit_index_from_before_a_long_round_is_not_trusted(delays_ns):
    """The node was too busy to read its sockets, and is asked again before it has read them."""
    catch_up = CatchUp(LEASE_NS)
    assert not catch_up.advance(applied=0, leader_commit=100, now_ns=0)
    end_ns = 2 * LEASE_NS
    for delay_ns in [0, *delays_ns]:
        assert not catch_up.advance(applied=100, leader_commit=100, now_ns=end_ns + delay_ns)
    assert catch_up.advance(applied=100, leader_commit=100, now_ns=end_ns + TICK_NS)
