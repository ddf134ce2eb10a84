"""The checks of a node, as ``flowactor health`` and the probes report them.

A node normally checks itself. A node from before level 6 cannot do that. The client then derives
the result from a ``ClusterView``.
"""

from typing import Final

from flowactor.client.views.json_shapes import Json
from flowactor.protocol.group_health import health_of_groups, is_silent
from flowactor.protocol.node_checks import NodeCheck
from flowactor.protocol.views import ClusterView

LAG_ENTRIES_MAX: Final = 100
"""``safety_of_old_node`` counts a voter as up to date if it lacks at most this many log entries."""


def node_health(check: NodeCheck) -> Json:
    """The result of ``check_ready``."""
    shown: Json = {"node": check.node, "cluster": check.cluster, "ready": not check.reasons}
    return shown | {"waiting_groups": list(check.groups), "reasons": list(check.reasons)}


def stop_safety(check: NodeCheck) -> Json:
    """The result of ``check_safe_to_stop``."""
    shown: Json = {"node": check.node, "cluster": check.cluster, "safe_to_stop": not check.reasons}
    return shown | {"groups_at_risk": list(check.groups), "reasons": list(check.reasons)}


def readiness_of_old_node(view: ClusterView) -> NodeCheck:
    """A node below level 6 cannot check itself. It is ready if its groups can commit."""
    healthy = {number for number, each in health_of_groups(view).items() if each.has_majority}
    groups = tuple(
        each.group for each in view.groups if not each.leader or each.group not in healthy
    )
    reasons = tuple(f"group {group} has no leader or no majority" for group in groups)
    return NodeCheck(view.cluster, view.node, reasons, groups)


def safety_of_old_node(view: ClusterView) -> NodeCheck:
    """Judge from a view of the whole cluster whether a node below level 6 is safe to stop, so that
    the check also works for the rolling restart that upgrades it.
    """
    running = {node.node for node in view.nodes if not is_silent(node)} - {view.node}
    at_risk = []
    for group in view.groups:
        current = {group.leader, *(node for node, lag in group.lags if lag <= LAG_ENTRIES_MAX)}
        # Only the leader knows how far behind the voters are. Without its view, none of them
        # counts.
        others = running.intersection(group.voters, current if group.by_leader else ())
        if view.node in group.voters and 2 * len(others) <= len(group.voters):
            at_risk.append(group.group)
    reasons = tuple(
        f"group {group} would lose its majority: too few other voters are running and up to date"
        for group in at_risk
    )
    return NodeCheck(view.cluster, view.node, reasons, tuple(at_risk))
