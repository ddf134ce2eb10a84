"""Checks that values which are stored as differences remain readable (invariant I82).

To save space, a history may store a value as a delta. This is safe only under two conditions:

- No visible history row refers to a row that is deleted or obsolete.

- Values that are still needed after the history is gone are never deltas. These are a run's
  input, its result, and the values in an actor's activations.

A row can also be *shared*: instead of repeating bytes, it points to where they are already stored.
``whole_row`` fills these bytes in, and gives None as the data if they were deleted. ``pieces_of``
lists them as (source row, offset, size). Rows before ``history_start`` are obsolete, and only wait
to be deleted.
"""

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec import records
from flowactor.codec.sealing import HEAD, is_delta
from flowactor.errors import UnsealError
from flowactor.identity import ACTOR_VERSION
from flowactor.machine.commands import CompleteRun
from flowactor.machine.events import RunStarted
from flowactor.machine.history import HISTORY, Arrived
from flowactor.machine.operations import Advance
from flowactor.machine.rows.history import history_start, whole_row
from flowactor.machine.values.record_values import Conversion, converted
from flowactor.machine.values.shared_values import is_shared, pieces_of
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.sealing import ClusterKeys


def check_bases(group: ExecutionGroup, keys: ClusterKeys) -> None:
    """Raise ``CheckFailed`` if a visible row of this replica cannot be read in full."""
    group.hand_over_rows()
    rows = group.state
    for row in rows.scan(HISTORY.name):
        run_id, number, *_, data = row
        if (run := group.machine.find("", run_id)) is None:
            continue
        if number < (first_visible := history_start(rows, run_id)):
            continue
        location = f"row {number} of run {run_id}"
        whole = whole_row(rows, row)[-1]
        if whole is None or any(source < first_visible for source, _, _ in pieces_of(data, number)):
            raise CheckFailed("I82", f"{location} refers to a row that is deleted or obsolete")
        try:
            if is_shared(data):
                keys.opened(records.decode(whole))
        except UnsealError as error:
            raise CheckFailed("I82", f"in {location}, {error}") from None
        # Every delta contains ``HEAD``, so other rows need not be decoded.
        if HEAD in whole and _has_delta(_outliving(records.decode(whole), run.version)):
            raise CheckFailed("I82", f"{location} has a delta that outlives the history")


def _outliving(row: object, version: int) -> object:
    """Return the part of a history record whose values outlive the history, or ``()``."""
    if isinstance(row, Advance):
        ends = tuple(each for each in row.commands if isinstance(each, CompleteRun))
        return row if version == ACTOR_VERSION else ends
    return row if isinstance(row, Arrived) and isinstance(row.event, RunStarted) else ()


def _has_delta(record: object) -> bool:
    """True if any value in the record is a delta.

    ``converted`` returns the same object if it changes no value. So blanking out the deltas
    gives a new object exactly if there is one.
    """

    def marked(value: bytes) -> bytes:
        return b"" if is_delta(value) else value

    # The three functions convert payloads, the inputs of starts, and errors.
    return converted(record, Conversion(marked, marked, lambda failure: failure)) is not record
