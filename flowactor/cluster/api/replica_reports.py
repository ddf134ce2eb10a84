"""Combines the reports of several nodes about their replicas of the same groups."""

from collections.abc import Collection, Iterable

from attrs import evolve

from flowactor.identity import GroupId, NodeId
from flowactor.protocol.views import GroupView, PlacementView, ReplicasView


def merge_groups(own: ReplicasView, reports: Iterable[ReplicasView]) -> tuple[GroupView, ...]:
    """Return one view of each group in ``reports``, ordered by id. It is the view of the best
    informed replica, but with the role and the log indexes of this node's ``own`` replica, if any.
    """
    by_group: dict[GroupId, list[GroupView]] = {}
    for report in reports:
        for group in report.groups:
            by_group.setdefault(group.group, []).append(group)
    here = {group.group: group for group in own.groups}
    return tuple(_merge(here.get(key), by_group[key]) for key in sorted(by_group))


def _merge(own: GroupView | None, views: Iterable[GroupView]) -> GroupView:
    """Combine the views of one group. ``own`` is None if this node has no replica of it.

    The reported problems (``findings``, ``failing`` and ``outboxes``) come from this node unless it
    is behind, because a leader that runs an older version may not report them.
    """
    best = max(views, key=_quality)
    if own is None:
        return evolve(best, role="")
    is_current = own.applied_index >= best.applied_index
    return evolve(
        best,
        role=own.role,
        last_index=own.last_index,
        commit_index=own.commit_index,
        applied_index=own.applied_index,
        findings=own.findings if is_current else best.findings,
        failing=own.failing if is_current else best.failing,
        outboxes=own.outboxes if is_current else best.outboxes,
    )


def _quality(view: GroupView) -> tuple[bool, bool, int, bool, int]:
    """Rank a view: best is the one from the leader of the latest term."""
    return bool(view.voters), bool(view.leader), view.term, view.by_leader, view.commit_index


def reported_groups(reports: Iterable[ReplicasView]) -> set[GroupId]:
    """Return the groups that were reported with their voters, which a new replica lacks."""
    return {group.group for report in reports for group in report.groups if group.voters}


def workflows_of(node: NodeId, reports: Iterable[ReplicasView]) -> list[tuple[str, int]]:
    """Return the workflows (type and version) that the node has registered in any group."""
    return sorted({each for report in reports for each in dict(report.workflows).get(node, ())})


def with_current_members(placement: PlacementView, groups: Collection[GroupView]) -> PlacementView:
    """Return the placement with the members and runs from the group itself, if it is in ``groups``.
    They are newer than the last report to the management group.
    """
    for group in groups:
        if group.group == placement.group and group.voters:
            return evolve(placement, voters=group.voters, learners=group.learners, runs=group.runs)
    return placement
