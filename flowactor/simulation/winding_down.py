"""Lets a cluster with schedules and queues become idle after the faults."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.identity import SCHEDULE_TYPE, actor_of
from flowactor.machine.queues.declarations import LAST_RELEASE, Declare
from flowactor.machine.queues.declared import Declaration
from flowactor.machine.queues.queued_runs import QUEUED_RUNS

RUNS_MIN: Final = 3


class WindingDown:
    """Pauses each schedule after a few runs, and watches the queues become shorter."""

    def __init__(self) -> None:
        self._paused: Final[set[str]] = set()
        self._fewest: int | None = None

    def go_on(
        self, leaders: Sequence[ExecutionGroup], ids: Iterable[str], *, is_late: bool
    ) -> bool:
        """``ids`` are the ids of all runs. Returns True after progress that deserves new
        patience.
        """
        names, before = list(ids), len(self._paused)
        for actor in names:
            kind, name = actor_of(actor)
            if kind == SCHEDULE_TYPE and (
                is_late or sum(each.startswith(f"{name}@") for each in names) >= RUNS_MIN
            ):
                self._paused.add(actor)
        for actor in sorted(self._paused):
            arguments = payloads.encode_payload([None, LAST_RELEASE], Any, "a pause")
            pause = (Declaration(actor, LAST_RELEASE, arguments),)
            for group in leaders:
                if group.machine.declarations.new_among(pause):
                    group.propose(records.encode(Declare(pause)))
        queued = sum(len(group.machine.records.table(QUEUED_RUNS).by_run) for group in leaders)
        if queued and (self._fewest is None or queued < self._fewest):
            self._fewest = queued
            return True
        return len(self._paused) > before
