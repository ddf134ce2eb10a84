"""Restores the data directories of a stopped test cluster."""

from contextlib import ExitStack

from flowactor.cluster.restoring import inspect, make_plan, restore
from tests.cluster.harness import InlineDisk


def run_restore(*folders, disk=InlineDisk, fresh="new"):
    """Restore these directories as the command does. Returns the plan."""
    with ExitStack() as stack:
        disks = []
        for folder in folders:
            disks.append(disk(folder))
            stack.callback(disks[-1].close)
        directories = [inspect(each) for each in disks]
        plan = make_plan(directories, fresh)
        restore(dict(zip([d.identity.node for d in directories], disks, strict=True)), plan, print)
        return plan
