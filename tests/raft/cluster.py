"""Several Raft cores, their disks, and a network that the test controls.

The simulator's consensus checker checks every step. It has its own record of what is on the disks.
"""

from random import Random

from attrs import Factory, define, evolve, frozen

from flowactor.codec.records import decode
from flowactor.raft import (
    ChangeConfiguration,
    Configuration,
    EntriesLoaded,
    Entry,
    EntryKind,
    HardState,
    LoadEntries,
    LogWrite,
    Message,
    Propose,
    Raft,
    RaftConfig,
    RaftEvent,
    ReadIndex,
    Receive,
    Restored,
    Role,
    ShareCommit,
    Snapshot,
    SnapshotStaged,
    Tick,
    TransferLeadership,
    WritePersisted,
)
from flowactor.raft.log import size_bytes
from flowactor.simulation.checks.consensus.durable_log import SyncedLog
from flowactor.simulation.checks.consensus.safety import ConsensusChecker
from flowactor.simulation.coverage import Coverage

TICKS = {"heartbeat_ticks": 2, "election_ticks_min": 10, "election_ticks_max": 20}
"""Timeouts of these tests. Transcripts and expected counts depend on them, not on the product's
own.
"""


def config(node=1, **settings):
    """The settings of a core, with the timeouts of these tests."""
    return RaftConfig(node, **TICKS | settings)


def lone(restored=None, seed=1, *, node=1, voters=(1, 2, 3), **settings):
    """A single core, in a group with these voters."""
    restored = evolve(restored or Restored(), configuration=Configuration(voters))
    return Raft(config(node, **settings), restored, seed)


@frozen
class Packet:
    """A message in flight."""

    sender: int
    receiver: int
    message: Message


@define
class Member:
    """A node: its core (None while it is down), its disk with the pending writes, and the state
    machine's applied index.
    """

    config: RaftConfig
    disk: SyncedLog
    queue: list[LogWrite] = Factory(list)
    raft: Raft | None = None
    applied: int = 0
    durable_applied: int = 0
    loads: list[LoadEntries] = Factory(list)
    snapshots: list[int] = Factory(list)
    reads: dict[int, int] = Factory(dict)
    refused: dict[int, object] = Factory(dict)
    accepted: dict[int, tuple[int, int, int]] = Factory(dict)
    starts: int = 0
    deleted: tuple[int, int] = (0, 0)


class Cluster:
    """Drives cores by hand, and checks every step.

    Args:
        count: number of nodes. They are numbered from 1.
        seed: for the election timeouts and for ``random``.
        disks: contents of some disks at the start, by node.
        settings: for ``RaftConfig``.
    """

    def __init__(self, count=3, seed=1, disks=None, **settings) -> None:
        voters = tuple(range(1, count + 1))
        self.founding = Configuration(voters)
        self.random = Random(seed)
        self.seed = seed
        self.network: list[Packet] = []
        self.cut: set[tuple[int, int]] = set()
        self.tokens = 0
        disks = disks or {}
        self.members = {
            node: Member(config(node, **settings), disks.get(node) or SyncedLog())
            for node in voters
        }
        self.coverage = Coverage()
        patience = config(1, **settings).election_ticks_min
        self.checker = ConsensusChecker(voters, self.coverage, patience)
        for node in voters:
            self.start(node)

    # -- nodes ----------------------------------------------------------------------------------

    def start(self, node: int) -> None:
        """Start a core with the content of its disk."""
        member = self.members[node]
        disk = member.disk
        member.starts += 1
        member.applied = member.durable_applied
        restored = Restored(
            hard_state=disk.hard_state,
            first_index=disk.previous_index + 1,
            entries=tuple(disk.entries),
            previous_index=disk.previous_index,
            previous_term=disk.previous_term,
            applied=member.durable_applied,
            configuration=disk.configuration or self.founding,
            configuration_index=disk.configuration_index,
            deleted=member.deleted,
        )
        seed = self.seed * 1000 + node * 100 + member.starts
        member.raft = Raft(member.config, restored, seed)
        self.checker.recovered(node, member.raft, restored)

    def join(self, node: int) -> None:
        """Start a node that is in no group yet."""
        settings = self.members[min(self.members)].config
        disk = SyncedLog(configuration=Configuration())
        self.members[node] = Member(evolve(settings, node=node), disk)
        self.checker.disks[node] = SyncedLog(configuration=Configuration())
        self.start(node)

    def crash(self, node: int, applied: int | None = None) -> None:
        """Lose everything that is not durable. The state machine restarts at index ``applied``."""
        member = self.members[node]
        member.raft = None
        member.queue.clear()
        member.loads.clear()
        member.snapshots.clear()
        if applied is not None:
            member.durable_applied = applied

    def drop(self, node: int) -> None:
        """Delete the replica of a removed node, except for its term, its vote and the end of its
        log. Then start an empty replica.
        """
        member, log = self.members[node], self.state(node).log
        member.deleted = max(member.deleted, log.end)
        promised = member.disk.hard_state
        self.crash(node, applied=0)
        self.checker.lost(node)
        member.disk = SyncedLog(evolve(promised, commit=0), configuration=Configuration())
        self.start(node)

    def restart(self, node: int) -> None:
        self.crash(node)
        self.start(node)

    def step(self, node: int, *events: RaftEvent) -> None:
        """Step a core, and handle its effects except for disk and network."""
        member = self.members[node]
        assert member.raft is not None
        before = member.raft.status()
        effects = member.raft.step(events)
        after = member.raft.status()
        changed = (before.role, before.term, before.leader) != (
            after.role,
            after.term,
            after.leader,
        )
        assert effects.status_changed or not changed, "the effects do not report the new status"
        self.checker.stepped(node, member.raft, events, effects)
        if effects.restored is not None:
            member.applied = member.durable_applied = effects.restored.index
        member.applied += len(effects.committed)
        if effects.write is not None:
            member.queue.append(effects.write)
        member.loads += effects.loads
        member.snapshots += effects.snapshots
        member.reads.update(effects.reads)
        member.refused.update(effects.refused)
        member.accepted.update({token: place for token, *place in effects.accepted})
        self.on_step(node, events, effects)
        for peer, message in effects.messages:
            self.network.append(Packet(node, peer, message))

    def sync(self, node: int, count: int | None = None) -> None:
        """Complete the oldest ``count`` writes (default: all), and report the last of them."""
        member = self.members[node]
        count = len(member.queue) if count is None else count
        written, member.queue = member.queue[:count], member.queue[count:]
        for write in written:
            member.disk.persist(write)
        if written:
            self.step(node, WritePersisted(written[-1].number))

    def load(self, node: int) -> None:
        """Answer the oldest request for entries from the disk."""
        member = self.members[node]
        wanted = member.loads.pop(0)
        previous_term = member.disk.term_at(wanted.first - 1)
        if previous_term is None:  # purged
            self.step(node, EntriesLoaded(wanted.peer, 0, ()))
            return
        found, size = [], 0
        for entry in member.disk.between(wanted.first, wanted.last):
            size += size_bytes(entry)
            if found and size > wanted.bytes_max:
                break
            found.append(entry)
        self.step(node, EntriesLoaded(wanted.peer, previous_term, tuple(found)))

    def transfer_snapshot(self, node: int) -> None:
        """Transfer a snapshot of this node's state to the peer that has waited longest for one."""
        member = self.members[node]
        peer = member.snapshots.pop(0)
        snapshot = self.snapshot(node)
        up = self.members[peer].raft is not None and (node, peer) not in self.cut
        self.step(node, SnapshotStaged(peer, snapshot if up else None))
        if not snapshot.configuration.voters:
            # The durable state never stays far behind the log.
            member.durable_applied = member.applied

    def snapshot(self, node: int) -> Snapshot:
        """A snapshot of a node's durable state."""
        member = self.members[node]
        index = member.durable_applied
        term = member.disk.term_at(index)
        assert term is not None
        place, configuration = self.configured(node, index)
        return Snapshot(index, term, configuration, place)

    def configured(self, node: int, index: int) -> tuple[int, Configuration]:
        """The newest configuration up to ``index`` on a node's disk, after its own index."""
        disk = self.members[node].disk
        place = (disk.configuration_index, disk.configuration or self.founding)
        for entry in disk.between(1, index):
            if entry.kind is EntryKind.CONFIGURATION:
                place = (entry.index, decode(entry.data))
        return place

    # -- the network ----------------------------------------------------------------------------

    def deliver(self, packet: Packet) -> None:
        """Deliver a message if the link and the receiver are up."""
        reachable = (packet.sender, packet.receiver) not in self.cut
        if reachable and self.members[packet.receiver].raft is not None:
            self.step(packet.receiver, Receive(packet.sender, packet.message))

    def isolate(self, *nodes: int) -> None:
        """Cut these nodes off from the others."""
        for a in self.members:
            for b in self.members:
                if (a in nodes) != (b in nodes):
                    self.cut.add((a, b))

    def heal(self) -> None:
        self.cut.clear()

    def settle(self, *frozen_disks: int) -> None:
        """Deliver messages and complete writes until there are none left, in a fixed order."""
        for _ in range(10_000):
            if self.network:
                self.deliver(self.network.pop(0))
                continue
            busy = [
                node
                for node, member in self.members.items()
                if member.raft is not None
                and (
                    (member.queue and node not in frozen_disks) or member.loads or member.snapshots
                )
            ]
            if not busy:
                return
            for node in busy:
                if self.members[node].loads:
                    self.load(node)
                elif self.members[node].snapshots:
                    self.transfer_snapshot(node)
                elif node not in frozen_disks:
                    self.sync(node)
        raise AssertionError("the cluster never comes to rest")

    def tick(self, *nodes: int, times: int = 1) -> None:
        """Tick these nodes (default: all), and settle after each tick."""
        for _ in range(times):
            for node in nodes or self.members:
                if self.members[node].raft is not None:
                    self.step(node, Tick())
            self.settle()

    # -- actions and questions ---------------------------------------------------------------------

    def state(self, node: int):
        """The internal state of a core."""
        raft = self.members[node].raft
        assert raft is not None
        return raft._state

    def status(self, node: int):
        raft = self.members[node].raft
        assert raft is not None
        return raft.status()

    def forget_leader(self, *nodes: int) -> None:
        """Let the minimum election timeout pass on these nodes, without an election."""
        for node in nodes:
            state = self.state(node)
            state.election_ticks = 1_000_000
            for _ in range(state.config.election_ticks_min):
                self.step(node, Tick())

    def campaign(self, node: int) -> None:
        """Let the election timeout of this node end."""
        state = self.state(node)
        state.election_elapsed = state.election_ticks = state.config.election_ticks_min
        self.step(node, Tick())

    def elect(self, node: int, among: tuple[int, ...] = ()) -> None:
        """Make a node the leader, with the votes of ``among`` (default: all running nodes)."""
        others = [n for n, m in self.members.items() if m.raft is not None and n != node]
        followers = [n for n in others if self.status(n).role is not Role.LEADER]
        self.forget_leader(*[n for n in followers if not among or n in among])
        self.campaign(node)
        self.settle()
        assert self.status(node).role is Role.LEADER, f"{node} was not elected"

    def propose(self, node: int, *payloads: bytes) -> int:
        """Propose payloads. Returns the token."""
        self.tokens += 1
        self.step(node, Propose(self.tokens, payloads))
        return self.tokens

    def change(self, node: int, *voters: int, learners: tuple[int, ...] = ()) -> int:
        """Ask a leader for these members. Returns the token."""
        self.tokens += 1
        self.step(node, ChangeConfiguration(self.tokens, Configuration(voters, learners)))
        return self.tokens

    def enter_joint(self, node: int, *voters: int) -> None:
        """Ask a leader for these voters, and deliver messages until the joint configuration is in
        its log. Before that, new voters must confirm that they have caught up.
        """
        self.change(node, *voters)
        while not self.status(node).configuration.is_joint:
            self.deliver(self.network.pop(0))
        self.network = [packet for packet in self.network if packet.sender == node]

    def add_learners(self, leader: int, *nodes: int) -> None:
        """Have new nodes join as learners and catch up."""
        for node in nodes:
            self.join(node)
        self.change(leader, *self.status(leader).configuration.voters, learners=nodes)
        self.settle()
        self.tick(times=2 * self.members[leader].config.election_ticks_min)

    def admit(self, leader: int, *nodes: int) -> None:
        """Have new nodes join as learners, catch up, and become voters."""
        voters = self.status(leader).configuration.voters
        self.add_learners(leader, *nodes)
        self.change(leader, *voters, *nodes)
        self.settle()

    def transfer(self, node: int, target: int = 0) -> int:
        """Ask a leader to transfer leadership. Returns the token."""
        self.tokens += 1
        self.step(node, TransferLeadership(self.tokens, target))
        return self.tokens

    def read(self, node: int) -> int:
        """Ask for a read index. Returns the token."""
        self.tokens += 1
        self.step(node, ReadIndex(self.tokens))
        return self.tokens

    def share_commit(self, node: int) -> None:
        """Have a leader send its commit index to all members."""
        self.step(node, ShareCommit(tuple(self.members)))

    def leader(self) -> int | None:
        """The node that leads in the highest term, or None."""
        leading = [
            (self.status(node).term, node)
            for node, member in self.members.items()
            if member.raft is not None and self.status(node).role is Role.LEADER
        ]
        return max(leading)[1] if leading else None

    def terms(self, node: int) -> list[int]:
        """The terms of the entries that a node has in memory."""
        log = self.state(node).log
        return [entry.term for entry in log.between(log.first_index, log.last_index)]

    def on_step(self, node, events, effects) -> None:
        """Called after each step. Transcripts record it."""


def restored_disk(terms: list[int], term: int, commit: int = 0) -> SyncedLog:
    """A disk with a log of entries in these terms."""
    entries = [
        Entry(t, index, EntryKind.PAYLOAD, f"{t}.{index}".encode())
        for index, t in enumerate(terms, 1)
    ]
    return SyncedLog(HardState(term, 0, commit), entries)
