"""The quiescence checker: what it accepts and what it reports."""

from types import SimpleNamespace

import pytest

from flowactor.limits import NANOSECONDS
from flowactor.raft import Configuration, PeerStatus, Role, Status
from flowactor.simulation.checks.consensus.quiescence import WAKE_NS, QuietChecker, check_goes_quiet
from flowactor.simulation.failure import CheckFailed

GROUP = 1
LATER_SECONDS = WAKE_NS / NANOSECONDS + 2


def status(role=Role.FOLLOWER, *, quiet=True, silent=0):
    """Status of a member of a three-node group led by node 1. Node 2 has been silent for ``silent``
    ticks.
    """
    peers = ((2, PeerStatus(5, 6, silent, True)), (3, PeerStatus(5, 6, 0, True)))
    return Status(
        role=role,
        term=1,
        leader=1,
        previous_leader=0,
        leader_ticks_silent=0,
        last_index=5,
        commit_index=5,
        configuration=Configuration((1, 2, 3)),
        configuration_index=0,
        configuration_term=0,
        transferring=0,
        leads_from=1,
        peers=peers if role is Role.LEADER else (),
        quiet=quiet,
    )


class Night:
    """A checker with virtual time. Tests set which processes are running."""

    def __init__(self):
        self.now_ns = 0
        self.due = []
        self.timer_ns = None
        self.judge = QuietChecker(self, self.serving, lambda node: node)

    def at(self, due_ns, action):
        self.due.append((due_ns, action))

    def serving(self):
        machine = SimpleNamespace(next_due_ns=self.timer_ns)
        clock = SimpleNamespace(now_ns=lambda: self.now_ns)
        group = SimpleNamespace(group=GROUP, is_leader=True, machine=machine, clock=clock)
        return dict.fromkeys((1, 2, 3), group)

    def passes(self, seconds):
        end_ns = self.now_ns + round(seconds * NANOSECONDS)
        while self.due and self.due[0][0] <= end_ns:
            self.now_ns, action = self.due.pop(0)
            action()
        self.now_ns = end_ns


@pytest.fixture
def night():
    """Quiet nodes 1 (the leader) and 3."""
    night = Night()
    night.judge.changed(1, GROUP, status(Role.LEADER))
    night.judge.changed(3, GROUP, status())
    return night


def test_who_sleeps_well_may_sleep(night):
    """Replicas may stay quiet while nothing happens."""
    night.passes(100)


@pytest.mark.parametrize(("gone", "sleeper"), [(1, 3), (2, 1)])
@pytest.mark.parametrize("how", ["ended", "paused"])
def test_who_sleeps_through_a_loss_is_named(night, gone, sleeper, how):
    """A quiet follower must wake when the leader's process ends or is paused, and a quiet leader
    when a member's does.
    """
    getattr(night.judge, how)(gone)
    with pytest.raises(CheckFailed, match=f"still quiet on node {sleeper}"):
        night.passes(LATER_SECONDS)


def test_who_wakes_in_time_may(night):
    """A replica that was awake since the failure passes."""
    night.judge.ended(2)
    night.passes(1)
    night.judge.changed(1, GROUP, status(Role.LEADER, quiet=False))
    night.judge.changed(1, GROUP, status(Role.LEADER, silent=30))
    night.passes(100)


def test_a_short_pause_need_not_be_noticed(night):
    """A short pause of a process need not wake anyone."""
    night.judge.paused(1)
    night.passes(0.4)
    night.judge.resumed(1)
    night.passes(100)


def test_a_timer_that_is_slept_through_is_named(night):
    """I26: a quiet leader must wake for its timers."""
    night.timer_ns = 3 * NANOSECONDS
    with pytest.raises(CheckFailed, match="a timer is due"):
        night.passes(100)


def places(**changed):
    """A consensus checker that reports these (term, last, committed, durable) indexes."""
    known = {"one": (1, 5, 5, 5), "two": (1, 5, 5, 5), "three": (1, 5, 4, 5)} | changed
    by_node = dict(zip((1, 2, 3), known.values(), strict=True))
    return SimpleNamespace(log_state_of=by_node.__getitem__)


@pytest.mark.parametrize("one", [(1, 5, 4, 5), (1, 5, 5, 0)])
def test_who_has_work_may_not_go_quiet(one):
    """I16: a replica must not go quiet with entries left to commit or write."""
    with pytest.raises(CheckFailed, match="entries left to commit or write"):
        check_goes_quiet(1, status(Role.LEADER), places(one=one))


def test_a_leader_leaves_nobody_behind():
    """I16: a leader must not go quiet while a live member lags behind. Members that were given up,
    or are in a later term, do not count.
    """
    leader = status(Role.LEADER)
    check_goes_quiet(1, leader, places())
    with pytest.raises(CheckFailed, match="node 2 has 4"):
        check_goes_quiet(1, leader, places(two=(1, 4, 4, 4)))
    check_goes_quiet(1, status(Role.LEADER, silent=10), places(two=(1, 4, 4, 4)))
    check_goes_quiet(1, leader, places(two=(2, 7, 4, 7)))
