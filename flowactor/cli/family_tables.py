"""The tree of a run's children, and its undelivered messages."""

from collections.abc import Sequence

from flowactor.cli.output import Output
from flowactor.cli.run_tables import day_and_time
from flowactor.client.views.family import Branch, tree_rows
from flowactor.protocol.run_views import RunView


def print_family(output: Output, run: RunView, tree: Sequence[Branch]) -> None:
    """Print what there is."""
    family = run.family
    if tree:
        rows = [_row(lines, branch) for lines, branch in tree_rows(run, tree)]
        output.table("children", ("id", "type", "status", "on parent close"), rows)
    if family.awaited:
        rows = [(each.target, each.message, day_and_time(each.since_ns)) for each in family.awaited]
        output.table("waits for other runs", ("run", "for", "since"), rows)
    if family.messages:
        rows = [
            (each.target, each.message, day_and_time(each.since_ns)) for each in family.messages
        ]
        title = f"undelivered messages: {family.undelivered}, oldest first"
        output.table(title, ("to", "message", "since"), rows)


def _row(lines: str, branch: Branch | None) -> Sequence[object]:
    if branch is None:
        return lines, "", "", ""
    kind = "?" if branch.run is None else branch.run.workflow_type
    return lines + branch.child.workflow_id, kind, branch.status, branch.child.on_parent_close
