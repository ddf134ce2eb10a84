"""Quiet groups on whole nodes: an idle cluster sleeps, and wakes when it is needed."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
import trio

import flowactor as fa
from flowactor.cluster.group.actor import GroupActor
from flowactor.codec.records import decode
from flowactor.identity import GroupId
from flowactor.limits import (
    BEAT_SECONDS,
    DIRECTORY_VERSION_SECONDS,
    ELECTION_TICKS_MAX,
    OWNER_LEASE_SECONDS,
    SILENCE_SECONDS,
    TICK_SECONDS,
)
from flowactor.placement.operations import AddMember, CreateGroup, MoveMember, RemoveNode
from flowactor.placement.state import Topology
from flowactor.protocol.peer_messages import Heartbeat
from flowactor.transport.link import SendQueue
from tests.cluster.harness import OUTSIDE, Cluster, cluster

NOTICED_SECONDS = SILENCE_SECONDS + 2 * BEAT_SECONDS
"""The failure detector reports a silent node within this time."""
ELECTED_SECONDS = NOTICED_SECONDS + 2 * ELECTION_TICKS_MAX * TICK_SECONDS


@fa.step
async def mark(name: str) -> str:
    OUTSIDE.bump(name)
    await trio.lowlevel.checkpoint()
    return name


@fa.workflow(version=1)
class Waits:
    """Sleeps, or waits for a signal, and then executes a step."""

    def __init__(self) -> None:
        self.word = ""

    async def run(self, seconds: float) -> str:
        if seconds:
            await fa.sleep(seconds)
        else:
            await fa.wait_condition(lambda: bool(self.word))
        return await mark(f"done {self.word}")

    @fa.signal
    def say(self, word: str) -> None:
        self.word = word


APP = fa.App([Waits])


def groups(nodes: Cluster) -> list[GroupActor]:
    """All replicas of all groups on running nodes."""
    running = [nodes.node(number) for number in nodes.running]
    return [group for node in running for group in (node.group, node._replicas.management)]


def replicas(nodes: Cluster) -> dict[tuple[int, GroupId], GroupActor]:
    """All replicas on running nodes, including those of new groups."""
    return {
        (number, group): replica.group
        for number in nodes.running
        for group, replica in nodes.node(number)._replicas.replicas.items()
    }


async def rest(nodes: Cluster) -> None:
    """Wait until only heartbeats are left."""
    await nodes.until(
        lambda: all(group.ticking.rests for group in replicas(nodes).values()), "all rest"
    )


async def change(nodes: Cluster, operation: object, done: Callable[[Topology], object]) -> None:
    """Change the cluster, and wait until the change is complete and all groups sleep again."""
    await nodes.client(1).manage(operation)
    await nodes.until(
        lambda: (
            done(nodes.node(1).controller.topology) and not nodes.node(1).controller.topology.moves
        )
    )
    await rest(nodes)


async def lose(nodes: Cluster, gone: int) -> None:
    """Cut a node off. In the time allowed, the replicas that depend on it must wake, on this and on
    other nodes, and all others must sleep on. Then reconnect it, and wait until all sleep again.
    """
    before = replicas(nodes)
    assert all(group.status.quiet for group in before.values())
    concerned = {
        (number, group)
        for (number, group), replica in before.items()
        if replica.leader == gone != number
        or (replica.is_leader and gone in replica.status.configuration.members)
    }
    apart = {group for _, group in before} - {group for number, group in before if number == gone}
    woken = set()
    nodes.isolate(gone)
    for _ in range(round(NOTICED_SECONDS / TICK_SECONDS) + 1):
        await trio.sleep(TICK_SECONDS)
        woken |= {key for key, group in replicas(nodes).items() if not group.status.quiet}
    assert concerned
    assert concerned <= woken
    assert not apart.intersection(group for _, group in woken)
    nodes.heal()
    await trio.sleep(OWNER_LEASE_SECONDS)
    await rest(nodes)


@asynccontextmanager
async def sleeping(folder, **options) -> AsyncIterator[Cluster]:
    """Three nodes whose groups are all asleep."""
    async with cluster(folder, APP, **options) as nodes:
        await rest(nodes)
        yield nodes


@pytest.mark.long
async def test_idle_cluster_sleeps(tmp_path, autojump_clock, monkeypatch):
    """Without work, no group steps, ticks or sends. Only heartbeats remain: one in each direction
    and interval between a leader and its followers.
    """
    async with sleeping(tmp_path) as nodes:
        handled, sent = [], []
        process, add = GroupActor.process, SendQueue.add

        def processed(group, messages):
            handled.append(group.name)
            return process(group, messages)

        def queued(outbox, message):
            sent.append(message)
            return add(outbox, message)

        await trio.sleep(2 * DIRECTORY_VERSION_SECONDS)  # what was done last is marked
        monkeypatch.setattr(GroupActor, "process", processed)
        monkeypatch.setattr(SendQueue, "add", queued)
        await trio.sleep(60)
        assert handled == []
        assert {type(decode(message)) for message in sent} == {Heartbeat}
        leaders = {group.leader for group in groups(nodes)}
        pairs = {frozenset((leader, node)) for leader in leaders for node in nodes.running}
        pairs -= {frozenset((leader,)) for leader in leaders}
        assert len(sent) == pytest.approx(2 * len(pairs) * 60 / BEAT_SECONDS, abs=12)
        assert all(group.status.quiet for group in groups(nodes))


@pytest.mark.long
async def test_sleeping_cluster_answers(tmp_path, autojump_clock):
    """A write and a read wake the group, on any node, and it sleeps again afterwards."""
    async with sleeping(tmp_path) as nodes:
        for number in nodes.running:
            begun = trio.current_time()
            counter = nodes.client(number).variable("counter", int)
            await counter.set(number)
            assert await counter.get() == number
            assert trio.current_time() - begun < 2 * TICK_SECONDS
            await rest(nodes)


@pytest.mark.long
@pytest.mark.parametrize("silent", [False, True])
async def test_failure_detected_on_idle_cluster(tmp_path, autojump_clock, silent):
    """Rule *failure_detected_on_idle_cluster*: an owner that dies or falls silent in a sleeping
    cluster loses its runs after one lease, not later, whether or not it was also the leader.
    """
    async with sleeping(tmp_path) as nodes:
        leader = nodes.leader()
        follower = next(number for number in nodes.running if number != leader)
        for owner in (follower, leader):
            run = await nodes.client(owner).start(Waits.run, 0.0, id=f"of {owner}")
            await rest(nodes)
            begun = trio.current_time()
            nodes.isolate(owner, silent=silent)
            await nodes.until(lambda run=run, owner=owner: nodes.owner(run) != owner)
            passed = trio.current_time() - begun
            assert passed >= OWNER_LEASE_SECONDS - BEAT_SECONDS - TICK_SECONDS
            assert passed <= max(OWNER_LEASE_SECONDS + BEAT_SECONDS, ELECTED_SECONDS)
            nodes.heal()
            await nodes.settle()
            await rest(nodes)


@pytest.mark.long
@pytest.mark.parametrize("silent", [False, True])
async def test_quiet_group_wakes_when_its_leader_is_gone(tmp_path, autojump_clock, silent):
    """Rule *quiet_group_wakes*: the group elects a new leader without any request, and the old
    leader, which slept too, learns of it.
    """
    async with sleeping(tmp_path) as nodes:
        before = nodes.leader()
        others = [number for number in nodes.running if number != before]
        begun = trio.current_time()
        nodes.isolate(before, silent=silent)
        await nodes.until(lambda: any(nodes.node(n).group.is_leader for n in others))
        assert trio.current_time() - begun <= ELECTED_SECONDS
        await nodes.until(lambda: not nodes.node(before).group.is_leader)
        assert trio.current_time() - begun <= ELECTED_SECONDS
        nodes.heal()
        await nodes.settle()
        await rest(nodes)


@pytest.mark.long
async def test_dependent_replicas_wake_when_a_node_fails(tmp_path, autojump_clock):
    """Five nodes have two groups of three besides the groups of all. A silent leader wakes its
    followers, a silent member wakes its leader, and all others sleep on.
    """
    async with sleeping(tmp_path, size=5) as nodes:
        for number, members in enumerate([(1, 2, 3), (3, 4, 5)], start=2):
            await change(nodes, CreateGroup(members), lambda t, n=number: n in t.groups)
        for gone in range(1, 6):
            await lose(nodes, gone)


@pytest.mark.long
async def test_new_member_is_monitored(tmp_path, autojump_clock):
    """A node joins as a learner of group 0 and of an execution group, another replaces a voter.
    Their leaders notice their silence from the first sleep on, and they notice their leaders'.
    Removed nodes are not monitored.
    """
    async with sleeping(tmp_path) as nodes:
        joined = await nodes.join(APP)
        await rest(nodes)
        await lose(nodes, joined)
        await change(nodes, AddMember(1, joined), lambda t: joined in t.groups[1].members)
        await lose(nodes, joined)
        await change(nodes, MoveMember(1, 1, joined), lambda t: 1 not in t.groups[1].members)
        for gone in nodes.running:
            await lose(nodes, gone)
        await change(nodes, RemoveNode(3), lambda t: t.nodes[3].state.is_gone)
        nodes.kill(*{3}.intersection(nodes.running))
        for gone in nodes.running:
            await lose(nodes, gone)


@pytest.mark.long
async def test_new_leader_is_monitored_at_once(tmp_path, autojump_clock):
    """Leadership is transferred, and the old or the new leader falls silent at that moment, before
    any node has updated its monitored nodes. There is a leader in time, and the silent node loses
    its runs.
    """
    async with sleeping(tmp_path) as nodes:
        for gone_leads in (True, False, True):
            before = nodes.leader()
            heir = before % 3 + 1
            gone = heir if gone_leads else before
            run = await nodes.client(gone).start(Waits.run, 0.0, id=f"of {gone} {gone_leads}")
            await rest(nodes)
            nodes.node(before).group.transfer_leadership(heir)
            await nodes.until(lambda heir=heir: nodes.node(heir).group.is_leader)
            nodes.isolate(gone)
            begun = trio.current_time()
            await nodes.until(lambda run=run, gone=gone: nodes.owner(run) not in (0, gone))
            assert trio.current_time() - begun <= ELECTED_SECONDS + OWNER_LEASE_SECONDS
            nodes.heal()
            await nodes.settle()
            await rest(nodes)


@pytest.mark.long
async def test_cluster_sleeps_while_a_node_is_down(tmp_path, autojump_clock):
    """A dead node keeps no group awake. When it is back, it catches up and sleeps too."""
    async with sleeping(tmp_path) as nodes:
        nodes.kill(3)
        await nodes.dead(3)
        await rest(nodes)
        await nodes.client(1).variable("counter", int).set(7)
        await rest(nodes)
        await nodes.start(3)
        await rest(nodes)
        await nodes.converge()


@pytest.mark.long
async def test_timer_wakes_a_sleeping_group(tmp_path, autojump_clock):
    """The cluster sleeps during a long sleep of a run, except for occasional checks of the time.
    The run continues exactly on time.
    """
    async with sleeping(tmp_path) as nodes:
        run = await nodes.client(1).start(Waits.run, 30.0, id="nap")
        begun = trio.current_time()
        await trio.sleep(15)
        assert all(node.status.quiet for node in groups(nodes))
        assert await run.result() == "done "
        passed = trio.current_time() - begun
        assert 30.0 - TICK_SECONDS <= passed <= 30.0 + 2 * TICK_SECONDS


@pytest.mark.long
async def test_unanswered_proposal_keeps_a_group_awake(tmp_path, autojump_clock):
    """A sleeping follower gets a signal but cannot reach the leader. It stays awake and repeats the
    proposal until the connection works.
    """
    async with sleeping(tmp_path) as nodes:
        leader = nodes.leader()
        asked = next(number for number in nodes.running if number != leader)
        run = await nodes.client(leader).start(Waits.run, 0.0, id="listens")
        await rest(nodes)
        nodes.silence([asked], [leader])
        async with trio.open_nursery() as nursery:
            handle = nodes.client(asked).get_handle("listens")
            nursery.start_soon(handle.signal, Waits.say, "hello")
            await trio.sleep(0.2)
            nodes.heal()
        assert await run.result() == "done hello"


@pytest.mark.long
async def test_resting_group_has_reported_its_runs(tmp_path, autojump_clock):
    """The management group knows the exact number of runs once the cluster rests, with one entry
    per rest.
    """
    async with sleeping(tmp_path) as nodes:
        client = nodes.client(1)
        log = nodes.node(1)._replicas.management
        for number in range(10):
            await client.start(Waits.run, 0.0, id=f"w{number}")
        await rest(nodes)
        assert log.machine.topology.reports[1].runs == 10
        before = log.applied
        for number in range(5):
            await client.get_handle(f"w{number}").signal(Waits.say, "on")
            await client.get_handle(f"w{number}").result()
        await rest(nodes)
        assert log.machine.topology.reports[1].runs == 5
        assert log.applied - before <= 2
