"""Adds pauses, delays and lineage to the views of runs."""

from attrs import evolve

from flowactor.cluster.protocol.repair import RepairView
from flowactor.cluster.protocol.requests import RunView
from flowactor.machine import Machine

__all__ = ["with_hold", "with_lineage"]


def with_hold(machine: Machine, view: RunView) -> RunView:
    """The view with the pause or delay of its run. It reads no row."""
    hold = machine.hold_of(view.run_id)
    if hold is None:
        return view
    return evolve(view, repair=RepairView(hold.paused, hold.note, hold.until_ns))


def with_lineage(machine: Machine, view: RunView) -> RunView:
    """Like ``with_hold``, and with the origin and the successor of the run."""
    repair = evolve(
        with_hold(machine, view).repair,
        forked_from=machine.lineage.origin_of(view.run_id),
        replaced_by=machine.lineage.successor_of(view.workflow_id, view.run_id),
    )
    return evolve(view, repair=repair)
