"""The checks of a node, as ``flowactor health`` and the probes report them."""

from flowactor.client.views.json_shapes import Json
from flowactor.cluster.protocol.group_health import health_of_groups
from flowactor.cluster.protocol.node_checks import NodeCheck
from flowactor.cluster.protocol.views import ClusterView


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
