"""A node that returns to a busy cluster gets no runs until it has caught up."""

import pytest

import flowactor as fa
from flowactor.cluster.group.actor import GroupActor
from flowactor.codec.records import decode
from flowactor.limits import ANNOUNCE_ENTRIES_BEHIND_MAX
from flowactor.machine.operations import AnnounceNode
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long


@fa.workflow
async def job() -> None:
    pass


async def test_a_node_catches_up_before_it_announces_itself(tmp_path, autojump_clock, monkeypatch):
    """Whenever a replica proposes its announcement, it is close to the leader's state."""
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
        far_ahead = leading.applied + ANNOUNCE_ENTRIES_BEHIND_MAX + 20
        while leading.applied < far_ahead:
            await c.client(leader).execute(job)
        await c.until(lambda: not leading.machine.nodes[absent].alive)
        monkeypatch.setattr(GroupActor, "propose", note_lag)
        await c.start(absent)
        await c.until(lambda: leading.machine.nodes[absent].alive)
    assert max(lags) <= ANNOUNCE_ENTRIES_BEHIND_MAX
