"""Which run came from which: forks, and the earlier runs of a workflow id. Since level 4."""

from typing import Final

from attrs import frozen

from flowactor.codec.records import record
from flowactor.identity import RunId, slot_of
from flowactor.machine.commands import Send
from flowactor.machine.fork_plan import ForkedFrom
from flowactor.machine.message_kinds import id_of_message
from flowactor.machine.messages.rows import ChainedRows
from flowactor.machine.run_records import RunRecords

__all__ = ["Lineage"]


@record(791)
@frozen
class NamedChild:
    """The run id that a child has if the fork itself starts it."""

    own: RunId


class Lineage:
    """The table ``workflows`` names the current run of an id, and ``past_runs`` all others."""

    def __init__(self, rows: ChainedRows, records: RunRecords) -> None:
        self._rows: Final = rows
        self._origins: Final = records.stored["origins"]
        self._open_forks: Final = records.resident["open_forks"]

    def replaced(self, workflow_id: str, run_id: RunId, by: RunId) -> None:
        """Note that another run takes over the workflow id of a closed one."""
        self._rows.put("past_runs", (slot_of(workflow_id), run_id), (workflow_id, by))

    def successor_of(self, workflow_id: str, run_id: RunId) -> str:
        """The run that has taken over the workflow id; empty if there is none."""
        values = self._rows.get("past_runs", (slot_of(workflow_id), run_id))
        return "" if values is None else str(values[1])

    def forked(self, run_id: RunId, origin: ForkedFrom) -> None:
        """Note the origin of a new fork."""
        self.set_origin(run_id, origin)
        self._open_forks.put(run_id, "", origin)

    def set_origin(self, run_id: RunId, origin: ForkedFrom) -> None:
        """Note the origin of a run that need not be open."""
        self._origins.put(run_id, "", origin)

    def origin_of(self, run_id: RunId) -> ForkedFrom | None:
        """The origin of an open or closed run, if it is a fork."""
        origin: ForkedFrom | None = self._origins.get(run_id, "")
        return origin

    def is_open_fork(self, run_id: RunId) -> bool:
        """Reads no row, as every message of every run asks this."""
        return run_id in self._open_forks.by_run

    def add_child(self, fork: RunId, start: Send) -> None:
        """Note a child under the run id in its handle, which the origin may have chosen."""
        self._origins.put(fork, f"child {start.run_id}", NamedChild(id_of_message(fork, start.key)))

    def own_child(self, fork: RunId, named: str) -> RunId | None:
        """See ``NamedChild``. None if ``named`` is in the handle of no child."""
        child: NamedChild | None = self._origins.get(fork, f"child {named}")
        return None if child is None else child.own
