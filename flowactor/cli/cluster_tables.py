"""Tables of nodes and groups."""

from collections.abc import Iterable, Sequence
from typing import Final

from flowactor.cli.output import Output
from flowactor.cluster.protocol.group_health import (
    GroupHealth,
    health_of_groups,
    node_state,
    undelivered,
    warnings,
)
from flowactor.cluster.protocol.views import ClusterView, GroupView, NodeView, PlacementView

MEMBER_COLUMNS: Final = ("node", "address", "state", "role", "pin", "groups", "runs", "workflows")
GROUP_COLUMNS: Final = (
    "group",
    "role here",
    "leader",
    "term",
    "committed",
    "applied",
    "voters",
    "lag",
)
NOTHING: Final = "-"
UNKNOWN: Final = "?"
"""No node that knows the value has answered."""


def print_cluster(output: Output, view: ClusterView) -> None:
    """Print everything. ``lag`` is the number of entries that a follower is behind."""
    output.text(f"cluster {view.cluster}, flowactor {view.version}, as node {view.node} sees it")
    noun = "run" if view.runs_open == 1 else "runs"
    output.text(f"{or_unknown(view.runs_open)} {noun} open")
    if view.level_held:
        output.text(
            f"held at level {view.level}, all nodes support level {view.level_supported};"
            " `flowactor level release` ends the hold"
        )
    print_members(output, view)
    told: dict[int, GroupView] = {each.group: each for each in view.groups}
    rows = [group_row(told.get(each.group), each) for each in health_of_groups(view).values()]
    output.table("groups", GROUP_COLUMNS, rows)
    for line in undelivered(view):
        output.text(line)
    print_moves(output, view)
    print_problems(output, view)


def print_problems(output: Output, view: ClusterView) -> None:
    """Print each problem with what to do next, after the warnings that are not problems."""
    problems = view.problems
    summaries = {problem.summary for problem in problems}
    for line in warnings(view):
        if line not in summaries:
            output.text(line)
    if problems:
        output.text("problems")
    for problem in problems:
        output.text(" ".join(problem.summary.splitlines()))
        output.text(f"  {problem.advice}")


def print_members(output: Output, view: ClusterView) -> None:
    """Print the nodes."""
    output.table("nodes", MEMBER_COLUMNS, map(node_row, view.nodes))


def print_groups(output: Output, view: ClusterView) -> None:
    """Print the execution groups: their intended members, and what their leaders reported."""
    columns = ("group", "state", "members", "voters", "learners", "slots", "runs")
    output.table("groups", columns, map(placement_row, view.placements))
    print_moves(output, view)
    print_warnings(output, view)


def print_moves(output: Output, view: ClusterView) -> None:
    if view.moves:
        columns = ("move", "from", "to", "slots", "phase")
        rows = [(m.move, m.source, m.target, m.slots, m.phase) for m in view.moves]
        output.table("moves", columns, rows)


def print_warnings(output: Output, view: ClusterView) -> None:
    for line in warnings(view):
        output.text(line)


def node_row(view: NodeView) -> Sequence[object]:
    return (
        view.node,
        view.address,
        node_state(view),
        view.role or NOTHING,
        view.pin or NOTHING,
        ids(view.groups),
        or_unknown(view.runs_owned),
        ", ".join(view.workflows) or NOTHING,
    )


def group_row(view: GroupView | None, health: GroupHealth) -> Sequence[object]:
    if view is None:
        unknown = [UNKNOWN] * 4
        return health.group, NOTHING, *unknown, ids(health.voters), UNKNOWN
    leader = f"node {view.leader}" if view.leader else "none"
    numbers = (view.term, view.commit_index, view.applied_index)
    role = view.role or NOTHING
    return view.group, role, leader, *numbers, ids(health.voters), lag(view)


def lag(view: GroupView) -> str:
    if not view.by_leader:
        return UNKNOWN
    return ", ".join(f"node {node}: {entries}" for node, entries in view.lags) or NOTHING


def or_unknown(number: int | None) -> object:
    return UNKNOWN if number is None else number


def placement_row(view: PlacementView) -> Sequence[object]:
    nodes = map(ids, (view.members, view.voters, view.learners))
    return view.group, view.state, *nodes, view.slots, view.runs


def ids(numbers: Iterable[int]) -> str:
    return " ".join(map(str, numbers)) or NOTHING
