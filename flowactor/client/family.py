"""Reads the tree of a run's children. Each may be in another group."""

from contextlib import suppress
from typing import Final

import anyio

from flowactor.client.client import Client
from flowactor.client.views.family import Branch
from flowactor.errors import FlowactorError, NotFound
from flowactor.protocol.family import ChildView
from flowactor.protocol.run_views import RunView

_RUNS_MAX: Final = 50
RELATIVES_SECONDS: Final = 2.0
"""How long to wait for related runs. A group without a quorum must not hide the other runs."""


async def read_tree(client: Client, run: RunView, widest: int | None = None) -> list[Branch]:
    """The children of a run and theirs, nearest first, up to ``_RUNS_MAX``. The children of a
    descendant are left out if it has more than ``widest``.
    """
    tree: list[Branch] = []
    parents = [(run, tree)]  # each run of one generation, and the list for its children
    room = _RUNS_MAX
    while parents and run.family.children:
        generation: list[Branch] = []
        for parent, branches in parents:
            branches.extend(map(Branch, _chosen(parent.family.children, room)))
            generation += branches
            room -= len(branches)
        with anyio.move_on_after(RELATIVES_SECONDS):
            async with anyio.create_task_group() as tasks:
                for branch in generation:
                    tasks.start_soon(_describe, client, branch)
        parents = [
            (each.run, each.children)
            for each in generation
            if each.run is not None and (widest is None or each.run.family.children_total <= widest)
        ]
    return tree


async def with_origins(client: Client, run: RunView) -> list[RunView]:
    """A run, the run that it was forked from, and so on, as far as they still exist."""
    lineage = [run]
    with suppress(NotFound):
        while (origin := lineage[-1].repair.forked_from) and len(lineage) < _RUNS_MAX:
            lineage.append(await client.get_handle(origin.workflow_id, origin.run_id).describe())
    return lineage


def _chosen(children: tuple[ChildView, ...], count: int) -> list[ChildView]:
    """Choose ``count`` children, preferring pending and then recent ones. They keep their order."""
    pending = [child for child in children if child.pending]
    others_newest_first = [child for child in reversed(children) if not child.pending]
    chosen = set((pending + others_newest_first)[:count])
    return [child for child in children if child in chosen]


async def _describe(client: Client, branch: Branch) -> None:
    """Fill in ``branch.run`` and ``branch.status``. After an error, ``run`` stays None."""
    try:
        branch.run = await client.get_handle(
            branch.child.workflow_id, branch.child.run_id
        ).describe()
        branch.status = branch.run.status.value
    except FlowactorError as error:
        branch.status = "not_found" if isinstance(error, NotFound) else "unknown"
