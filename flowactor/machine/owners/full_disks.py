"""Tracks the nearly full disks, and whether a group must stop growing. Since level 10.

Deleting a run is a write too, so a group that had filled its disks could never be cleaned up. It
therefore stops while a reserve is left. Owners then leave their runs waiting (``runs.run_actor``),
and nodes refuse all changes but those that clean up (``api.admission``). The state machine only
keeps the reports, and refuses nothing itself.

**Why.** A node cannot decide this alone. If a majority has space, the group must keep working, and
otherwise even the nodes with space must stop. A ballast file that is deleted in an emergency would
not be enough, because the open runs would use up its space before an operator arrives.

**Costs.** The reserve is only free space, so other programs can take it. A quota that the file
system does not report is not noticed.
"""

from typing import Final

from flowactor.identity import NodeId
from flowactor.machine.live_state import LiveState
from flowactor.machine.operations import ReportDisk
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import declare_table

FULL_NODES: Final = declare_table("full_disks", (("node", "INTEGER"),))


class FullDisks:
    """The reports of one group's nodes.

    Attributes:
        full: the nodes whose latest report says that their disk is full. Read-only.
    """

    def __init__(self, rows: ChainedRows, live: LiveState, ownership: Ownership) -> None:
        self._rows: Final = rows
        self._live: Final = live
        self._ownership: Final = ownership
        self.full: Final[set[NodeId]] = {node for (node,) in rows.scan(FULL_NODES.name)}

    def report(self, report: ReportDisk) -> None:
        """Record a report. If it is outdated, its node sends another."""
        if report.is_full:
            self.full.add(report.node)
        else:
            self.full.discard(report.node)
        # The row consists only of its key. None deletes it.
        self._rows.put(FULL_NODES.name, (report.node,), () if report.is_full else None)

    def blocking(self) -> tuple[NodeId, ...]:
        """Return the voters whose full disks stop the group. There are none while a majority of the
        voters is alive and has space.
        """
        if not self.full:
            return ()
        voters = set(self._ownership.voters)
        lost = {node for node, known in self._live.nodes.items() if not known.alive}
        has_majority = 2 * len(voters - self.full - lost) > len(voters)
        return () if has_majority else tuple(sorted(voters & self.full))
