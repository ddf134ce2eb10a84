"""Imports closed runs from a file, in batches. Since level 5.

The run appears when its last batch arrives. Until then nothing refers to its rows, so they do not
migrate with their hash slot. They are deleted if the next batch does not arrive in time.

Each batch says how many rows precede it, and a batch that is out of sequence is ignored.

**Why.** An open run has timers, messages and children, and is still running elsewhere. A fork can
continue an imported run without those. The sequence rule handles retries, concurrent clients and
moved hash slots alike, and readers need no "importing" status. The run id must stay because it
seeds ``fa.random()`` and the ids of children.

**Costs.** All groups must be available, because each is checked for the run id. The check is not a
lock, so two edited copies with different workflow ids could pass it at the same moment.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final
from zlib import crc32

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import RunId
from flowactor.levels import IMPORTS, QUEUE_APART
from flowactor.limits import IMPORT_PATIENCE_SECONDS, NANOSECONDS
from flowactor.machine.commands import AnswerUpdate, Command, SendValue, SetVariable
from flowactor.machine.forks.imported import ImportedRow, RunDetails
from flowactor.machine.history import ELSEWHERE, HISTORY, KINDS, Held
from flowactor.machine.live_state import LiveState
from flowactor.machine.notices import RunImported
from flowactor.machine.operations import Advance
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.retention.deletion import Deletion
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.rows.tables import RUNS, WORKFLOWS, run_values
from flowactor.machine.runs.variables import RUN_VARIABLES
from flowactor.machine.state import RunState
from flowactor.machine.values.shared_values import restored

UNFINISHED_IMPORTS: Final = declare_table(
    "imports", (("imported_run_id", "TEXT"),), (("record", "BLOB"),), order=53
)


@record(802)
@frozen
class Unfinished:
    """An import that has received ``rows`` rows so far. All of its batches name the same
    ``source``, a digest that tells different files apart. ``queue`` is the queue that these rows
    mention, if any.
    """

    source: NotPayload
    rows: int
    expires_ns: int
    queue: str = since(QUEUE_APART, default="")


class Imports:
    """The imports of one group.

    Attributes:
        unfinished: the imports that wait for their next batch, read-only.
    """

    def __init__(
        self, rows: ChainedRows, live: LiveState, deletion: Deletion, ownership: Ownership
    ) -> None:
        self._ownership: Final = ownership
        self._rows: Final = rows
        self._live: Final = live
        self._deletion: Final = deletion
        self.unfinished: Final[dict[RunId, Unfinished]] = {
            run_id: records.decode(data) for run_id, data in rows.scan(UNFINISHED_IMPORTS.name)
        }

    def rows_of(self, run_id: RunId) -> int:
        """How many rows have arrived."""
        return self.unfinished[run_id].rows if run_id in self.unfinished else 0

    def has_rows(self, run_id: RunId) -> bool:
        """True if there are rows with this run id although the run does not exist."""
        return run_id in self.unfinished or run_id in self._deletion.unfinished

    def append(
        self,
        run_id: RunId,
        source: bytes,
        batch: Sequence[ImportedRow],
        short: Sequence[tuple[int, int, bytes]],
    ) -> None:
        """Write the next history rows, and rebuild what clients can read: variables, streams and
        the answers to updates.

        ``short`` offers compact forms that refer to values in earlier rows, each as a row number, a
        checksum and the data. A form is used only if it expands to bytes with that checksum,
        because the earlier rows may have been imported again meanwhile.
        """
        number = self.rows_of(run_id)
        forms = {row_number: (checksum, form) for row_number, checksum, form in short}
        queue = self.unfinished[run_id].queue if number else ""
        for row in batch:
            # ``fact`` is the row's history record. ``Held`` with a ``place`` is a wait in a queue.
            if isinstance(row.fact, Held) and row.fact.place and self._live.level >= QUEUE_APART:
                queue = row.fact.place.queue
            number += 1
            expected_crc, data = forms.get(number, (0, b""))
            expanded = restored(data, partial(self._live.history.stored, run_id))
            if not expanded or crc32(expanded) != expected_crc:
                data = records.encode(row.fact)
            values = (row.stamp_ns, KINDS[type(row.fact)], row.node, data)
            # ``ELSEWHERE`` replaces the log position, since this group did not record the row.
            self._rows.put(HISTORY.name, (run_id, number), (ELSEWHERE, 0, *values))
            if isinstance(row.fact, Advance):
                for command in row.fact.commands:
                    self._keep(run_id, command)
        expires_ns = self._live.clock_ns + IMPORT_PATIENCE_SECONDS * NANOSECONDS
        self.unfinished[run_id] = Unfinished(source, number, expires_ns, queue)
        self._rows.put(
            UNFINISHED_IMPORTS.name, (run_id,), (records.encode(self.unfinished[run_id]),)
        )

    def _keep(self, run_id: RunId, command: Command) -> None:
        """Store what clients can read of a command: a variable, a stream's value or an answer."""
        match command:
            case SetVariable(name, value):
                self._rows.put(RUN_VARIABLES.name, (run_id, name), (value,))
            case SendValue(stream, value) if stream:
                self._live.streams.append(run_id, stream, (value,))
            case AnswerUpdate():
                self._live.updates.inherit(run_id, command)
            case _:
                pass  # its effect was in the other cluster

    def finish(self, run: RunState, details: RunDetails) -> None:
        """Make the imported run visible. Its retention period starts now."""
        live = self._live
        # "" means no queue, and None that this level does not index queues separately.
        queue = self.unfinished[run.run_id].queue if live.level >= QUEUE_APART else None
        run.history_length = self._forget(run.run_id)
        self._rows.put(RUNS.name, (run.run_id,), run_values(run))
        if details.replaced_by:
            live.lineage.replaced(run.workflow_id, run.run_id, RunId(details.replaced_by))
        else:
            self._rows.put(WORKFLOWS.name, (run.slot, run.workflow_id), (run.run_id,))
        if details.forked_from is not None:
            live.lineage.set_origin(run.run_id, details.forked_from)
        live.retention.opened(run, details.filing, self._ownership.deciding_nodes, queue)
        live.retention.closed(run, live.clock_ns, queue)
        live.notices.append(RunImported(run.summary(), is_current=not details.replaced_by))

    @property
    def next_due_ns(self) -> int | None:
        """The time at which the next unfinished import expires."""
        if not self.unfinished:
            return None
        return min(each.expires_ns for each in self.unfinished.values())

    def expire(self) -> None:
        """Abandon the import that has waited longest, if it has expired."""
        if self.unfinished:
            due_ns, run_id = min((each.expires_ns, key) for key, each in self.unfinished.items())
            if due_ns <= self._live.clock_ns:
                self._deletion.discard(run_id, self._forget(run_id))

    def make_room(self, run_id: RunId) -> None:
        """Delete stale rows before a run arrives with its hash slot.

        The run may have been deleted or partly imported in this group, and then imported in another
        group. The rows left here must not mix with the rows that arrive.
        """
        if run_id in self.unfinished:
            self._deletion.discard(run_id, self._forget(run_id))
        while run_id in self._deletion.unfinished and self._live.level >= IMPORTS:
            self._deletion.discard(run_id)

    def _forget(self, run_id: RunId) -> int:
        """Remove the record of an unfinished import, and return how many rows it had."""
        self._rows.put(UNFINISHED_IMPORTS.name, (run_id,), None)
        return self.unfinished.pop(run_id).rows
