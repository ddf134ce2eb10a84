"""The checker of attributes and of deletion, in an idle group.

I81: the indexes agree with the filings, and a deleted run has left no row.
"""

from collections.abc import Collection

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec import records
from flowactor.identity import RunId, slot_of
from flowactor.machine.filing import text_of
from flowactor.machine.tables import TABLES
from flowactor.simulation.failure import CheckFailed

__all__ = ["check_filings"]


def check_filings(group: ExecutionGroup, deleted: Collection[RunId]) -> None:
    """Check the rows of a replica. Raises ``CheckFailed``."""
    group.hand_over_rows()
    rows, machine = group.state, group.machine
    for run_id, _, data in rows.scan("filings"):
        run, filing = machine.find("", run_id), records.decode(data)
        if run is None:
            continue
        place = (run.workflow_type, "open" if run.status.is_open else run.status.value)
        wanted = [(name, text_of(value), *place) for name, value in filing.attributes]
        if [row[1:-1] for row in rows.scan("attributes", (run_id,))] != wanted:
            raise CheckFailed("I81", f"run {run_id} is not found by its attributes")
        expiry = (slot_of(run.workflow_id), filing.expires_ns, run_id, b"")
        if filing.expires_ns and rows.get("expiries", expiry) is None:
            raise CheckFailed("I81", f"run {run_id} will outlast its retention")
    gone = set(deleted) - {row[0] for table in ("remains", "imports") for row in rows.scan(table)}
    for table in TABLES if gone and not machine.moves else ():
        names = [name for name, _ in table.key + table.columns]
        if "run_id" in names and table.name != "outbox":
            found = gone.intersection(row[names.index("run_id")] for row in rows.scan(table.name))
            if found:
                raise CheckFailed("I81", f"the deleted run {min(found)} has rows in {table.name}")
