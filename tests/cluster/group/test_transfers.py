"""Snapshots on their way from a leader to its followers, chunk by chunk."""

import pytest
from attrs import evolve

from flowactor.limits import RESEND_SECONDS, SNAPSHOT_PATIENCE_SECONDS, SNAPSHOT_PAUSE_SECONDS
from flowactor.observability.events import SnapshotFailed, SnapshotReceived, SnapshotSent
from flowactor.protocol.peer_messages import SnapshotChunk, SnapshotOffer
from flowactor.raft import InstallSnapshot, SnapshotStaged
from tests.cluster.transfers import INDEX, PACE, Follower, Leader, exchange


@pytest.fixture
def leader(tmp_path):
    return Leader(tmp_path / "leader")


@pytest.fixture
def follower(tmp_path):
    return Follower(2, tmp_path / "two")


def begin(leader, *peers):
    """Request a snapshot for these followers. The first tick copies the state, the second offers
    it.
    """
    leader.sender.add_receivers(peers)
    leader.tick(*peers)
    leader.tick(*peers)


def size_of(chunks):
    return sum(len(chunk.data) for chunk in chunks)


def lose_after(count):
    """A connection that breaks after this number of chunks."""
    passed = []

    def alter(envelope):
        passed.extend([envelope] * isinstance(envelope, SnapshotChunk))
        return envelope if len(passed) <= count else None

    return alter


def test_snapshot_arrives(leader, follower):
    """Each byte is sent once. The core is told once the snapshot is durable, and the copy is
    deleted once the follower uses it.
    """
    begin(leader, 2)
    chunks = exchange(leader, follower)
    (staged,) = leader.events
    assert (staged.peer, staged.snapshot.index) == (2, INDEX)
    assert [chunk.offset for chunk in chunks] == sorted({chunk.offset for chunk in chunks})
    assert follower.receiving.admits(InstallSnapshot(3, 1, staged.snapshot), 0)
    assert follower.rows() == leader.states.current.scan("rows")
    assert leader.sender.retained_index == INDEX
    leader.match[2] = INDEX
    leader.tick(2)
    assert leader.observed == [SnapshotSent(1, 2, INDEX, size_of(chunks))]
    assert leader.sender.retained_index is None
    assert leader.copies_kept == []


def test_transfer_resumes_after_a_cut(leader, follower):
    """Rule *snapshot_resumes*: after a cut the follower reports its offset, and at most one window
    is sent twice.
    """
    begin(leader, 2)
    first = exchange(leader, follower, alter=lose_after(9))
    assert leader.events == []
    leader.tick(2, seconds=RESEND_SECONDS)
    second = exchange(leader, follower)
    assert isinstance(leader.events[0], SnapshotStaged)
    size = follower.observed[-1].size_bytes
    assert 0 < size_of(first) + size_of(second) - size <= PACE.window_bytes_max
    resumed = [event.offset for event in follower.observed if isinstance(event, SnapshotReceived)]
    assert resumed == [0, 9 * PACE.chunk_bytes]


@pytest.mark.parametrize("chunks", [7, 1000])
def test_transfer_resumes_after_a_restart(leader, follower, tmp_path, chunks):
    """Rule *snapshot_resumes*: a restarted receiver continues where it was, even if it had
    everything.
    """
    begin(leader, 2)
    first = exchange(leader, follower, alter=lose_after(chunks))
    follower.die()
    leader.events.clear()
    leader.sender.add_receivers(
        [2]
    )  # the core hears nothing of its installation, if it came so far
    again = Follower(2, tmp_path / "two")
    leader.tick(2, seconds=RESEND_SECONDS)
    second = exchange(leader, again)
    assert isinstance(leader.events[0], SnapshotStaged)
    size = again.observed[-1].size_bytes
    assert size_of(first) + size_of(second) - size <= PACE.window_bytes_max
    assert again.rows() == leader.states.current.scan("rows")


def test_damaged_chunk_is_sent_again(leader, follower):
    """A chunk with a wrong checksum is ignored and requested again."""

    def damage(envelope):
        if isinstance(envelope, SnapshotChunk) and envelope.offset == 5000 and not hurt:
            hurt.append(envelope)
            return evolve(envelope, data=b"\xff" + envelope.data[1:])
        return envelope

    hurt = []
    begin(leader, 2)
    exchange(leader, follower, alter=damage)
    leader.tick(2, seconds=RESEND_SECONDS)
    exchange(leader, follower)
    assert hurt
    assert follower.rows() == leader.states.current.scan("rows")


def test_receivers_share_a_copy(leader, tmp_path):
    """Three followers at once use one copy, and have one window each in flight."""
    followers = [Follower(node, tmp_path / f"node {node}") for node in (2, 3, 4)]
    begin(leader, 2, 3, 4)
    most = 0
    while len(leader.events) < 3:
        on_their_way = [e for _, e in leader.sent if isinstance(e, SnapshotChunk)]
        most = max(most, size_of(on_their_way))
        exchange(leader, *followers, rounds=1)
    assert leader.states.copies == 1
    assert 0 < most <= 3 * PACE.window_bytes_max
    for follower in followers:
        assert follower.rows() == leader.states.current.scan("rows")


def test_installed_copy_is_not_offered_again(leader, tmp_path):
    """A follower that has installed the copy, but already lacks entries above it, waits for the
    next copy while another follower still receives this one.
    """
    quick, slow = Follower(2, tmp_path / "two"), Follower(3, tmp_path / "three")
    begin(leader, 2, 3)
    exchange(leader, quick, slow, rounds=8)
    leader.sent[:] = [(peer, envelope) for peer, envelope in leader.sent if peer == 2]
    exchange(leader, quick)
    leader.match[2] = INDEX
    leader.sender.add_receivers([2])
    leader.tick(2, 3)
    leader.tick(2, 3)
    assert [envelope for peer, envelope in leader.sent if peer == 2] == []
    for _ in range(3):
        leader.tick(2, 3, seconds=RESEND_SECONDS)
        exchange(leader, quick, slow)
    leader.match[3] = INDEX
    leader.tick(2, 3)
    assert leader.states.copies == 2


def test_window_adapts_to_the_connection(leader, follower):
    """Chunks that are answered within a tick are sent in a window. If answers take longer, only one
    chunk is in flight.
    """
    begin(leader, 2)
    exchange(leader, follower, rounds=6)
    assert size_of(e for _, e in leader.sent) == PACE.window_bytes_max
    sizes = []
    while leader.sent:
        leader.clock.ns += 2 * 10**8  # a slow link
        sizes.append(size_of(exchange(leader, follower, rounds=1)))
    assert max(sizes[4:]) == PACE.chunk_bytes


def test_bytes_per_tick_are_limited(tmp_path, follower):
    """The limit applies to all transfers together."""
    leader = Leader(tmp_path / "slow", rate=evolve(PACE, tick_bytes_max=6000))
    begin(leader, 2)
    assert size_of(exchange(leader, follower)) == 6000
    leader.tick(2)
    assert size_of(exchange(leader, follower)) == 6000


@pytest.mark.long
def test_waiting_receiver_is_not_given_up(tmp_path):
    """The first receiver may use the full rate. The second one is neither given up meanwhile nor
    offered the copy again, and is served afterwards.
    """
    pace = evolve(PACE, tick_bytes_max=PACE.chunk_bytes)
    leader = Leader(tmp_path / "slow", rows=200, rate=pace)
    first, second = Follower(2, tmp_path / "two"), Follower(3, tmp_path / "three")
    begin(leader, 2, 3)
    ticks, offers = 0, []
    while len(leader.events) < 2:
        leader.match.update({staged.peer: INDEX for staged in leader.events})
        offers += [peer for peer, sent in leader.sent if isinstance(sent, SnapshotOffer)]
        exchange(leader, first, second)
        leader.tick(2, 3, seconds=0.5)
        ticks += 1
    assert ticks * 0.5 / 2 > SNAPSHOT_PATIENCE_SECONDS
    assert offers == [2, 3]
    assert second.rows() == leader.states.current.scan("rows")


def test_rate_may_change_during_a_transfer(leader, follower):
    """The rest of a transfer uses the new rate."""
    leader.rate = evolve(PACE, tick_bytes_max=3000)
    begin(leader, 2)
    assert size_of(exchange(leader, follower)) == 3000
    leader.rate = PACE
    leader.tick(2)
    exchange(leader, follower)
    assert isinstance(leader.events[0], SnapshotStaged)


def test_transfer_waits_for_a_full_disk(leader, follower):
    """A receiver without space does not answer. It is offered the copy again, and continues when
    there is space.
    """
    begin(leader, 2)
    exchange(leader, follower, rounds=8)
    follower.full = True
    for _ in range(3):
        leader.tick(2, seconds=RESEND_SECONDS)
        exchange(leader, follower)
    assert leader.events == []
    follower.full = False
    leader.tick(2, seconds=RESEND_SECONDS)
    exchange(leader, follower)
    assert isinstance(leader.events[0], SnapshotStaged)
    assert any(isinstance(event, SnapshotFailed) for event in follower.observed)
    assert follower.failed == []


def test_silent_receiver_is_given_up(leader, follower):
    """The copy is deleted, and no new one is made for that receiver soon."""
    begin(leader, 2)
    exchange(leader, follower, alter=lose_after(5))
    for _ in range(int(SNAPSHOT_PATIENCE_SECONDS) + 1):
        leader.tick(2, seconds=1.0)
        leader.sent.clear()
    assert leader.events == [SnapshotStaged(2, None)]
    assert leader.sender.retained_index is None
    leader.sender.add_receivers([2])
    leader.tick(2)
    assert leader.states.copies == 1
    leader.silent[2] = 100
    leader.tick(2, seconds=SNAPSHOT_PAUSE_SECONDS)
    assert leader.states.copies == 1
    leader.silent[2] = 0
    leader.tick(2)
    assert leader.states.copies == 2


def test_transfers_end_with_leadership(leader, follower):
    """A deposed leader stops all transfers and deletes the copy."""
    begin(leader, 2)
    exchange(leader, follower, rounds=5)
    leader.sender.stop()
    leader.sent.clear()
    leader.tick(2, seconds=RESEND_SECONDS)
    assert leader.sent == []
    assert leader.sender.retained_index is None
    assert leader.copies_kept == []


def test_copy_without_a_log_is_replaced(leader, follower):
    """A copy is useless if the log does not continue it. The leader makes another one."""
    leader.log.reaches = False
    begin(leader, 2)
    leader.log.reaches = True
    leader.tick(2)
    leader.tick(2)
    exchange(leader, follower)
    assert isinstance(leader.events[0], SnapshotStaged)
    assert leader.states.copies > 1


def test_only_a_complete_snapshot_is_installed(leader, follower):
    """The core gets no installation of a snapshot that is not here, and nothing changes the file
    during an installation.
    """
    begin(leader, 2)
    exchange(leader, follower, rounds=5)
    staged = leader.sender._prepared.snapshot
    install = InstallSnapshot(3, 1, staged)
    assert not follower.receiving.admits(install, 0)
    assert follower.receiving.admits(install, INDEX)
    exchange(leader, follower)
    assert follower.receiving.admits(install, 0)
    assert not follower.receiving.admits(evolve(install, snapshot=evolve(staged, index=41)), 0)
    follower.receiving.installing()
    leader.sender.add_receivers([2])
    leader.tick(2)
    exchange(leader, follower)
    assert follower.sent == []
    assert follower.rows() == leader.states.current.scan("rows")


def test_new_leader_replaces_the_snapshot(leader, follower, tmp_path):
    """The received part of the old leader's snapshot is discarded."""
    begin(leader, 2)
    exchange(leader, follower, rounds=5)
    other = Leader(tmp_path / "other", rows=20)
    begin(other, 2)
    exchange(other, follower)
    exchange(leader, follower)  # the old one goes on for a while
    assert isinstance(other.events[0], SnapshotStaged)
    assert follower.rows() == other.states.current.scan("rows")


def test_follower_that_caught_up_declines(leader, follower):
    """A follower that got the entries meanwhile declines the offer."""
    follower.commit = INDEX
    begin(leader, 2)
    assert exchange(leader, follower) == []
    assert isinstance(leader.events[0], SnapshotStaged)
