"""Checks that a quiet Raft group wakes up in bounded time (I16).

Quiet replicas must wake up when a process that they rely on fails. For example, a quiet follower
must wake up after its leader's crash, or there would be no election.

Quiet replicas take no steps, so the other checkers do not see them. While any replica is quiet,
this checker polls the processes that it relies on, and its timers (I26).
"""

from collections.abc import Callable, Collection, Mapping
from typing import Final

from attrs import define

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.identity import GroupId
from flowactor.limits import (
    BEAT_SECONDS,
    ELECTION_TICKS_MAX,
    NANOSECONDS,
    REST_SECONDS_MAX,
    SILENCE_SECONDS,
)
from flowactor.raft import Role, Status
from flowactor.simulation.checks.consensus.safety import ConsensusChecker
from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.failure import CheckFailed

LOOK_NS: Final = NANOSECONDS // 2
SLOWEST: Final = 4
"""Factor by which the slowest simulated clock runs slow."""
WAKE_NS: Final = round((SILENCE_SECONDS + 2 * BEAT_SECONDS) * SLOWEST * NANOSECONDS)
"""Time limit for a node to notice that a process has ended, and to wake the groups concerned."""
# How many consecutive checks may find a timer overdue.
TIMER_LOOKS: Final = round((REST_SECONDS_MAX + 1) * NANOSECONDS / LOOK_NS)

Replica = tuple[int, GroupId]
"""(machine, group)"""


def check_goes_quiet(node: int, status: Status, checker: ConsensusChecker) -> None:
    """I16: a replica only goes quiet with nothing in progress. A leader only does so if all
    followers are up to date, except those that have been silent for so long that they are given up.

    Args:
        node: the node that goes quiet.
        status: its new status.
        checker: consensus checker of the group.

    Raises:
        CheckFailed: I16.
    """
    term, last, commit, durable = checker.log_state_of(node)
    if not commit == last == durable:
        raise CheckFailed("I16", f"node {node} goes quiet with entries left to commit or write")
    for peer, known in status.peers:
        its_term, its_last, _, _ = checker.log_state_of(peer)
        is_lost = known.ticks_silent >= ELECTION_TICKS_MAX
        is_member = peer in status.configuration.members
        # Term 0 means that the peer has no replica, or has not entered any term yet.
        may_follow = 0 < its_term <= term
        if is_member and may_follow and its_last != last and not is_lost:
            raise CheckFailed(
                "I16", f"leader {node} goes quiet with {last} entries, node {peer} has {its_last}"
            )


@define(eq=False)
class _QuietReplica:
    """State of a quiet replica.

    Attributes:
        relies_on: machines whose failure must wake it: the leader's machine, or for a leader the
            machines of the members it had not given up.
        since_ns: when it went quiet, or when its process was last unable to act.
        overdue: number of consecutive checks that found an overdue timer.
    """

    relies_on: Collection[int]
    since_ns: int
    overdue: int = 0


class QuietChecker:
    """Checks the quiet replicas of all groups.

    Args:
        event_queue: true time; schedules the checks.
        serving: returns the first group's replica on each machine whose process is running.
        machine_of: returns the machine of a node.
    """

    def __init__(
        self,
        event_queue: EventQueue,
        serving: Callable[[], Mapping[int, ExecutionGroup]],
        machine_of: Callable[[int], int],
    ) -> None:
        self._event_queue: Final = event_queue
        self._serving: Final = serving
        self._machine_of: Final = machine_of
        self._asleep: Final[dict[Replica, _QuietReplica]] = {}
        self._ended_ns: Final[dict[int, int]] = {}  # machine -> when a process last ended there
        self._down: Final[set[int]] = set()  # the machines that have not restarted since then
        self._still_ns: Final[dict[int, int]] = {}  # paused machine -> when its pause began
        self._will_look = False  # True while a call of ``_look`` is scheduled

    def changed(self, machine: int, group: GroupId, status: Status) -> None:
        """A replica has a new status."""
        if not status.quiet:
            self._asleep.pop((machine, group), None)
            return
        if status.role is Role.LEADER:
            peers = [
                peer for peer, known in status.peers if known.ticks_silent < ELECTION_TICKS_MAX
            ]
        else:
            peers = [status.leader]
        relies_on = tuple(map(self._machine_of, peers))
        self._asleep[machine, group] = _QuietReplica(relies_on, self._event_queue.now_ns)
        self._look_later()

    def closed(self, machine: int, group: GroupId) -> None:
        """The replica was deleted."""
        self._asleep.pop((machine, group), None)

    def began(self, machine: int) -> None:
        """A process has started."""
        self._down.discard(machine)

    def ended(self, machine: int) -> None:
        """The process has ended."""
        self._still_ns.pop(machine, None)
        self._down.add(machine)
        self._ended_ns[machine] = self._event_queue.now_ns
        for replica in [replica for replica in self._asleep if replica[0] == machine]:
            del self._asleep[replica]

    def paused(self, machine: int) -> None:
        """The process was paused."""
        self._still_ns[machine] = self._event_queue.now_ns

    def resumed(self, machine: int) -> None:
        """The process continues. After a short pause, nobody need have noticed."""
        self._still_ns.pop(machine, None)

    def _look_later(self) -> None:
        if not self._will_look:
            self._will_look = True
            self._event_queue.at(self._event_queue.now_ns + LOOK_NS, self._look)

    def _look(self) -> None:
        self._will_look = False
        serving = self._serving()
        for (machine, group), sleep in self._asleep.items():
            if machine not in serving:
                sleep.since_ns = self._event_queue.now_ns
                sleep.overdue = 0
                continue
            self._look_at_others(machine, group, sleep)
            # ``serving`` has only the first group's replicas, so only its timers are checked.
            if group == serving[machine].group and serving[machine].is_leader:
                self._look_at_timers(machine, serving[machine], sleep)
        if self._asleep:
            self._look_later()

    def _look_at_others(self, machine: int, group: GroupId, sleep: _QuietReplica) -> None:
        """Fail if a replica is still quiet too long after a process that it relies on was lost."""
        for other in sleep.relies_on:
            gone_ns = self._lost_since_ns(other, sleep.since_ns)
            if gone_ns is None:
                continue
            passed_ns = self._event_queue.now_ns - max(gone_ns, sleep.since_ns)
            if passed_ns > WAKE_NS:
                raise CheckFailed(
                    "I16",
                    f"group {group} is still quiet on node {machine}, {passed_ns / NANOSECONDS} s"
                    f" after the process of node {other} ended or was paused",
                )

    def _lost_since_ns(self, other: int, since_ns: int) -> int | None:
        """The time at which the process of ``other`` was lost, for a replica that has been quiet
        since ``since_ns``. None if the process is running, or was already replaced when the replica
        went quiet.
        """
        if other in self._still_ns:
            return self._still_ns[other]
        ended_ns = self._ended_ns.get(other)
        if ended_ns is None or (ended_ns < since_ns and other not in self._down):
            return None
        return ended_ns

    @staticmethod
    def _look_at_timers(machine: int, group: ExecutionGroup, sleep: _QuietReplica) -> None:
        due_ns = group.machine.next_due_ns
        is_due = due_ns is not None and due_ns <= group.clock.now_ns()
        sleep.overdue = sleep.overdue + 1 if is_due else 0
        if sleep.overdue > TIMER_LOOKS:
            raise CheckFailed("I26", f"leader {machine} is quiet, but a timer is due")
