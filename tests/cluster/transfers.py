"""Both ends of a snapshot transfer, with real files and a connection that the test controls."""

from collections.abc import Callable
from pathlib import Path

from attrs import define

from flowactor.cluster.group.snapshot_receiver import SnapshotReceiver
from flowactor.cluster.group.snapshot_sender import SnapshotSender, TransferRate
from flowactor.errors import StorageFull
from flowactor.ports import RowWrite, Table
from flowactor.protocol.peer_messages import (
    SnapshotChunk,
    SnapshotHeld,
    SnapshotOffer,
    SnapshotWanted,
)
from flowactor.raft import Configuration, PeerStatus, Snapshot
from flowactor.storage import DirectoryDisk, InlineWorker, StateFiles

TABLE = Table("rows", (("name", "TEXT"),), (("value", "BLOB"),))
GROUP = 1
LEADER = 1
INDEX = 40
PACE = TransferRate(chunk_bytes=1000, window_bytes_max=4000, tick_bytes_max=1_000_000)
SECOND_NS = 10**9


class HandClock:
    """A clock that only the test advances."""

    def __init__(self):
        self.ns = SECOND_NS

    def now_ns(self):
        return self.ns

    def monotonic_ns(self):
        return self.ns


def open_states(disk: DirectoryDisk) -> StateFiles:
    return StateFiles(disk, GROUP, [TABLE], InlineWorker(), on_failure=lambda _: None)


class Log:
    """A log that only creates snapshots."""

    def __init__(self):
        self.reaches = True

    def snapshot_at(self, group, index, done):
        done(Snapshot(index, 3, Configuration((1, 2, 3))) if self.reaches else None)


@define(eq=False)
class CountedStates:
    """State files that count their copies."""

    inner: StateFiles
    copies: int = 0

    @property
    def current(self):
        return self.inner.current

    def copy(self, done):
        self.copies += 1
        self.inner.copy(done)

    def drop_copy(self):
        self.inner.drop_copy()


class Leader:
    """The sender. Its state has ``rows`` rows of 1,000 bytes at index ``INDEX``."""

    def __init__(self, folder: Path, *, rows: int = 30, rate: TransferRate = PACE):
        self.clock = HandClock()
        self.rate = rate
        self.disk = DirectoryDisk(folder)
        self.states = CountedStates(open_states(self.disk))
        self.sent: list[tuple[int, object]] = []
        self.events: list[object] = []
        self.observed: list[object] = []
        self.log = Log()
        self.match: dict[int, int] = {}
        self.silent: dict[int, int] = {}
        state = self.states.current
        state.write([RowWrite("rows", (str(n),), (bytes([n]) * 1000,)) for n in range(rows)], INDEX)
        self.sender = SnapshotSender(
            GROUP,
            log=self.log,
            states=self.states,
            flush=state.flush,
            send=lambda peer, envelope: self.sent.append((peer, envelope)),
            defer=lambda action: action(),
            queue_event=self.events.append,
            clock=self.clock,
            on_failure=self.events.append,
            observer=self.observed.append,
            transfer_rate=lambda: self.rate,
        )

    @property
    def copies_kept(self) -> list[str]:
        return [name for name in self.disk.names() if name.startswith("copy-")]

    def tick(self, *peers: int, seconds: float = 0.1) -> None:
        self.clock.ns += int(seconds * SECOND_NS)
        statuses = {
            peer: PeerStatus(self.match.get(peer, 0), 1, self.silent.get(peer, 0), caught_up=False)
            for peer in peers
        }
        self.sender.tick(statuses)

    def take(self, peer: int, envelope: object) -> None:
        match envelope:
            case SnapshotWanted():
                self.sender.on_wanted(peer, envelope)
            case SnapshotHeld():
                self.sender.on_held(peer, envelope)


class Follower:
    """The receiver. Its folder may have files of an earlier one."""

    def __init__(self, node: int, folder: Path):
        self.node = node
        self.sent: list[object] = []
        self.failed: list[object] = []
        self.observed: list[object] = []
        self.full = False
        self.commit = 0
        self.disk = DirectoryDisk(folder)
        self.states = open_states(self.disk)
        self.receiving = SnapshotReceiver(
            GROUP,
            states=self,
            defer=lambda action: action(),
            send=lambda _, envelope: self.sent.append(envelope),
            on_failure=self.failed.append,
            observer=self.observed.append,
        )

    def die(self) -> None:
        self.states.close()
        self.disk.close()

    def incoming(self):
        return Filling(self, self.states.incoming())

    def take(self, envelope: object) -> None:
        match envelope:
            case SnapshotOffer():
                self.receiving.on_offer(LEADER, envelope, self.commit)
            case SnapshotChunk():
                self.receiving.on_chunk(LEADER, envelope)

    def rows(self) -> list[tuple[object, ...]]:
        return self.states.replace().scan("rows")


@define(eq=False)
class Filling:
    """A received snapshot on a disk that may be full."""

    follower: Follower
    inner: object

    def begin(self, image, done):
        self._unless_full(done, lambda: self.inner.begin(image, done))

    def write_chunk(self, offset, data, checksum, done):
        self._unless_full(done, lambda: self.inner.write_chunk(offset, data, checksum, done))

    def finish(self, done):
        self._unless_full(done, lambda: self.inner.finish(done))

    def _unless_full(self, done, action):
        if self.follower.full:
            done(StorageFull("no space"))
        else:
            action()


Alter = Callable[[object], object | None]


def exchange(
    leader: Leader,
    *followers: Follower,
    alter: Alter = lambda envelope: envelope,
    rounds: int = 200,
) -> list[SnapshotChunk]:
    """Deliver messages in both directions until there are none left, for at most ``rounds`` rounds.
    Returns the chunks that were sent. ``alter`` may change or drop messages of the leader.
    """
    left: list[SnapshotChunk] = []
    by_node = {follower.node: follower for follower in followers}
    for _ in range(rounds):
        sent, leader.sent[:] = list(leader.sent), []
        for peer, envelope in sent:
            if isinstance(envelope, SnapshotChunk):
                left.append(envelope)
            arrives = alter(envelope)
            if arrives is not None and peer in by_node:
                by_node[peer].take(arrives)
        for node, follower in by_node.items():
            answers, follower.sent[:] = list(follower.sent), []
            for answer in answers:
                leader.take(node, answer)
        if not leader.sent:
            break
    return left
