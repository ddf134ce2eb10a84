"""Mutants that show only after the members and the app of a cluster have been replaced."""

from collections.abc import Iterable
from typing import Any, Final

from flowactor.machine.alerts.rules import Alerts
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.queues.declarations import Declarations
from flowactor.machine.queues.declared import Declaration
from flowactor.machine.retention.index import RetentionIndex
from flowactor.machine.state import RegisteredNode, RunState
from flowactor.simulation.scenario import Depth
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.replaced_members import draw_replaced_members

REPLACED_MEMBERS: Final = Workload(draw_replaced_members, Depth.NODE)


@mutant(Ownership.deciding_nodes, rule="only_members_decide", workload=REPLACED_MEMBERS)
def departed_node_decides(original: Original, ownership: Ownership) -> Iterable[RegisteredNode]:
    """The versions, actor types and retention of a node that has left still count."""
    return ownership._live.nodes.values()


@mutant(RetentionIndex._default, rule="only_members_decide", workload=REPLACED_MEMBERS)
def departed_node_deletes_runs(
    original: Original, index: RetentionIndex, run: RunState, nodes: Iterable[RegisteredNode]
) -> Any:
    """Only its retention still counts, so a repeated start charges again."""
    return original(index, run, nodes) or next(iter(index.declared.values()), None)


@mutant(Alerts._counted_handlers, rule="only_members_decide", workload=REPLACED_MEMBERS)
def departed_handler_counts(original: Original, alerts: Alerts) -> Any:
    """A workflow that was the failure handler of a departed node fails without an alert."""
    return dict(alerts.declared)


@mutant(Declarations.adopt, rule="groups_know_the_same_queues", workload=REPLACED_MEMBERS)
def declarations_stay_behind(
    original: Original, declarations: Declarations, declaration: Declaration
) -> None:
    """A new group does not learn a queue that the apps no longer declare."""
