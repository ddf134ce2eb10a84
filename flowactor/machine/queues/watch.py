"""Tracks which schedules have failed to start a run, and when each queue last admitted one. The
cluster's status uses this to find problems without reading every schedule and queue.

Nothing here is replicated. Rules use only ``stored_schedules``, which reads nothing but rows.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from flowactor.identity import SCHEDULE_TYPE, RunId, actor_of
from flowactor.machine.actors.rows import ENTRY, ActorRows
from flowactor.machine.migration.slots import SlotPlacements, SlotState
from flowactor.machine.queues.counts import (
    SCHEDULE_COUNTS,
    SCHEDULE_PROBLEM,
    new_outcomes,
    schedule_problem,
)
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.tables import WORKFLOWS

ADMITTED: Final = ENTRY + b"running\x00"
"""The prefix of a queue's rows for the runs that hold its slots."""
_SCHEDULE: Final = f"{SCHEDULE_TYPE}/"


class BuiltInWatch:
    """Follows the schedules and queues in the hash slots that a group serves."""

    def __init__(self, rows: RowOverlay, slots: SlotPlacements, actors: ActorRows) -> None:
        self._rows: Final = rows
        self._slots: Final = slots
        self._actors: Final = actors
        # The name of each schedule by its actor's run id. None until ``schedules`` has read them.
        self._schedules: dict[RunId, str] | None = None
        self._suspects: Final[dict[RunId, str]] = {}  # the schedules that have failed or skipped
        self._admitted_ns: Final[dict[RunId, int]] = {}  # the last admission of each queue shard
        self._since_ns = 0  # the time of the last ``reset``

    def reset(self, now_ns: int) -> None:
        """Start again. Called at startup and whenever the served hash slots change."""
        self._schedules = None
        self._since_ns = now_ns
        self._suspects.clear()
        self._admitted_ns.clear()

    def created(self, run_id: RunId, workflow_id: str) -> None:
        """Note a new actor of any type."""
        if self._schedules is not None and workflow_id.startswith(_SCHEDULE):
            # ``actor_of`` returns (type, key), and the key is the schedule's name.
            self._schedules[run_id] = actor_of(workflow_id)[1]

    def started_no_run(self, run_id: RunId, name: str) -> None:
        """Note that a schedule could not start a run, or has skipped a time."""
        self._suspects[run_id] = name

    def recovered(self, run_id: RunId) -> None:
        """Leave a schedule out of ``suspects`` until it fails again."""
        del self._suspects[run_id]

    def admitted(self, shard: RunId, now_ns: int) -> None:
        """Note that a queue has let a run begin."""
        self._admitted_ns[shard] = now_ns

    def last_admission_ns(self, shard: RunId) -> int:
        """Return when a queue's shard last admitted a run. If it has admitted none since ``reset``,
        return the time of that reset.
        """
        return self._admitted_ns.get(shard, self._since_ns)

    def schedules(self) -> Mapping[RunId, str]:
        """The names of all schedules. Only the first call after ``reset`` reads rows."""
        if self._schedules is None:
            self._schedules = dict(self.stored_schedules())
            for run_id, name in self._schedules.items():
                # The increase since an empty row gives the totals.
                counts = dict(new_outcomes(b"", self._actors.get(run_id, SCHEDULE_COUNTS)))
                problem = schedule_problem(self._actors.get(run_id, SCHEDULE_PROBLEM))
                if counts.get("refused") or counts.get("skipped") or problem:
                    self._suspects[run_id] = name
        return self._schedules

    def suspects(self) -> list[tuple[RunId, str]]:
        """The schedules that have failed or skipped, and may not have recovered since."""
        # The first call also finds the suspects in the stored counts.
        self.schedules()
        return sorted(self._suspects.items(), key=lambda item: item[1])

    def stored_schedules(self) -> Iterator[tuple[RunId, str]]:
        """Yield the run id and name of each schedule. Workflow ids are sorted within each hash
        slot, so this seeks to the schedules' prefix in every slot that has rows.
        """
        slot = -1
        while rows := self._rows.page(WORKFLOWS.name, (), slot + 1, 1):
            slot = rows[0][0]
            start = _SCHEDULE
            while self._slots[rows[0][0]].state is SlotState.SERVED:
                page = self._rows.page(WORKFLOWS.name, (slot,), start, 1)
                if not page:
                    break
                _, workflow_id, run_id = page[0]
                if not workflow_id.startswith(_SCHEDULE):
                    break
                yield run_id, actor_of(workflow_id)[1]
                start = f"{workflow_id}\x00"  # the smallest string after this id
