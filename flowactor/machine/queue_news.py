"""What a queued run tells its queue. Since level 4.

All news of a run travels in one lane, so the queue gets it in order and exactly once.
"""

from typing import Final

from attrs import evolve, frozen

from flowactor.codec.records import record
from flowactor.machine.commands import Send
from flowactor.machine.fork_plan import ForkStart
from flowactor.machine.message_kinds import TellQueue, Wanted
from flowactor.machine.messages.outbox import Outbox
from flowactor.machine.run_records import RunRecords
from flowactor.machine.start_policy import QueuePlace
from flowactor.machine.state import RunState

__all__ = ["QueueNews", "QueuedRun"]


@record(761)
@frozen
class QueuedRun:
    """An open run that was started with a queue.

    Attributes:
        actor: the id of its shard of the queue.
        timeout_ns: begins when it is admitted.
        ticket: how often it has joined. An admission for an earlier ticket is void.
        reports: the queue wants to hear of its next activation.
        fork: waits for the admission, too.
    """

    actor: str
    place: QueuePlace
    timeout_ns: int
    ticket: int = 0
    reports: bool = False
    fork: ForkStart | None = None


class QueueNews:
    """The queued runs of a group, waiting or admitted."""

    def __init__(self, records: RunRecords, outbox: Outbox) -> None:
        self._runs: Final = records.resident["queued_runs"]
        self._outbox: Final = outbox

    def of(self, run: RunState) -> QueuedRun | None:
        found: QueuedRun | None = self._runs.get(run.run_id, "")
        return found

    def put(self, run: RunState, queued: QueuedRun) -> None:
        self._runs.put(run.run_id, "", queued)

    def joined(self, run: RunState) -> None:
        """Nothing but its queue holds the run from now on."""
        if queued := self.of(run):
            ticket, place = queued.ticket + 1, queued.place
            self.put(run, evolve(queued, ticket=ticket))
            self._tell(run, queued, TellQueue("joined", ticket, place.key, place.priority))

    def advanced(self, run: RunState) -> None:
        """The run has had an activation."""
        if self._runs.by_run and (queued := self.of(run)) and queued.reports:
            self.put(run, evolve(queued, reports=False))
            self._tell(run, queued, TellQueue("began"))

    def left(self, run: RunState) -> None:
        """The run has ended, or was paused before its admission."""
        if self._runs.by_run and (queued := self.of(run)):
            self._tell(run, queued, TellQueue("left"))

    def _tell(self, run: RunState, queued: QueuedRun, news: TellQueue) -> None:
        key = ((), f"queue {news.what}", news.ticket or queued.ticket)
        self._outbox.send(run, Send(key, queued.actor, "", news, Wanted.NONE))
