"""The tree of a run's children, as rows and as JSON."""

from collections.abc import Iterator, Sequence

from attrs import Factory, define

from flowactor.client.views.json_shapes import Json, shape
from flowactor.protocol.family import ChildView
from flowactor.protocol.run_views import RunView


@define
class Branch:
    """A child with its own children. If ``run`` could not be read, ``status`` says why."""

    child: ChildView
    run: RunView | None = None
    status: str = "unknown"
    children: list["Branch"] = Factory(list)


def tree_rows(
    run: RunView, tree: Sequence[Branch], indent: str = ""
) -> Iterator[tuple[str, Branch | None]]:
    """Yield each branch with its tree prefix. A row without a branch counts omitted children."""
    more = run.family.children_total - len(tree)
    for branch in tree:
        is_last = branch is tree[-1] and not more
        yield indent + ("└─ " if is_last else "├─ "), branch
        if branch.run is not None:
            yield from tree_rows(
                branch.run, branch.children, indent + ("   " if is_last else "│  ")
            )
    if more:
        yield f"{indent}└─ {more:,} not shown", None


def family(run: RunView, tree: Sequence[Branch]) -> Json:
    """Return the JSON for a run's parent, children and undelivered messages."""
    return shape(run.family) | {
        "parent": run.family.parent or None,
        "children": [*map(_branch, tree)],
    }


def _branch(branch: Branch) -> Json:
    """Return the JSON for a subtree. ``shape`` converts each field of a record to a JSON key."""
    run = branch.run
    return shape(branch.child, {"workflow_id": "id"}, without=("pending",)) | {
        "type": None if run is None else run.workflow_type,
        "status": branch.status,
        "children": [*map(_branch, branch.children)],
        "children_total": None if run is None else run.family.children_total,
    }
