"""Random faults of networks, disks and nodes, on a cluster of Raft cores."""

from random import Random

from flowactor.raft import Receiving, Role, SnapshotStaged, Tick, WakeGroup
from tests.raft.cluster import Cluster, Packet

SMALL = {
    "election_ticks_min": 3,
    "election_ticks_max": 7,
    "heartbeat_ticks": 1,
    "append_bytes_max": 200,
    "inflight_appends_max": 3,
    "inflight_bytes_max": 400,
    "uncommitted_bytes_max": 1500,
    "cache_bytes_max": 600,
}
"""Small limits and timeouts, so that a short run reaches all of them."""
NODES_MAX = 7
QUIET_TICKS = 4
CATCH_UP_TICKS = 10
"""After this time a connected learner has caught up."""
REST_TICKS = 40
"""After this time an idle group is quiet, and a woken one works."""


class RandomFaults:
    """A cluster and random actions on it.

    Args:
        seed: decides everything.
        count: number of nodes.
        quiet: whether idle groups go quiet.
        large: whether parts of large messages arrive.
    """

    def __init__(self, seed: int, count: int, *, quiet: bool = False, large: bool = False) -> None:
        self.random = Random(seed)
        self.quiet = quiet
        self.cluster = Cluster(count, seed, **SMALL | {"quiet_ticks": QUIET_TICKS * quiet})
        self.cluster.on_step = self.check_quiet
        self.nodes = list(self.cluster.members)
        rng = self.random
        # With uniform odds every run looks the same. So each run first draws its own odds.
        self.actions = [self.deliver, self.tick, self.sync, self.propose, self.read, self.load]
        self.odds = [12.0, 2 * rng.random() + 1, 8 * rng.random() + 1, 1.5, 1.5, 2.0]
        self.actions += [self.lose, self.duplicate, self.crash, self.cut, self.heal, self.purge]
        self.odds += [rng.random() * scale for scale in (1.0, 1.0, 0.1, 0.2, 0.4, 0.6)]
        self.actions += [self.share, self.tick_often]
        self.odds += [0.3, rng.random() * 0.3]
        changing = rng.random() < 0.6
        self.actions += [self.change, self.join, self.transfer, self.transfer_snapshot]
        self.odds += [changing * 2.0, changing * 0.3, rng.random() * 0.2, 2.0]
        self.actions += [self.idle, self.wake]
        self.odds += [quiet * 0.5, quiet * 0.2]
        if changing and seed % 5 == 2:
            self.actions += [self.delete_log]
            self.odds += [0.3]
        self.stalls = seed % 3 == 0
        if self.stalls:
            self.actions += [self.stall]
            self.odds += [0.3]
        if large:
            self.actions += [self.receive_part]
            self.odds += [0.5]
        self.stalled: set[int] = set()
        self.pace = dict.fromkeys(range(1, NODES_MAX + 1), 1.0)
        self.reorder = rng.random() < 0.5
        self.slept: dict[int, tuple[int, int]] = {}
        self.staging: list[tuple[int, SnapshotStaged]] = []

    def run(self, events: int) -> None:
        for action in self.random.choices(self.actions, self.odds, k=events):
            action()

    def up(self) -> list[int]:
        return [n for n in self.nodes if self.cluster.members[n].raft is not None]

    def any_up(self) -> int | None:
        up = self.up()
        return self.random.choice(up) if up else None

    def take(self) -> Packet | None:
        network = self.cluster.network
        if not network:
            return None
        if len(network) > 400:
            del network[: len(network) // 2]
        reach = len(network) if self.reorder else 1
        return network.pop(self.random.randrange(reach))

    def deliver(self) -> None:
        packet = self.take()
        if packet is not None:
            self.cluster.deliver(packet)

    def lose(self) -> None:
        self.take()

    def duplicate(self) -> None:
        packet = self.take()
        if packet is not None:
            self.cluster.network += [packet, packet]

    def tick(self) -> None:
        up = self.up()
        if up:
            pace = [self.pace[node] for node in up]
            self.cluster.step(self.random.choices(up, pace)[0], Tick())

    def tick_often(self) -> None:
        """One node gets many ticks, the others none."""
        node = self.any_up()
        if node is not None:
            self.cluster.step(node, *[Tick()] * 7)

    def idle(self) -> None:
        """No new work for a while. Cut links stay cut, and stopped nodes stay down."""
        self.cluster.tick(times=self.random.randint(QUIET_TICKS, 5 * QUIET_TICKS))

    def wake(self) -> None:
        """A driver reports, rightly or wrongly, that a node has failed or is back."""
        node = self.any_up()
        if node is not None:
            self.cluster.step(node, WakeGroup())

    def receive_part(self) -> None:
        """A part of a large message arrives from any other node, perhaps for another group."""
        node, peer = self.any_up(), self.random.choice(self.nodes)
        if node not in (None, peer):
            self.cluster.step(node, Receiving(peer))

    def check_quiet(self, node, events, effects) -> None:
        """I16: a quiet node has only committed entries. A quiet leader has an equal log on every
        member that it takes to be alive, and each of them was quiet before. A member that restarted
        since may have an older commit index.
        """
        if not (effects.status_changed and self.cluster.status(node).quiet):
            return
        status = self.cluster.status(node)
        assert status.commit_index == status.last_index, f"I16: {node} is quiet too early"
        self.slept[node] = (status.term, status.last_index)
        if status.role is not Role.LEADER:
            return
        patience = SMALL["election_ticks_max"]
        members = [seen for seen in status.peers if seen[0] in status.configuration.members]
        awake = [peer for peer, seen in members if seen.ticks_silent < patience]
        for peer in awake:
            assert self.slept.get(peer) == self.slept[node], f"I16: {node} is quiet before {peer}"
            if self.cluster.members[peer].raft is not None:
                other = self.cluster.status(peer)
                same = other.last_index == status.last_index
                same &= other.commit_index == status.last_index or not other.quiet
                assert same or other.term > status.term, f"I16: {node} leaves {peer} behind"
        self.cluster.coverage["quiet"] += 1
        self.cluster.coverage["quiet without the dead"] += len(awake) < len(members)

    def stall(self) -> None:
        """The disk of a leader hangs, or works again."""
        if self.stalled:
            self.stalled.clear()
        elif (leader := self.leading()) is not None:
            self.stalled.add(leader)

    def sync(self) -> None:
        node = self.any_up()
        if node is None or node in self.stalled:
            return
        queued = len(self.cluster.members[node].queue)
        if queued:
            self.cluster.sync(node, self.random.randint(1, queued))

    def propose(self) -> None:
        leader = self.leading()
        if leader is not None:
            size = self.random.choice((1, 10, 300))
            payloads = [b"p" * size] * self.random.randint(1, 3)
            self.cluster.propose(leader, *payloads)

    def read(self) -> None:
        leader = self.leading()
        if leader is not None:
            self.cluster.read(leader)

    def share(self) -> None:
        leader = self.leading()
        if leader is not None:
            self.cluster.share_commit(leader)

    def load(self) -> None:
        node = self.any_up()
        if node is not None and self.cluster.members[node].loads:
            self.cluster.load(node)

    def crash(self) -> None:
        """A node stops, or a stopped one starts. Its state machine may restart before the end of
        its log.
        """
        node = self.random.choice(self.nodes)
        member = self.cluster.members[node]
        self.staging = [(owner, event) for owner, event in self.staging if owner != node]
        if member.raft is None:
            self.cluster.start(node)
        else:
            applied = self.random.randint(member.durable_applied, member.applied)
            self.cluster.crash(node, applied=applied)

    def purge(self) -> None:
        """A node compacts its log, at most up to its durable state."""
        node = self.random.choice(self.nodes)
        member = self.cluster.members[node]
        if member.raft is not None:
            member.durable_applied = self.random.randint(member.durable_applied, member.applied)
        keep = self.random.choice((0, 0, 3, 20))
        lowest = member.durable_applied - keep
        if lowest > member.disk.previous_index:
            member.disk.purge_to(lowest)

    def join(self) -> None:
        """Start a node that is in no group yet."""
        if len(self.nodes) < NODES_MAX:
            node = len(self.nodes) + 1
            self.cluster.join(node)
            self.nodes.append(node)

    def change(self) -> None:
        """Ask a leader for other members: one more learner, promoted learners, fewer voters, or
        several of these at once.
        """
        leader = self.leading()
        if leader is None:
            return
        present = self.cluster.status(leader).configuration
        strangers = [node for node in self.nodes if node not in present.members]
        voters, learners = list(present.voters), list(present.learners)
        if strangers and self.random.random() < 0.5:
            learners.append(self.random.choice(strangers))
        if learners and self.random.random() < 0.6:
            promoted = self.random.sample(learners, self.random.randint(1, len(learners)))
            learners = [node for node in learners if node not in promoted]
            voters += promoted
        if len(voters) > 1 and self.random.random() < 0.5:
            gone = self.random.sample(voters, self.random.randint(1, len(voters) // 2))
            voters = [node for node in voters if node not in gone]
            if self.random.random() < 0.5:
                learners += gone
        self.cluster.change(leader, *voters, learners=tuple(learners))

    def delete_log(self) -> None:
        """A learner deletes its log. This happens if it was removed and added again, and reads the
        removal only now. It had caught up, and gets a vote next.
        """
        self.cluster.tick(times=CATCH_UP_TICKS)
        known = [self.cluster.status(node).configuration for node in self.up()]
        learners = {node for members in known for node in members.learners}
        voting = {node for members in known for node in (*members.voters, *members.outgoing)}
        dropped = sorted((learners - voting) & set(self.up()))
        leader = self.leading()
        if dropped and leader is not None:
            node = self.random.choice(dropped)
            self.cluster.drop(node)
            self.cluster.coverage["log deleted"] += 1
            voters = self.cluster.status(leader).configuration.voters
            self.cluster.change(leader, *voters, node)

    def transfer(self) -> None:
        leader = self.leading()
        if leader is not None:
            self.cluster.transfer(leader, self.random.choice([0, *self.nodes]))

    def leading(self) -> int | None:
        """A random node of those that consider themselves the leader, or None."""
        leading = [n for n in self.up() if self.cluster.status(n).role is Role.LEADER]
        return self.random.choice(leading) if leading else None

    def transfer_snapshot(self) -> None:
        """Complete a snapshot transfer that a leader requested, at once or much later."""
        node = self.any_up()
        if node is None:
            return
        late = [event for owner, event in self.staging if owner == node]
        if late and self.random.random() < 0.5:
            self.staging.remove((node, late[0]))
            self.cluster.step(node, late[0])
        elif self.cluster.members[node].snapshots:
            if self.random.random() < 0.5:
                self.cluster.transfer_snapshot(node)
            else:
                peer = self.cluster.members[node].snapshots.pop(0)
                self.staging.append((node, SnapshotStaged(peer, self.cluster.snapshot(node))))

    def cut(self) -> None:
        """Cut a link in one direction, or isolate a node. Its clock may also become very slow, so
        that a deposed leader still considers itself the leader for long.
        """
        if self.random.random() < 0.7:
            node = self.cluster.leader() or self.random.choice(self.nodes)
            self.cluster.isolate(node)
            self.stalled |= {node} if self.stalls else set()
            self.pace[node] = self.random.choice((1.0, 0.05))
        else:
            a, b = self.random.sample(self.nodes, 2)
            self.cluster.cut.add((a, b))

    def heal(self) -> None:
        self.cluster.heal()
        self.pace = dict.fromkeys(self.pace, 1.0)

    def recover(self) -> None:
        """End all faults. There must be a leader soon, all members must agree with it, and the
        configuration must not stay joint (I32 to I35).
        """
        cluster = self.cluster
        cluster.heal()
        for node in self.nodes:
            if cluster.members[node].raft is None:
                cluster.start(node)
        for node in self.nodes * self.quiet:
            cluster.step(node, WakeGroup())
        for node, event in self.staging:
            cluster.step(node, event)
        cluster.settle()
        for _ in range(40):
            cluster.tick(times=5)
            leader = cluster.leader()
            if leader is None or cluster.state(leader).role.uncommitted_bytes:
                continue
            cluster.propose(leader, b"recovered")
            read = cluster.read(leader)
            cluster.tick(times=3)
            configuration = cluster.status(leader).configuration
            applied = {cluster.members[node].applied for node in configuration.members}
            agreed = len(applied) == 1 and read in cluster.members[leader].reads
            if agreed and not configuration.is_joint:
                return
        raise AssertionError("no agreement in bounded time after healing")

    def check_quiescence(self) -> None:
        """I16: after the faults an idle group goes quiet, with equal logs. Whatever wakes it, it
        soon commits entries again.
        """
        cluster = self.cluster
        cluster.tick(times=REST_TICKS)
        leader = cluster.leader()
        assert leader is not None, "I16: a healthy idle group has no leader"
        configuration = cluster.status(leader).configuration
        states = [cluster.status(node) for node in configuration.members]
        places = {(state.last_index, state.commit_index) for state in states}
        assert all(state.quiet for state in states), "I16: a healthy idle group stays awake"
        assert len(places) == 1, "I16: quiet logs differ"
        voters = [voter for voter in configuration.voters if voter != leader]
        wakes = [self.propose_and_lose, self.restart_one] + [self.crash_leader] * (len(voters) > 1)
        self.random.choice(wakes)(leader, voters)
        cluster.tick(times=REST_TICKS)
        leader = cluster.leader()
        assert leader is not None, "I16: a woken group has no leader"
        committed = cluster.status(leader).commit_index
        assert committed == cluster.status(leader).last_index, (
            "I16: a woken group has not committed"
        )
        cluster.propose(leader, b"awake")
        cluster.tick(times=3)
        assert cluster.status(leader).commit_index > committed, "I16: a woken group stays quiet"

    def propose_and_lose(self, leader, voters) -> None:
        """Propose to a random node, and lose the messages that it sends at once."""
        self.cluster.propose(self.random.choice([leader, *voters]), b"asked")
        self.cluster.network.clear()

    def restart_one(self, leader, voters) -> None:
        """Restart a random node without a report to the others."""
        self.cluster.restart(self.random.choice([leader, *voters]))

    def crash_leader(self, leader, voters) -> None:
        """The leader crashes, and one other node gets a report."""
        self.cluster.crash(leader)
        self.cluster.tick(times=REST_TICKS)
        self.cluster.step(self.random.choice(voters), WakeGroup())
