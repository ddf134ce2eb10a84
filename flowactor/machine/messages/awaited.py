"""The results and update answers that a run is waiting for from other runs.

This is shown to operators only. No rule depends on it.
"""

from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import RunId, StepKey
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import AwaitEnd, SendUpdate, describe_message
from flowactor.machine.rows.run_records import ResidentTable, RunRecords
from flowactor.machine.rows.tables import pack_key


@record(533)
@frozen(order=True)
class AwaitedReply:
    """A wait for a reply from the workflow id ``target``. ``what`` describes it for display."""

    since_ns: int
    target: str
    what: str


AWAITED: Final = ResidentTable[AwaitedReply]("awaited", order=31)


class Awaited:
    """The outstanding replies of a group's open runs, including replies to cancelled waits."""

    def __init__(self, records: RunRecords) -> None:
        self._table: Final = records.table(AWAITED)

    def of(self, run_id: RunId) -> list[AwaitedReply]:
        """The outstanding replies of one run, oldest first."""
        return sorted(self._table.of(run_id).values())

    def add(self, run_id: RunId, send: Send, now_ns: int) -> None:
        """Note a message, if it asks for such a reply."""
        if isinstance(message := send.message, AwaitEnd | SendUpdate):
            what = "the result" if isinstance(message, AwaitEnd) else describe_message(message)
            reply = AwaitedReply(now_ns, send.target, what)
            self._table.put(run_id, pack_key(send.key).hex(), reply)

    def remove(self, run_id: RunId, key: StepKey) -> None:
        """Forget a message that got its reply or was refused."""
        if run_id in self._table.by_run:
            self._table.delete(run_id, pack_key(key).hex())

    def drop(self, run_id: RunId) -> None:
        """Forget all waits of a run, because the code that waited is gone."""
        self._table.clear(run_id)
