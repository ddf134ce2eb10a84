"""Checks that no history row has lost a row that it refers to (invariant I82)."""

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec import records
from flowactor.errors import UnsealError
from flowactor.machine.history import HISTORY
from flowactor.machine.rows.history import history_start, whole_row
from flowactor.machine.values.shared_values import is_shared, pieces_of
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.sealing import ClusterKeys


def check_bases(group: ExecutionGroup, keys: ClusterKeys) -> None:
    """Raise ``CheckFailed`` if a visible row of this replica cannot be read in full."""
    group.hand_over_rows()
    rows = group.state
    for row in rows.scan(HISTORY.name):
        run_id, number, *_, data = row
        if not is_shared(data) or group.machine.find("", run_id) is None:
            continue
        if number < (first := history_start(rows, run_id)):
            continue
        place, whole = f"row {number} of run {run_id}", whole_row(rows, row)[-1]
        if whole is None or any(piece[0] < first for piece in pieces_of(data, number)):
            raise CheckFailed("I82", f"{place} refers to a row that is deleted or obsolete")
        try:
            keys.opened(records.decode(whole))
        except UnsealError as error:
            raise CheckFailed("I82", f"in {place}, {error}") from None
