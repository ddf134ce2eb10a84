"""Messages that leave before a committed entry is applied."""

from collections import Counter

import pytest
import trio

import flowactor as fa
from flowactor.cluster.group.batching import NextEntry
from flowactor.cluster.group.messages import BatchInput
from flowactor.cluster.system_clock import SystemClock
from flowactor.codec.records import encode
from flowactor.concurrency import TURN
from flowactor.limits import (
    DUE_AT_ONCE_MAX,
    LINGER_OPERATIONS_MIN,
    PORTION_OPERATIONS_MAX,
    TICK_SECONDS,
)
from flowactor.machine.operations import ReassignRuns
from flowactor.raft import Append, AppendReply
from tests.cluster.api.direct_changes import direct
from tests.cluster.group.stalling_disks import Stall, StallingDisk
from tests.cluster.harness import cluster

APP = fa.App([])


def watch_sends(group, kind):
    """Returns a list that gets each message of this kind, with the index applied when it leaves."""
    sent, driver = [], group._driver
    send = driver._send

    def noted(peer, envelope):
        send(peer, envelope)
        if isinstance(envelope.message, kind):
            TURN.then(lambda: sent.append((peer, envelope.message, group.applied)))

    driver._send = noted
    return sent


async def test_a_follower_acknowledges_before_it_applies(tmp_path, autojump_clock, nursery):
    """The news of a commit comes with the next entry, for which the leader waits."""
    async with cluster(tmp_path, APP) as c:
        leader = c.leader()
        variable, _ = await direct(c, leader, nursery)
        sent = watch_sends(c.node(leader % 3 + 1).group, AppendReply)
        for number in range(5):
            await variable.set(number)
        await c.converge()
        lags = {reply.index - applied for _, reply, applied in sent[1:5]}
        assert lags == {2}


@pytest.mark.long
@pytest.mark.parametrize("is_awaited", [False, True])
async def test_a_hanging_write_holds_no_commit_back(tmp_path, autojump_clock, nursery, is_awaited):
    """It is applied with the next tick; at once, if a client of the follower waits for anything."""
    stalls = {number: Stall() for number in (1, 2, 3)}

    def disk(path):
        return StallingDisk(path, stalls[int(path.name.split("-")[1])])

    async with cluster(tmp_path, APP, disk=disk) as c:
        leader = c.leader()
        follower = leader % 3 + 1
        variable, _ = await direct(c, leader, nursery)
        other = c.client(follower).variable("other", int)
        await other.set(0)
        group = c.node(follower).group
        await variable.set(1)
        await trio.testing.wait_all_tasks_blocked()
        first = c.node(leader).group.applied
        assert group.applied < first == group.progress().last_index
        stalls[follower].hangs = True
        async with trio.open_nursery() as writing:
            writing.start_soon((other if is_awaited else variable).set, 2)
            await trio.testing.wait_all_tasks_blocked()
            assert group.progress().commit_index >= first
            assert (group.applied == first) is is_awaited
            await trio.sleep(TICK_SECONDS * 1.5)
            assert group.applied == first
            stalls[follower].release()
        await c.converge()


@pytest.mark.long
@pytest.mark.parametrize("count", [LINGER_OPERATIONS_MIN - 1, LINGER_OPERATIONS_MIN])
async def test_a_leader_shares_a_large_commit_first(tmp_path, autojump_clock, nursery, count):
    """The follower with the operations hears of it first, and no time passes until it is applied.
    A small entry is applied at once.
    """
    async with cluster(tmp_path, APP) as c:
        leader = c.leader()
        follower = leader % 3 + 1
        variable, _ = await direct(c, follower, nursery)
        group = c.node(leader).group
        await trio.sleep(0.05)
        index, begun, sent = group.applied + 1, trio.current_time(), watch_sends(group, Append)
        async with trio.open_nursery() as writing:
            for number in range(count):
                writing.start_soon(variable.set, number)
        await trio.testing.wait_all_tasks_blocked()
        assert (group.applied, trio.current_time()) == (index, begun)
        told = [at for peer, append, at in sent if peer == follower and append.commit == index]
        assert told == [index - (count == LINGER_OPERATIONS_MIN)]


def test_a_backlog_of_operations_leaves_in_portions():
    """Each portion waits until the last one is applied, and each sender keeps its order."""
    entry, sent = NextEntry(SystemClock()), BatchInput()
    own, forwarded = ([b"%s%d" % (tag, n) for n in range(1000)] for tag in (b"own", b"other"))
    batch = BatchInput([], list(own), list(forwarded))
    for index in range(1, 4):
        entry.exchange(batch, index - 1)
        assert len(batch.operations) == len(batch.forwarded) == PORTION_OPERATIONS_MAX // 2
        sent.operations += batch.operations
        sent.forwarded += batch.forwarded
        entry.appended(index, batch)
        entry.exchange(batch := BatchInput(), index - 1)
        assert (batch.operations, batch.forwarded, entry.is_holding) == ([], [], True)
    entry.exchange(batch, 3)
    assert (sent.operations + batch.operations, sent.forwarded + batch.forwarded) == (
        own,
        forwarded,
    )
    assert not entry.is_holding


@fa.workflow
async def noon(seconds: float) -> None:
    await fa.gather(*(fa.sleep(seconds) for _ in range(4 * DUE_AT_ONCE_MAX - 1)))


async def test_writes_wait_for_a_backlog_of_timers(tmp_path, autojump_clock):
    """A write that arrives with them would otherwise fire them all in one entry."""
    async with cluster(tmp_path, fa.App([noon])) as c:
        group, client = c.node(c.leader()).group, c.client(c.leader())
        run = await client.start(noon, 5)
        await trio.sleep(1)
        fired, fire = Counter(), group.machine._fire
        group.machine._fire = lambda due: fired.update([group.applied]) or fire(due)
        await trio.sleep(3.9)
        due_ns = group.machine.next_due_ns
        autojump_clock.jump((due_ns - group.clock.now_ns()) / 10**9 + 0.001)
        group.propose(encode(ReassignRuns(99, 0)))
        await run.result()
        assert fired.total() == 4 * DUE_AT_ONCE_MAX - 1
        assert max(fired.values()) <= 2 * DUE_AT_ONCE_MAX
