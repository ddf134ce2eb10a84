"""Decides whether a group keeps its majority if a node is removed permanently. A removed node never
votes again.

The management group (group 0) knows the members of other groups from reports, which may be
outdated. A leader that died right after a membership change reports nothing more, and without a
majority no other node does. So a silent node counts as a voter if it may have become one. A live
node counts only if it is a voter whatever became of the change. Possible and certain voters differ
only while a change is in progress; it ends soon, or waits for the silent nodes.

The planned members cannot stand in for the actual ones: a group of two that will shrink to one
still needs both voters until it has shrunk.
"""

from collections.abc import Iterable, Iterator

from flowactor._support.lazy_classes import frozen
from flowactor.codec.old_wording import worded
from flowactor.identity import GroupId, NodeId
from flowactor.levels import MACHINES
from flowactor.placement.state import (
    MANAGEMENT_GROUP,
    Liveness,
    Topology,
)


@frozen
class QuorumAtRisk:
    """A group that would lose its majority with a node.

    Attributes:
        slots: the number of slots that would be lost.
        voters: all nodes that are, or may by now be, voters.
        answering: the live voters that would remain.
        silent: nodes that are not removed and would restore the majority if started; includes the
            node itself.
    """

    group: GroupId
    slots: int
    voters: tuple[NodeId, ...]
    answering: tuple[NodeId, ...]
    silent: tuple[NodeId, ...]

    def explain(self, level: int) -> str:
        """Describe the loss, as a refusal words it at this level."""
        what = "the management group, and with it the cluster,"
        if self.group != MANAGEMENT_GROUP:
            what = f"group {self.group}, with {self.slots} slots and what is in them,"
        left = f"only {_names(self.answering)}" if self.answering else "none"
        return (
            f"{what} would be lost: of its voters {_names(self.voters)} {left} would be left, which"
            f" {worded('is not a majority', level)}"
        )


def quorum_at_risk(topology: Topology, node: NodeId) -> QuorumAtRisk | None:
    """Return the first group in use that can never have a majority again without this silent node,
    or None.

    For example, a group has reported the voters 1, 2 and 3, and the plan replaces 2 with 4. Node 3
    is silent. Only node 1 is sure to be a voter and to answer, which is no majority against node 3.
    So node 3 cannot be removed until the change has been reported.
    """
    for group, voters, planned, possible in _groups(topology):
        if node not in possible:
            continue
        # These nodes are voters both before and after any change that is in progress.
        certain = planned & voters
        answering = sorted(
            other for other in certain if other != node and _answers(topology, other)
        )
        missing = sorted(
            other for other in possible if other == node or not _answers(topology, other)
        )
        if len(answering) <= len(missing):
            return QuorumAtRisk(
                group,
                topology.slots.count(group),
                tuple(sorted({*answering, *missing})),
                tuple(answering),
                tuple(other for other in missing if not topology.nodes[other].state.is_gone),
            )
    return None


Nodes = frozenset[NodeId]


def _groups(topology: Topology) -> Iterator[tuple[GroupId, Nodes, Nodes, Nodes]]:
    """Yield the groups in use, each with its reported voters, its planned voters, and its possible
    voters.
    """
    management = topology.reports.get(MANAGEMENT_GROUP)
    if management is not None:
        planned = frozenset(node.id for node in topology.nodes.values() if node.voter)
        voters = frozenset(management.configuration.voters)
        yield MANAGEMENT_GROUP, voters, planned, voters | planned
    for group in topology.groups_in_order():
        if group.id in topology.slots or topology.moves_of(group.id):
            actual = topology.actual_members(group)
            # Nodes that left earlier no longer need to learn about a change.
            possible = actual.members.union(
                node.id
                for node in topology.nodes.values()
                if not node.state.is_gone and topology.may_be_in(group, node.id)
            )
            planned = frozenset(group.members)
            report = topology.reports.get(group.id)
            is_behind = report is not None and report.version < group.version
            if is_behind and topology.feature_level >= MACHINES:
                # The report predates the plan. A node that was once taken out of the plan may have
                # lost its vote since, even if it is planned again.
                planned -= set(group.dismissed)
            yield group.id, frozenset(actual.voters), planned, possible


def _answers(topology: Topology, node: NodeId) -> bool:
    known = topology.nodes[node]
    return known.liveness is Liveness.ALIVE and not known.state.is_gone


def _names(nodes: Iterable[NodeId]) -> str:
    return ", ".join(map(str, nodes))
