"""Tracks the updates of runs, and stores their answers. An update is pending from its acceptance
until it is answered, exactly once.

Each update has an id, and a sender that repeats the id gets the stored answer. The request's
fingerprint is stored with the update and then with its answer, so that a request which reuses the
id with other arguments can be refused.

Answers are stored as rows of the run, because answers in the client's session would be invisible to
other clients. Holding updates in the owner's memory would save a commit, but a parked or moving run
could not accept them.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import RunId
from flowactor.levels import FINGERPRINTS
from flowactor.machine.commands import AnswerUpdate
from flowactor.machine.failures import Failure
from flowactor.machine.rows.run_records import ResidentTable, RunRecords, StoredTable
from flowactor.machine.state import RunState


@record(552)
@frozen
class PendingUpdate:
    """An unanswered update. ``callers`` are the encoded addresses of the runs that wait for it."""

    name: str
    accepted_ns: int
    # ``NotPayload`` is ``bytes`` that belong to the engine, and are not encrypted like users'
    # values.
    callers: tuple[NotPayload, ...] = ()
    fingerprint: NotPayload = since(FINGERPRINTS, default=b"")


# A resident table is kept in memory while its run is open, and a stored table is read on demand.
# ``order`` is the position in the schema. Replicas' digests depend on it, so it must not change.
PENDING_UPDATES: Final = ResidentTable[PendingUpdate]("updates", order=25)
UPDATE_ANSWERS: Final = StoredTable[AnswerUpdate]("update_answers", order=38)


class Updates:
    """The pending and the answered updates of a group.

    Attributes:
        on_answer: called with the run, the address of a caller and the answer.
    """

    def __init__(self, records: RunRecords) -> None:
        self._tally: Final = records.tally
        self._pending: Final = records.table(PENDING_UPDATES)
        self._answers: Final = records.table(UPDATE_ANSWERS)
        self.on_answer: Callable[[RunState, bytes, AnswerUpdate], None] = lambda *_: None

    def pending(self, run_id: RunId) -> Mapping[str, PendingUpdate]:
        """The unanswered updates of a run, by id."""
        return self._pending.of(run_id)

    def find(self, run_id: RunId, update_id: str) -> PendingUpdate | AnswerUpdate | None:
        """The pending update or its answer, for an open or closed run."""
        return self.pending(run_id).get(update_id) or self.answer_of(run_id, update_id)

    def answer_of(self, run_id: RunId, update_id: str) -> AnswerUpdate | None:
        """The answer of an update, if it has one."""
        return self._answers.get(run_id, update_id)

    def answers(self, run_id: RunId, first: str, limit: int) -> Iterator[AnswerUpdate]:
        """Up to ``limit`` answers of a run in id order, starting at the id ``first``."""
        return self._answers.page(run_id, first, limit)

    def inherit(self, run_id: RunId, answer: AnswerUpdate) -> None:
        """Copy an answer to a fork or an imported run, which must not apply the update again."""
        self._answers.put(run_id, answer.id, answer)

    def accept(self, run_id: RunId, update_id: str, update: PendingUpdate) -> None:
        """Add an update with a new id."""
        self._pending.put(run_id, update_id, update)

    def add_caller(self, run_id: RunId, update_id: str, reply_to: bytes) -> None:
        """Arrange for ``on_answer`` to be called with ``reply_to`` when the update is answered."""
        update = self.pending(run_id)[update_id]
        self._pending.put(run_id, update_id, evolve(update, callers=(*update.callers, reply_to)))

    def answer(self, run: RunState, answer: AnswerUpdate) -> None:
        """Store the answer, unless the update was already answered."""
        update = self.pending(run.run_id).get(answer.id)
        if update is None:
            return
        self._pending.delete(run.run_id, answer.id)
        kept = AnswerUpdate(answer.id, answer.result, answer.failure, answer.refused, update.name)
        # Only the stored copy is compared with later requests, so callers need no fingerprint.
        stored = evolve(kept, fingerprint=update.fingerprint) if update.fingerprint else kept
        self._answers.put(run.run_id, answer.id, stored)
        outcome = "refused" if kept.refused else "failed" if kept.failure else "completed"
        self._tally["updates", run.workflow_type, outcome] += 1
        for caller in update.callers:
            self.on_answer(run, caller, kept)

    def forget(self, run_id: RunId, update_id: str) -> None:
        """Delete an answer. Its id counts as new from then on."""
        self._answers.delete(run_id, update_id)

    def close(self, run: RunState) -> None:
        """Fail the pending updates of a run that has ended."""
        for update_id in sorted(self.pending(run.run_id)):
            why = f"run {run.workflow_id!r} has ended before the update: {run.status.value}"
            failure = Failure("flowactor.errors.AlreadyClosed", why, retryable=False)
            self.answer(run, AnswerUpdate(update_id, failure=failure))
