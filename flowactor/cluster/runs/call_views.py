"""The view of what a run exchanges with the outside world."""

from heapq import nsmallest
from typing import Final

from flowactor.cluster.protocol.calls import CallsView, PromiseView, UpdateView
from flowactor.machine import Machine
from flowactor.machine.promises import token_of
from flowactor.machine.state import RunSummary

__all__ = ["calls_view"]

_ITEMS_MAX: Final = 100
"""Of each kind."""


def calls_view(machine: Machine, run: RunSummary) -> CallsView:
    """Return the view, with the oldest items first."""
    updates = (
        UpdateView(key, each.name, each.accepted_ns)
        for key, each in machine.updates.pending(run.run_id).items()
    )
    promises = (
        PromiseView(token_of(run.workflow_id, key), each.expects, each.created_ns, each.site)
        for key, each in machine.promises.open(run.run_id).items()
    )
    return CallsView(
        tuple(nsmallest(_ITEMS_MAX, updates, key=lambda each: (each.accepted_ns, each.id))),
        tuple(nsmallest(_ITEMS_MAX, promises, key=lambda each: (each.created_ns, each.token))),
    )
