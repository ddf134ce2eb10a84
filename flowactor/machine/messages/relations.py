"""Tracks the relations of a run: its parent, its children, and the runs that wait for its end.

A child's run id is a digest of the parent's run id and the key of the command. The child is in its
parent's table from the ``Send`` until its start is refused or its outcome arrives. When a run ends,
it applies ``on_parent_close`` to each child in the table. It addresses them by run id, so it never
hits another run with the same workflow id.

A *watcher* is another run that has asked for this run's result. Each request has an *era*, which
grows when the watcher continues as new or, for an actor, with each message. A request replaces
those from the watcher's earlier eras, so that they do not pile up.
"""

from operator import attrgetter
from typing import Final, NamedTuple

from flowactor.codec import records
from flowactor.identity import RunId, Slot
from flowactor.limits import CHILDREN_SHOWN_MAX
from flowactor.machine.messages.kinds import Address, ParentClose
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import RUN_ID, SLOT, declare_table
from flowactor.machine.rows.tables import string_at
from flowactor.ports import DerivedTable

RunKey = tuple[Slot, RunId]

_PARENTS: Final = DerivedTable(
    "parents",
    (RUN_ID, ("parent", "TEXT"), ("type", "TEXT"), ("started_ns", "INTEGER")),
    # An encoded ``Address`` has one byte for the array, three for the tag, and then the id.
    f"SELECT run_id, {string_at('parent', 5)}, type, started_ns"  # noqa: S608  # constants only
    " FROM relations CROSS JOIN runs USING (slot, run_id)",
    when="parent IS NOT NULL",
    indexes=(("parent", "type", "started_ns"),),
)
BY_PARENT: Final = "parents INDEXED BY parents_by_parent_type_started_ns"
"""The children of each workflow id, for a ``FROM`` clause."""

RELATIONS: Final = declare_table(
    "relations",
    (SLOT, RUN_ID),
    (
        ("sent", "INTEGER"),
        ("started", "INTEGER"),
        ("children", "INTEGER"),
        ("watchers", "INTEGER"),
        ("parent", "BLOB"),
    ),
    order=18,
    derived=(_PARENTS,),
)
CHILDREN: Final = declare_table(
    "children",
    (SLOT, RUN_ID, ("child_run_id", "TEXT")),
    (("number", "INTEGER"), ("workflow_id", "TEXT"), ("policy", "TEXT")),
    order=19,
)
PAST_CHILDREN: Final = declare_table(
    "past_children",
    (SLOT, RUN_ID, ("place", "INTEGER")),
    (("child_run_id", "TEXT"), ("number", "INTEGER"), ("workflow_id", "TEXT"), ("policy", "TEXT")),
    order=20,
)
WATCHERS: Final = declare_table(
    "watchers",
    (SLOT, RUN_ID, ("watcher_run_id", "TEXT"), ("era", "INTEGER"), ("number", "INTEGER")),
    (("address", "BLOB"),),
    order=21,
)


class Related(NamedTuple):
    """A row of ``relations``. A run that has never interacted with another run has no row.

    Attributes:
        sent: the number of its last message, to any target.
        started: how many children it has asked for.
        children: how many of them have not ended, as far as it knows.
        watchers: how often other runs have asked for its end.
        parent: an encoded ``Address``.
    """

    sent: int = 0
    started: int = 0
    children: int = 0
    watchers: int = 0
    parent: bytes | None = None


class Child(NamedTuple):
    """A child. ``number`` counts its parent's children from 1; ``policy`` is a ``ParentClose``."""

    run_id: RunId
    number: int
    workflow_id: str
    policy: str


_ALONE: Final = Related()


class Relations:
    """The relations of all runs of a group."""

    def __init__(self, rows: ChainedRows) -> None:
        self._rows: Final = rows

    def of(self, run: RunKey) -> Related:
        values = self._rows.get(RELATIONS.name, run)
        return _ALONE if values is None else Related(*values)

    def _put(self, run: RunKey, related: Related) -> None:
        self._rows.put(RELATIONS.name, run, tuple(related))

    def next_number(self, run: RunKey) -> int:
        """The number of the run's next message."""
        related = self.of(run)
        self._put(run, related._replace(sent=related.sent + 1))
        return related.sent + 1

    def set_parent(self, run: RunKey, parent: Address) -> None:
        """Note who has started this new run. It may have sent news to its queue already."""
        self._put(run, self.of(run)._replace(parent=records.encode(parent)))

    def add_child(self, run: RunKey, child: RunId, workflow_id: str, policy: ParentClose) -> None:
        """Note a child whose start is on its way."""
        related = self.of(run)
        number = related.started + 1
        self._put(run, related._replace(started=number, children=related.children + 1))
        self._rows.put(CHILDREN.name, (*run, child), (number, workflow_id, policy.value))

    def remove_child(self, run: RunKey, child: RunId, *, existed: bool = True) -> None:
        """Remove a child that has ended, or whose start was refused (``existed`` is False). The
        latest children that existed are kept for display.
        """
        values = self._rows.get(CHILDREN.name, (*run, child))
        if values is None:
            return
        related = self.of(run)
        self._put(run, related._replace(children=related.children - 1))
        self._rows.put(CHILDREN.name, (*run, child), None)
        if existed:
            # The child's number chooses an index in a ring, where it overwrites an older child.
            ring_index = values[0] % CHILDREN_SHOWN_MAX
            self._rows.put(PAST_CHILDREN.name, (*run, ring_index), (child, *values))

    def is_abandoned(self, run: RunKey, child: RunId) -> bool:
        """True if the end of the run leaves this child alone: its policy is ``ABANDON``, or it is
        not among the run's open children.
        """
        values = self._rows.get(CHILDREN.name, (*run, child))
        return values is None or values[2] == ParentClose.ABANDON.value

    def children(self, run: RunKey) -> list[Child]:
        """The children whose end the run has not learned, in the order of their starts."""
        found = [Child(*row[2:]) for row in self._rows.scan(CHILDREN.name, run)]
        return sorted(found, key=attrgetter("number"))

    def past_children(self, run: RunKey) -> list[Child]:
        """The latest of its other children, in no order."""
        return [Child(*row[3:]) for row in self._rows.scan(PAST_CHILDREN.name, run)]

    def add_watcher(self, run: RunKey, watcher: Address, era: int) -> None:
        """Note who waits for the end of the run. See ``AwaitEnd`` for ``era``."""
        prefix = (*run, watcher.run_id)
        for *_, earlier, number, _ in self._rows.scan(WATCHERS.name, prefix):
            if 0 <= earlier < era:
                self._rows.put(WATCHERS.name, (*prefix, earlier, number), None)
        related = self.of(run)
        self._put(run, related._replace(watchers=related.watchers + 1))
        self._rows.put(WATCHERS.name, (*prefix, era, related.watchers), (records.encode(watcher),))

    def take_watchers(self, run: RunKey) -> list[Address]:
        """Remove and return all who wait for the end of the run, except its parent."""
        rows = self._rows.scan(WATCHERS.name, run)
        for row in rows:
            self._rows.put(WATCHERS.name, row[:-1], None)
        self._put(run, self.of(run)._replace(watchers=0))
        return [records.decode(row[-1]) for row in rows]
