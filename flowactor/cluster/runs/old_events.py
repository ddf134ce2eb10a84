"""Keeps a node from reporting old log entries as news.

A node that joins, restarts or reconnects applies entries that may be days old. It announces itself
once it has caught up, so the entries before that announcement are the old ones.
"""

from typing import Final

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.identity import NodeId, RunId
from flowactor.machine.notices import OwnerChanged, RunParked
from flowactor.observability.events import (
    ObservedEvent,
    Observer,
    RunDiverged,
    RunEnded,
    RunFailed,
)

_FROM_THE_LOG: Final = (OwnerChanged, RunParked, RunEnded, RunFailed)


class OldEventFilter:
    """An ``Observer`` that passes events on, unless they only repeat an old entry of the log.

    A mismatch with this node's code is news if its run is still open, so that event waits until the
    replica has caught up.
    """

    def __init__(
        self, group: ExecutionGroup, node: NodeId, incarnation: str, observer: Observer
    ) -> None:
        self._group: Final = group
        self._node: Final = node
        self._incarnation: Final = incarnation
        self._observer: Final = observer
        self._mismatches: Final[dict[RunId, RunDiverged]] = {}

    def __call__(self, event: ObservedEvent) -> None:
        if self._has_caught_up():
            self._observer(event)
        elif isinstance(event, RunDiverged):
            self._mismatches[event.run_id] = event
        elif not isinstance(event, _FROM_THE_LOG):
            self._observer(event)

    def tick(self) -> None:
        """Report the mismatches of runs that are still open after catching up."""
        if self._mismatches and self._has_caught_up():
            for run_id, event in self._mismatches.items():
                if self._group.machine.is_open(run_id):
                    self._observer(event)
            self._mismatches.clear()

    def _has_caught_up(self) -> bool:
        group = self._group
        known = group.machine.nodes.get(self._node)
        if known is not None and known.alive and known.incarnation == self._incarnation:
            return True
        # The entries of a leader's own term are new, such as the timeouts after an outage.
        return group.is_leader and 0 < group.progress().leads_from <= group.applied
