"""Formats the tables of nodes, groups and workers that commands print."""

from collections.abc import Iterable, Sequence
from typing import Final

from flowactor.cli.output import Output
from flowactor.limits import OLDEST_LEVEL
from flowactor.protocol.group_health import (
    GroupHealth,
    describe_placement,
    describe_tolerance,
    describe_unchecked,
    health_of_groups,
    node_state,
    undelivered,
    warnings,
)
from flowactor.protocol.key_views import NodeKeys
from flowactor.protocol.outboxes import OutboxView
from flowactor.protocol.problems import Problem, problems_of_workers
from flowactor.protocol.views import ClusterView, GroupView, NodeView, PlacementView
from flowactor.protocol.worker_views import LabelView, WorkersView, WorkerView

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
WORKER_COLUMNS: Final = (
    "worker",
    "address",
    "state",
    "labels",
    "running",
    "slots",
    "nodes",
    "steps",
)
LABEL_COLUMNS: Final = ("label", "workers", "slots", "running", "waiting", "longest wait")
NOTHING: Final = "-"
UNKNOWN: Final = "?"
"""No node that knows the value has answered."""


def print_cluster(output: Output, view: ClusterView) -> None:
    """Print everything. ``lag`` is the number of entries that a follower is behind."""
    output.text(f"cluster {view.cluster}, flowactor {view.version}, as node {view.node} sees it")
    noun = "run" if view.runs_open == 1 else "runs"
    output.text(f"{or_unknown(view.runs_open)} {noun} open")
    if unchecked := describe_unchecked(view):
        output.text(unchecked)
    if tolerance := describe_tolerance(view):
        output.text(tolerance)
    for line in describe_placement(view):
        output.text(line)
    if view.level_held:
        output.text(
            f"held at level {view.level}, all nodes support level {view.level_supported};"
            " `flowactor level release` ends the hold"
        )
    if view.level < OLDEST_LEVEL and not all(node.reachable for node in view.nodes):
        output.text(
            f"the cluster's level stays at {view.level} until every node has started with this"
            " version: start the missing nodes, or remove them. On upgraded nodes, new runs already"
            f" have level {OLDEST_LEVEL}"
        )
    print_members(output, view)
    group_views: dict[int, GroupView] = {each.group: each for each in view.groups}
    rows = [
        group_row(group_views.get(each.group), each) for each in health_of_groups(view).values()
    ]
    output.table("groups", GROUP_COLUMNS, rows)
    for line in undelivered(view):
        output.text(line)
    print_moves(output, view)
    if view.workers is not None and view.workers.labels:
        output.table("workers by label", LABEL_COLUMNS, map(label_row, view.workers.labels))
    if view.outboxes:
        columns = ("name", "waiting", "longest wait", "refused", "counted")
        output.table("outboxes", columns, map(_outbox_row, view.outboxes))
    # ``family`` is empty for a node without a key file.
    if view.keys is not None and any(each.family for each in view.keys.nodes):
        output.table("keys", ("node", "in use", "keys"), map(keys_row, view.keys.nodes))
    print_problems(output, view)


def keys_row(view: NodeKeys) -> Sequence[object]:
    return view.node, view.in_use or NOTHING, ", ".join(dict(view.keys)) or NOTHING


def print_problems(output: Output, view: ClusterView) -> None:
    """Print each problem with what to do next, after the warnings that are not problems."""
    problems = view.problems
    summaries = {problem.summary for problem in problems}
    for line in warnings(view):
        if line not in summaries:
            output.text(line)
    _print_advice(output, problems)


def _print_advice(output: Output, problems: Sequence[Problem]) -> None:
    if problems:
        output.text("problems")
    for problem in problems:
        output.text(" ".join(problem.summary.splitlines()))
        output.text(f"  {problem.advice}")


def print_workers(output: Output, view: WorkersView) -> None:
    """Print the workers, the totals for each label, and the steps that no worker can execute."""
    if view.workers:
        output.table("workers", WORKER_COLUMNS, map(worker_row, view.workers))
    else:
        output.text("no workers are connected")
    if view.labels:
        output.table("labels", LABEL_COLUMNS, map(label_row, view.labels))
    for node in view.silent:
        output.text(f"node {node} did not answer, so its steps are missing here")
    _print_advice(output, list(problems_of_workers(view)))


def worker_row(view: WorkerView) -> Sequence[object]:
    return (
        view.name,
        view.address,
        "draining" if view.is_draining else "active",
        ", ".join(view.labels),
        view.running,
        f"{view.slots_taken} of {view.slots}",
        ids(view.nodes),
        ", ".join(view.steps),
    )


def label_row(view: LabelView) -> Sequence[object]:
    waited = f"{view.waited_ms / 1000:,.1f} s" if view.waiting else NOTHING
    return view.label, view.workers, view.slots, view.running, view.waiting, waited


def print_members(output: Output, view: ClusterView) -> None:
    """Print the nodes, with their machines and zones if any node has them."""
    columns: list[str] = list(MEMBER_COLUMNS)
    rows = [list(node_row(each)) for each in view.nodes]

    def insert_after_address(name: str, cells: Sequence[object]) -> None:
        index = columns.index("address") + 1
        columns.insert(index, name)
        for row, cell in zip(rows, cells, strict=True):
            row.insert(index, cell)

    if any(each.zone for each in view.nodes):
        insert_after_address("zone", [each.zone or NOTHING for each in view.nodes])
    if any(each.machine for each in view.nodes):
        # With --cores, ``machine`` is the node id of the first process, and 0 in that process.
        insert_after_address("machine", [each.machine or each.node for each in view.nodes])
    output.table("nodes", columns, rows)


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
    """The cells for ``GROUP_COLUMNS``. ``view`` is None if no node has reported the group."""
    if view is None:
        unknown = [UNKNOWN] * 4  # leader, term, committed and applied
        return health.group, NOTHING, *unknown, ids(health.voters), UNKNOWN
    leader = f"node {view.leader}" if view.leader else "none"
    numbers = (view.term, view.commit_index, view.applied_index)
    role = view.role or NOTHING
    return view.group, role, leader, *numbers, ids(health.voters), lag(view)


def lag(view: GroupView) -> str:
    """Describe how far each follower is behind. Only the leader's report has these numbers."""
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


def _outbox_row(outbox: OutboxView) -> tuple[str | int, ...]:
    counted = "unknown" if outbox.age_ms is None else f"{outbox.age_ms // 1000} s ago"
    if not outbox.is_current:
        return outbox.name, f"unknown (was {outbox.waiting})", "unknown", "unknown", counted
    return outbox.name, outbox.waiting, f"{outbox.waited_ms / 1000:.1f} s", outbox.refused, counted
