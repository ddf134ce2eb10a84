"""How nodes learn each other's wall clocks, and which time a majority confirms."""

import pytest
from attrs import frozen
from hypothesis import given
from hypothesis import strategies as st

from flowactor.cluster.group.log_clock import LogClock
from flowactor.cluster.peers.wall_clocks import WallClocks
from flowactor.codec.records import encode
from flowactor.identity import GroupId, NodeId
from flowactor.limits import CLOCK_SECONDS, CLOCK_VALID_SECONDS, NANOSECONDS
from flowactor.observability.events import ClocksDiffer, LogTimeLeapt, describe
from flowactor.ports import Clock
from flowactor.protocol.peer_messages import Heartbeat
from flowactor.raft import Configuration

NOON = 1_700_000_000 * NANOSECONDS
HOUR = 3600 * NANOSECONDS
DAY = 24 * HOUR
OWN, SECOND, THIRD = map(NodeId, (1, 2, 3))
THREE = Configuration((OWN, SECOND, THIRD))
BEAT = Heartbeat(asks=True)


class HandClock(Clock):
    """A wall clock and a monotonic clock that the test sets."""

    def __init__(self):
        self.wall_ns = NOON
        self.up_ns = 77

    def now_ns(self):
        return self.wall_ns

    def monotonic_ns(self):
        return self.up_ns

    def pass_seconds(self, seconds):
        self.wall_ns += round(seconds * NANOSECONDS)
        self.up_ns += round(seconds * NANOSECONDS)


@frozen
class Known:
    """The clocks that node 1 knows, its own clock, and its events."""

    clocks: WallClocks
    clock: HandClock
    events: list

    def confirmed(self, members=THREE):
        return self.clocks.confirmed_ns(members) - NOON


def known():
    clock, events = HandClock(), []
    return Known(WallClocks(OWN, clock, events.append), clock, events)


def test_one_fast_clock_of_three_is_ignored():
    """This holds for the node's own clock and for another node's."""
    node = known()
    node.clocks.on_reading(SECOND, NOON)
    node.clocks.on_reading(THIRD, NOON + DAY)
    assert node.confirmed() == 0
    node.clocks.on_reading(THIRD, NOON)
    node.clock.wall_ns += DAY
    assert node.confirmed() == 0


def test_slow_clock_is_outvoted():
    """Log time catches up even if the leader's own clock is a week behind."""
    node = known()
    node.clock.wall_ns -= 7 * DAY
    node.clocks.on_reading(SECOND, NOON)
    assert node.confirmed() == -7 * DAY
    node.clocks.on_reading(THIRD, NOON - 5)
    assert node.confirmed() == -5


def test_earlier_of_two_clocks_counts():
    """In a cluster of two, and in a cluster of three with a silent node."""
    node = known()
    node.clocks.on_reading(SECOND, NOON + DAY)
    assert node.confirmed(Configuration((OWN, SECOND))) == 0
    assert node.confirmed() == 0
    node.clocks.on_reading(SECOND, NOON - DAY)
    assert node.confirmed() == -DAY


def test_single_node_uses_its_own_clock():
    """There is no other clock."""
    assert known().confirmed(Configuration((OWN,))) == 0


def test_nothing_is_confirmed_without_a_majority():
    """No time is confirmed before other clocks are known, or once their readings are too old."""
    node = known()
    assert node.clocks.confirmed_ns(THREE) == 0
    node.clocks.on_reading(SECOND, NOON)
    node.clock.pass_seconds(CLOCK_VALID_SECONDS - 1)
    assert node.confirmed() == (CLOCK_VALID_SECONDS - 1) * NANOSECONDS
    node.clock.pass_seconds(1)
    assert node.clocks.confirmed_ns(THREE) == 0


def test_joint_configuration_needs_both_majorities():
    """The time must be confirmed by the old and by the new voters."""
    node = known()
    node.clocks.on_reading(SECOND, NOON + DAY)
    node.clocks.on_reading(THIRD, NOON + DAY)
    joint = Configuration((SECOND, THIRD), outgoing=(OWN,))
    assert node.confirmed(joint) == 0


def test_invalid_clock_in_a_hello_is_ignored():
    """It is no error, and does not count as agreement either."""
    node = known()
    for stated in ("later", "9" * 1000, "-5", "1e9"):
        node.clocks.on_hello(SECOND, stated)
        assert node.clocks.confirmed_ns(THREE) == 0


def test_clock_is_sent_every_few_seconds():
    """All other heartbeats have the same bytes as in the first release."""
    node, stated = known(), []
    for _ in range(round(4 * CLOCK_SECONDS)):
        stated.append(node.clocks.with_reading(BEAT, SECOND).wall_ns > 0)
        node.clock.pass_seconds(1)
    assert sum(stated) == 4
    assert stated[0]
    assert encode(BEAT) == bytes.fromhex("82190141f5")


def test_changed_clock_is_sent_at_once():
    """This includes a machine that was suspended, because its monotonic clock stood still."""
    node = known()
    node.clocks.with_reading(BEAT, SECOND)
    node.clock.wall_ns += 8 * HOUR
    assert node.clocks.with_reading(BEAT, SECOND).wall_ns == NOON + 8 * HOUR
    assert node.clocks.with_reading(BEAT, SECOND) == BEAT


def test_clock_difference_is_reported_once():
    """The event has both clocks. It is repeated only after the clocks have agreed again."""
    node = known()
    for wall_ns in (NOON + DAY, NOON + DAY, NOON, NOON - DAY):
        node.clocks.on_reading(SECOND, wall_ns)
    assert node.events == [
        ClocksDiffer(SECOND, NOON + DAY, NOON),
        ClocksDiffer(SECOND, NOON - DAY, NOON),
    ]
    told = "clocks differ: peer=2 its_clock=2023-11-15T22:13:20Z own_clock=2023-11-14T22:13:20Z"
    assert describe(node.events[0]) == told


@given(
    size=st.integers(1, 7),
    errors=st.lists(st.integers(-30 * DAY, 30 * DAY), min_size=3, max_size=3),
    heard=st.sets(st.integers(2, 7)),
    own_is_wrong=st.booleans(),
)
def test_minority_of_wrong_clocks_fires_no_timer_early(size, errors, heard, own_is_wrong):
    """Whatever they show, and whichever nodes are silent. If all nodes are heard, no timer is late
    either.
    """
    node, voters = known(), range(1, size + 1)
    wrong = list(voters if own_is_wrong else reversed(voters))[: (size - 1) // 2]
    off = dict(zip(wrong, errors, strict=False))
    node.clock.wall_ns += off.get(1, 0)
    for voter in heard.intersection(voters):
        node.clocks.on_reading(NodeId(voter), NOON + off.get(voter, 0))
    confirmed = node.confirmed(Configuration(tuple(map(NodeId, voters))))
    assert confirmed <= 0
    if heard.issuperset(set(voters) - {1}):
        assert confirmed == 0


# -- log time -----------------------------------------------------------------------------------


@pytest.mark.long
@given(st.lists(st.tuples(st.integers(0, 10 * HOUR), st.integers(-DAY, DAY)), max_size=20))
def test_log_time_always_advances(moves):
    """Between two stamps log time advances at least as far as the monotonic clock, and further only
    up to the confirmed time.
    """
    clock, confirmed = HandClock(), [NOON]
    log = LogClock(GroupId(1), clock, NOON, lambda: confirmed[0], lambda _: None)
    before = log.stamp()
    for passed_ns, confirmed_ns in moves:
        clock.up_ns += passed_ns
        confirmed[0] = NOON + confirmed_ns
        after = log.stamp()
        assert after == max(before + passed_ns, NOON + confirmed_ns)
        before = after


def test_leap_of_log_time_is_reported():
    """A leap of a minute or more is reported with both times. The first stamp of a new cluster is
    no leap.
    """
    clock, events, confirmed = HandClock(), [], [NOON]
    log = LogClock(GroupId(1), clock, 0, lambda: confirmed[0], events.append)
    log.stamp()
    confirmed[0] = NOON + 59 * NANOSECONDS
    log.stamp()
    assert events == []
    confirmed[0] = NOON + DAY
    log.stamp()
    assert events == [LogTimeLeapt(GroupId(1), NOON + 59 * NANOSECONDS, NOON + DAY)]


def test_a_follower_loses_no_time_when_it_learns_of_a_commit_late():
    """It counts from the arrival of the applied entry, and not of an entry that was replaced."""
    clock = HandClock()
    log = LogClock(GroupId(1), clock, NOON, lambda: 0, [].append)
    for first, last in ((5, 6), (6, 6), (7, 7)):
        log.received(first, last)
        clock.pass_seconds(1)
    log.follow_entry(6, NOON + NANOSECONDS)
    assert log.now_ns() == clock.now_ns()
    log.follow_entry(8, NOON)
    assert log.now_ns() == NOON
