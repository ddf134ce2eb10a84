"""Reads the histories that earlier releases exported, and makes views comparable with theirs."""

import lzma
from typing import Any

from attrs import evolve

import flowactor as fa
from flowactor.client.exports import ExportedHistory, read_histories
from tests.released.opening import DATA


def exported(folder: str) -> dict[str, ExportedHistory]:
    """The exported histories of one format by their run ids."""
    found = {}
    for history in read_histories(fixture(folder, "histories.jsonl.xz").splitlines()):
        assert isinstance(history, ExportedHistory), history
        found[history.run_id] = history
    return found


def fixture(folder: str, name: str) -> bytes:
    return lzma.decompress((DATA / folder / name).read_bytes())


def comparable(run: Any) -> Any:
    """A run without what a new start of the nodes changes: who performs it, and which attempt is
    under way. With its own type registered again an orphan is parked no more.
    """
    steps = tuple(
        evolve(step, attempt=0, last_failure=None) if step.state == "running" else step
        for step in run.steps
    )
    run = evolve(run, owner=0, epoch=0, diverged="", steps=steps)
    if run.workflow_type == "Orphan":
        return evolve(run, status=fa.RunStatus.RUNNING, reason="")
    return run


def shape(view: Any) -> list[Any]:
    nodes = [(node.node, node.address, node.disk) for node in view.nodes]
    return [nodes, *((group.group, group.members, group.slots) for group in view.placements)]
