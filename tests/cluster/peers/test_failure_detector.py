"""The failure detector: when nodes count as failed or alive, and which groups are told."""

import pytest

from flowactor.cluster.peers.failure_detector import FailureDetector, monitored_nodes, quiet_ticks
from flowactor.identity import NodeId
from flowactor.limits import (
    BEAT_SECONDS,
    ELECTION_TICKS_MAX,
    NANOSECONDS,
    OWNER_LEASE_SECONDS,
    QUIET_TICKS,
    SILENCE_SECONDS,
    TICK_SECONDS,
)
from flowactor.protocol.peer_messages import Heartbeat
from flowactor.raft import Configuration, Role, Status

OTHER = NodeId(2)


class Watched:
    """A failure detector with its clock, the nodes to monitor, and its reports."""

    def __init__(self):
        self.seconds = 5.0
        self.reports = []
        self.monitored_nodes = {OTHER}
        self.detector = FailureDetector(
            self,
            lambda: self.monitored_nodes,
            lambda node, ticks: self.reports.append((node, ticks)),
        )

    def now_ns(self):
        return 0

    def monotonic_ns(self):
        return round(self.seconds * NANOSECONDS)

    def beats(self, count, *heard):
        """Advance the time. Each node in ``heard`` sends a heartbeat just before every check."""
        for _ in range(count):
            self.seconds += BEAT_SECONDS
            for node in heard:
                self.detector.on_message(node)
            self.detector.check()


@pytest.fixture
def watched():
    """A detector with a connection to one other node."""
    watched = Watched()
    watched.detector.on_connected(OTHER)
    watched.detector.check()
    watched.reports.clear()
    return watched


def test_any_message_keeps_a_node_alive(watched):
    """There are no reports while messages arrive."""
    watched.beats(100, OTHER)
    assert watched.detector.is_alive(OTHER)
    assert watched.reports == []


def test_silent_node_is_reported_once(watched):
    """The report comes after the full silence, with its duration, and is not repeated."""
    watched.beats(1)
    assert watched.reports == []
    watched.beats(9)
    assert watched.reports == [(OTHER, round(SILENCE_SECONDS / TICK_SECONDS))]
    assert not watched.detector.is_alive(OTHER)


def test_returned_node_is_reported(watched):
    """The first message after a silence is reported."""
    watched.beats(4)
    watched.reports.clear()
    watched.beats(3, OTHER)
    assert watched.reports == [(OTHER, 0)]
    assert watched.detector.is_alive(OTHER)


def test_lost_connection_is_reported_at_once(watched):
    """The detector does not wait for the full silence, and does not report that either."""
    watched.beats(1, OTHER)
    watched.seconds += TICK_SECONDS
    watched.detector.on_disconnected(OTHER)
    assert watched.reports == [(OTHER, 1)]
    watched.detector.on_disconnected(OTHER)
    watched.beats(9)
    assert watched.reports == [(OTHER, 1)]


def test_new_connection_is_reported(watched):
    """The peer may have restarted, even if there was no silence."""
    watched.beats(3, OTHER)
    watched.detector.on_connected(OTHER)
    assert watched.reports == [(OTHER, 0)]


def test_suspended_process_reports_no_silence(watched):
    """After this process was suspended for a minute, its peers get the full time again."""
    watched.beats(1, OTHER)
    watched.seconds += 60
    watched.detector.check()
    assert watched.reports == []
    watched.beats(1)
    assert watched.reports == [(OTHER, round(SILENCE_SECONDS / TICK_SECONDS))]


def test_unknown_node_is_not_alive(watched):
    """A node that was never heard from is neither alive nor failed."""
    watched.beats(9, OTHER)
    assert not watched.detector.is_alive(NodeId(3))
    assert watched.reports == []


def test_unmonitored_node_may_be_silent(watched):
    """It was not asked for heartbeats. A lost connection is still reported, without any silence."""
    watched.monitored_nodes = {NodeId(3)}
    watched.beats(100)
    assert watched.reports == []
    watched.detector.on_disconnected(OTHER)
    assert watched.reports == [(OTHER, 0)]


def test_silence_counts_from_the_start_of_monitoring(watched):
    """A newly monitored node gets the full time, however long it was silent before. It does not
    lose its runs at once.
    """
    watched.monitored_nodes = set()
    watched.beats(100)
    watched.monitored_nodes = {OTHER}
    watched.beats(2)
    assert watched.reports == []
    watched.beats(1)
    assert watched.reports == [(OTHER, round(SILENCE_SECONDS / TICK_SECONDS))]


def test_monitored_nodes_are_asked_for_heartbeats(watched):
    """Failed nodes too, as the answer shows that they are back."""
    assert watched.detector.heartbeat_for(OTHER) == Heartbeat(asks=True)
    watched.beats(9)
    assert not watched.detector.is_alive(OTHER)
    assert watched.detector.heartbeat_for(OTHER) == Heartbeat(asks=True)
    assert watched.detector.heartbeat_for(NodeId(3)) is None


def test_failed_node_is_asked_until_it_answers(watched):
    """This continues even if the node is no longer monitored. Otherwise it would count as failed
    until it happens to send something.
    """
    watched.beats(9)
    watched.monitored_nodes = set()
    watched.beats(9)
    assert watched.detector.heartbeat_for(OTHER) == Heartbeat(asks=True)
    watched.detector.on_message(OTHER)
    watched.beats(9)
    assert watched.detector.is_alive(OTHER)
    assert watched.detector.heartbeat_for(OTHER) is None


def test_heartbeats_are_sent_on_request(watched):
    """An answer does not request another heartbeat, so two idle nodes fall silent. A request that
    is up to two intervals late causes no gap.
    """
    watched.monitored_nodes = set()
    watched.detector.on_heartbeat_request(OTHER)
    signs = []
    for _ in range(6):
        watched.beats(1)
        signs.append(watched.detector.heartbeat_for(OTHER))
    assert signs == [Heartbeat(asks=False)] * 3 + [None] * 3


def test_member_without_a_replica_is_alive():
    """A leader does not take a member for failed whose replica does not exist yet. The member
    monitors no node and gets no reports.
    """
    leader, member = Watched(), Watched()
    member.monitored_nodes = set()
    for watched in (leader, member):
        watched.detector.on_connected(OTHER)
        watched.detector.check()
        watched.reports.clear()
    for _ in range(20):
        for one, other in ((leader, member), (member, leader)):
            one.beats(1)
            sign = one.detector.heartbeat_for(OTHER)
            if sign is not None:
                other.detector.on_message(OTHER)
                if sign.asks:
                    other.detector.on_heartbeat_request(OTHER)
    assert leader.detector.is_alive(OTHER)
    assert leader.reports == member.reports == []


@pytest.mark.parametrize(
    ("role", "leader", "nodes"),
    [
        (Role.LEADER, 1, {1, 2, 3, 4, 5}),
        (Role.FOLLOWER, 2, {2}),
        (Role.LEARNER, 2, {2}),
        (Role.CANDIDATE, 0, {1, 2, 3, 4}),
    ],
)
def test_monitored_nodes_of_a_replica(role, leader, nodes):
    """A leader monitors all members, and they monitor the leader, or all voters while there is
    none.
    """
    members = Configuration((1, 2, 3), (5,), (2, 3, 4))
    assert set(monitored_nodes(status(role, leader, members))) == nodes


def status(role, leader, members):
    return Status(
        role=role,
        term=1,
        leader=leader,
        previous_leader=0,
        leader_ticks_silent=0,
        last_index=0,
        commit_index=0,
        configuration=members,
        configuration_index=0,
        configuration_term=0,
        transferring=0,
        leads_from=0,
        peers=(),
    )


@pytest.mark.parametrize("lease_seconds", [1.0, OWNER_LEASE_SECONDS, 20.0])
def test_group_stays_awake_longer_than_a_lease(lease_seconds):
    """So a node that fails in an idle group loses its runs before the group stops counting."""
    ticks = quiet_ticks(lease_seconds)
    assert ticks >= max(QUIET_TICKS, lease_seconds / TICK_SECONDS + ELECTION_TICKS_MAX)
