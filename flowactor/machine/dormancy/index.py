"""Indexes a group's dormant runs, so that it never has to read them all.

The group must still wake a dormant run on time, and answer questions such as "how many runs of
version 2 are open?".

Each run has a ``DormantRun`` record, and a wake-up time if anything in it can fall due.

Counts and reports use *index labels*. A dormant run always has the label of its workflow version.
It has further labels if it has open promises, or if its steps are failing. For each hash slot and
label, one table lists the runs from oldest to newest, and another has their total. Only the totals
are kept in memory. The keys of both tables begin with the slot, so their rows move with the runs.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Final, NamedTuple, TypeVar

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.record_layouts import record, since
from flowactor.identity import NodeId, RunId, Slot
from flowactor.levels import DORMANT_TASK_TOTALS
from flowactor.machine.actors.reminders import Reminders
from flowactor.machine.migration.slots import SlotPlacements, SlotState
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.run_records import RunRecords, StoredTable
from flowactor.machine.rows.schema import RUN_ID, SLOT, declare_table
from flowactor.ports import RowWrite


@record(2200)
@frozen
class OfVersion:
    """Labels the runs of a workflow version. A run that has not begun has nothing to replay.

    ``is_reindexed`` is False for a run that became dormant below level 11, until ``ReindexRuns``.
    """

    workflow_type: str
    version: int
    has_begun: bool
    is_reindexed: bool = since(DORMANT_TASK_TOTALS, default=False)

    @property
    def code(self) -> tuple[str, int]:
        return self.workflow_type, self.version


@record(2201)
@frozen
class FailingWith:
    """Labels the runs of a type, or of a task, that will retry a step after this error."""

    workflow_type: str
    error_type: str
    task: str


@record(2202)
@frozen
class WithPromises:
    """Labels the runs that have open promises. Its total counts the promises, not the runs."""


@record(2332)
@frozen
class OfTask:
    """Labels the runs of a task that are ``delayed``, ``retrying`` or ``waiting``. This
    label has only totals, and no lists. Since level 11.
    """

    task: str
    queue: str
    state: str


Label = OfVersion | FailingWith | WithPromises | OfTask
_Label = TypeVar("_Label", bound=Label)


@record(2203)
@frozen
class Listing:
    """A run's entry under a label: since when the label applies, and what it adds to the total.
    ``weight`` must be positive, because ``_change_list`` tells an addition from a removal by its
    sign.
    """

    label: Label
    since_ns: int
    weight: int = 1


@record(2204)
@frozen
class DormantRun:
    """Everything that is needed to load a run again, and to take it out of the indexes.

    Attributes:
        last_owner: the node that gets the run when it wakes, if that node can take it.
        tables: the tables from which rows must be loaded. Most runs use two or three of twenty.
        due_ns: the run's earliest timer, retry, delay, timeout or alert; 0 if it has none.
    """

    slot: Slot
    last_owner: NodeId
    tables: tuple[str, ...]
    due_ns: int
    listings: tuple[Listing, ...]

    @property
    def is_reindexed(self) -> bool:
        """See ``OfVersion``."""
        labels = (listing.label for listing in self.listings)
        return any(isinstance(label, OfVersion) and label.is_reindexed for label in labels)


class Listed(NamedTuple):
    """A run that was found under a label."""

    since_ns: int
    run_id: RunId


_LABEL: Final = ("label", "BLOB")
DORMANT_RUNS: Final = StoredTable[DormantRun]("dormant_runs")
WAKE_TIMES: Final = declare_table(
    "wake_times", (SLOT, ("due_ns", "INTEGER"), RUN_ID, ("name", "BLOB"))
)
DORMANT_LISTS: Final = declare_table(
    "dormant_lists", (SLOT, _LABEL, ("since_ns", "INTEGER"), RUN_ID)
)
DORMANT_TOTALS: Final = declare_table("dormant_totals", (SLOT, _LABEL), (("total", "INTEGER"),))


class DormantRuns:
    """The dormant runs in the hash slots that a group serves.

    Attributes:
        count: the number of runs.
        wake_times: when each run must wake.
        totals: for each label, its total in each slot. Empty if no run is dormant. Read-only.
    """

    def __init__(self, rows: RowOverlay, slots: SlotPlacements, run_records: RunRecords) -> None:
        self._rows: Final = rows
        self._slots: Final = slots
        self._records: Final = run_records.table(DORMANT_RUNS)
        # A run has at most one wake-up time, so its key in this index is always empty.
        self.wake_times: Final = Reminders(rows, slots, WAKE_TIMES)
        self.totals: Final[dict[Label, dict[Slot, int]]] = {}
        self._oldest: Final[dict[tuple[Label, Slot], Listed]] = {}  # a cache for ``oldest``
        self.load()

    def load(self) -> None:
        """Read the totals. Called at startup and whenever the served hash slots change."""
        self.wake_times.load()
        self.totals.clear()
        self._oldest.clear()
        decode = cache(records.decode)
        for slot, label, total in self._rows.scan(DORMANT_TOTALS.name):
            if self._slots[slot].state is SlotState.SERVED:
                self.totals.setdefault(decode(label), {})[slot] = total
        self.count = self.counts(OfVersion).total()

    def __contains__(self, run_id: RunId) -> bool:
        return self.get(run_id) is not None

    def __iter__(self) -> Iterator[RunId]:
        """Read the ids of all dormant runs. This is meant for checkers, not for nodes."""
        for label in self.counts(OfVersion):
            for slot in self.totals[label]:
                yield from self.in_slot((label,), slot)

    def in_slot(self, labels: Iterable[Label], slot: Slot) -> Iterator[RunId]:
        """Read the ids of the runs in a served slot that have these labels."""
        for label in labels:
            if slot in self.totals[label]:
                rows = self._rows.scan(DORMANT_LISTS.name, (slot, records.encode(label)))
                yield from (row[-1] for row in rows)

    def outdated_labels(self) -> list[OfVersion]:
        """The labels of the runs that became dormant below level 11."""
        labels = (label for label in self.totals if isinstance(label, OfVersion))
        return [label for label in labels if not label.is_reindexed]

    def get(self, run_id: RunId) -> DormantRun | None:
        """The record of a run, or None if the run is not dormant in a slot that is served here."""
        found = self._records.get(run_id) if self.totals else None
        if found is None or self._slots[found.slot].state is not SlotState.SERVED:
            return None
        return found

    # -- changes ----------------------------------------------------------------------------------

    def add(self, run_id: RunId, dormant: DormantRun) -> None:
        """Store the record of a run, and enter the run in the indexes."""
        self._records.put(run_id, "", dormant)
        self.count += 1
        if dormant.due_ns:
            self.wake_times.add(dormant.slot, dormant.due_ns, run_id, b"")
        for listing in dormant.listings:
            self._change_list(run_id, dormant.slot, listing, listing.weight)

    def remove(self, run_id: RunId, dormant: DormantRun) -> None:
        """Undo ``add``."""
        self._records.delete(run_id)
        self.count -= 1
        if dormant.due_ns:
            self.wake_times.discard(dormant.slot, dormant.due_ns, run_id, b"")
        for listing in dormant.listings:
            self._change_list(run_id, dormant.slot, listing, -listing.weight)

    def _change_list(self, run_id: RunId, slot: Slot, listing: Listing, change: int) -> None:
        """Add a run to a label's list if ``change`` is positive, or else remove it. Update the
        total.
        """
        label = listing.label
        by_slot = self.totals.setdefault(label, {})
        total = by_slot.pop(slot, 0) + change
        if total:
            by_slot[slot] = total
        elif not by_slot:
            del self.totals[label]
        self._oldest.pop((label, slot), None)

        key = (slot, records.encode(label))
        if not isinstance(label, OfTask):
            entry = (*key, listing.since_ns, run_id)
            self._rows.add((RowWrite(DORMANT_LISTS.name, entry, () if change > 0 else None),))
        self._rows.add((RowWrite(DORMANT_TOTALS.name, key, (total,) if total else None),))

    # -- reports ----------------------------------------------------------------------------------

    def counts(self, kind: type[_Label]) -> Counter[_Label]:
        """The totals of the labels of one kind, over all slots."""
        counts = Counter[_Label]()
        for label, by_slot in self.totals.items():
            if isinstance(label, kind):
                counts[label] = sum(by_slot.values())
        return counts

    def oldest(self, label: Label) -> Listed:
        """The run that has had this label for the longest time."""
        for slot in self.totals[label]:
            if (label, slot) not in self._oldest:
                self._oldest[label, slot] = self.first(label, slot)
        return min(self._oldest[label, slot] for slot in self.totals[label])

    def first(self, label: Label, slot: Slot) -> Listed:
        """The first run of a slot's list, which must not be empty."""
        (row,) = self._rows.page(DORMANT_LISTS.name, (slot, records.encode(label)), 0, 1)
        return Listed(*row[2:])
