"""The fault tolerance of groups: which voters are available, and how many more may fail."""

from collections.abc import Iterator, Sequence

from flowactor._support.lazy_classes import frozen
from flowactor.placement.state import Liveness, NodeState
from flowactor.placement.tolerance import usual_failures
from flowactor.protocol.views import ClusterView, NodeView


@frozen
class GroupHealth:
    """The voters of a group and their availability.

    Attributes:
        voters: all voters; empty if no node reported them.
        removed: voters that were removed from the cluster and will never return.
        silent: voters that do not answer.
        blocked: voters that answer, but cannot write to their disks.
        stalled_seconds: how long the group has been unable to commit, or 0 (see ``GroupView``).
    """

    group: int
    voters: tuple[int, ...]
    removed: tuple[int, ...] = ()
    silent: tuple[int, ...] = ()
    blocked: tuple[int, ...] = ()
    stalled_seconds: int = 0

    @property
    def spare(self) -> int:
        """How many more voters may fail. Negative if the majority is lost."""
        majority = len(self.voters) // 2 + 1
        unavailable = len(self.removed) + len(self.silent) + len(self.blocked)
        return len(self.voters) - unavailable - majority

    @property
    def has_majority(self) -> bool:
        """True if the group can commit now."""
        return bool(self.voters) and not self.has_lost_majority

    @property
    def has_lost_majority(self) -> bool:
        """True if it is known that the group cannot commit now."""
        return bool(self.voters) and (self.spare < 0 or self.stalled_seconds > 0)

    @property
    def is_fault_tolerant(self) -> bool:
        """True if the group still has a majority after one more failure."""
        return self.has_majority and self.spare >= 1

    @property
    def warning(self) -> str:
        """The problem and its consequence; empty if there is none."""
        name = f"group {self.group}"
        if self.is_fault_tolerant:
            return ""
        if not self.voters:
            return f"{name}: no node reported its voters"
        if self.spare < 0:
            back = "it continues when enough of them are back"
            if len(self.removed) * 2 >= len(self.voters):
                back = "it cannot continue, because removed nodes do not return"
            return f"{name} has lost its majority: {self._missing}; {back}"
        if self.stalled_seconds:
            return (
                f"{name} has been unable to commit for {self.stalled_seconds} s, although a"
                " majority of its voters is running"
            )
        if self.removed or self.silent or self.blocked:
            return f"{name} is not fault tolerant: {self._missing}; one more failure stops it"
        count = f"{len(self.voters)} voter" + ("s" if len(self.voters) != 1 else "")
        return f"{name} is not fault tolerant: it has {count}, and needs 3 to survive a failure"

    @property
    def _missing(self) -> str:
        parts = [f"{named(nodes)} {verb}" for nodes, verb in self._gone() if nodes]
        return f"of its {len(self.voters)} voters {' and '.join(parts)}"

    def _gone(self) -> Iterator[tuple[tuple[int, ...], str]]:
        yield self.removed, "was removed" if len(self.removed) == 1 else "were removed"
        yield self.silent, "is silent" if len(self.silent) == 1 else "are silent"
        yield self.blocked, "cannot write to disk"


def named(nodes: Sequence[int]) -> str:
    """``node 3``, or ``nodes 3, 5``."""
    return ("node " if len(nodes) == 1 else "nodes ") + ", ".join(map(str, nodes))


def health_of_groups(view: ClusterView) -> dict[int, GroupHealth]:
    """The health of each group by id, from its own report or else its leader's last report."""
    voters = {each.group: each.voters for each in view.placements}
    voters |= {each.group: each.voters for each in view.groups if each.voters}
    stalls = {each.group: each.stalled_seconds for each in view.groups}
    known = {each.node for each in view.nodes}
    silent = {each.node for each in view.nodes if is_silent(each)}
    blocked = {each.node for each in view.nodes if each.disk_trouble} - silent
    return {
        group: GroupHealth(
            group,
            voters=chosen,
            removed=tuple(node for node in chosen if node not in known),
            silent=tuple(node for node in chosen if node in silent),
            blocked=tuple(node for node in chosen if node in blocked),
            stalled_seconds=stalls.get(group, 0),
        )
        for group, chosen in sorted(voters.items())
    }


def is_silent(view: NodeView) -> bool:
    """True if the contacted node or the leader of the management group cannot reach this node."""
    # An empty liveness means that none was reported.
    return not view.reachable or view.liveness not in {"", Liveness.ALIVE.value}


def node_state(view: NodeView) -> str:
    """``up``, or everything that is wrong with the node."""
    words = []
    if view.state not in {"", NodeState.MEMBER.value}:
        words.append(view.state)
    if view.liveness not in {"", Liveness.ALIVE.value}:
        words.append(view.liveness)
    elif not view.reachable:
        words.append("unreachable")
    return ", ".join(words) or "up"


def warnings(view: ClusterView) -> Iterator[str]:
    """One line for each group that has lost its majority, or would with one more failure. The
    groups of a machine's processes, or with ``failures=0``, are not meant to survive one.
    """
    is_deliberate = len(view.nodes) > 1 and not expects_replicas(view)
    for each in health_of_groups(view).values():
        if each.warning and not (is_deliberate and each.has_majority):
            yield each.warning


def expects_replicas(view: ClusterView) -> bool:
    """True if a group that survives no failure is a problem."""
    return len(view.nodes) > 1 if view.tolerance is None else view.tolerance.expects_replicas


def describe_tolerance(view: ClusterView) -> str:
    """Say what the cluster can lose, and how to raise that. Empty if the node is too old."""
    tolerance = view.tolerance
    if tolerance is None:
        return ""
    text = f"tolerates the loss of {tolerance.failures} of its {tolerance.machines} machines"
    if tolerance.machines == 1:
        text = "tolerates no failure, because it has a single machine"
    elif not tolerance.failures:
        text = f"needs all of its {tolerance.machines} machines"
    if tolerance.zones and not tolerance.needed_zones:
        text += f", or of any one of its {len(tolerance.zones)} zones"
    # A machine is identified by its first process, whose own ``machine`` is 0.
    if silent := len({each.machine or each.node for each in view.nodes if is_silent(each)}):
        text += f"; {silent} {'machine is' if silent == 1 else 'machines are'} silent now"
    usual = usual_failures(tolerance.machines)
    if tolerance.machines <= 2 * tolerance.wanted:
        return f"{text}; failures={tolerance.wanted} needs {2 * tolerance.wanted + 1} machines"
    if tolerance.failures < tolerance.wanted:
        return f"{text}; not all groups have the voters for failures={tolerance.wanted} yet"
    if tolerance.failures < usual:
        return f"{text}; `flowactor groups settings failures={usual}` raises that"
    return text


def describe_unchecked(view: ClusterView) -> str:
    """Say how many runs the background check has left. Empty if there are none."""
    if not (count := view.unchecked_runs):
        return ""
    runs = "1 dormant run is" if count == 1 else f"{count:,} dormant runs are"
    return f"{runs} still unchecked against the deployed code"


def describe_placement(view: ClusterView) -> Iterator[str]:
    """One line for the progress of the moves, and one for each new machine that has no group."""
    if view.slots_to_move:
        slots = "1 hash slot" if view.slots_to_move == 1 else f"{view.slots_to_move:,} hash slots"
        runs = "1 run is" if view.frozen_runs == 1 else f"{view.frozen_runs:,} runs are"
        yield f"{slots} left to move between groups; {runs} frozen"
    waits = {
        each.machine or each.node: each.waits_seconds for each in view.nodes if each.waits_seconds
    }
    for machine, seconds in waits.items():
        yield (
            f"node {machine} is new, and gets a group in {seconds} s unless it replaces another"
            " machine; `flowactor groups settings new_group_after_seconds=0` ends the wait"
        )


def undelivered(view: ClusterView, least_seconds: float = 0) -> Iterator[str]:
    """One line for each group with a message that has waited at least ``least_seconds``."""
    for each in view.groups:
        if each.undelivered and each.waited_ms >= least_seconds * 1000:
            noun = "message" if each.undelivered == 1 else "messages"
            yield (
                f"group {each.group} has {each.undelivered} undelivered {noun}; the oldest has"
                f" waited {each.waited_ms / 1000:.1f} s"
            )
