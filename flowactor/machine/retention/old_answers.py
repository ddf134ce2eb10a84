"""Expires the old update and promise answers of a run that continues as new. Since level 5.

After the first continue-as-new, a run's answers are numbered. Each new answer deletes up to two
answers that are older than ``id_span_ns`` and belong to an earlier history. This needs no timer,
and costs nothing for runs that never continue as new.
"""

from collections.abc import Callable
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import RunId
from flowactor.machine.commands import AnswerUpdate
from flowactor.machine.interaction.id_spans import id_span_ns
from flowactor.machine.interaction.promises import SETTLED_PROMISES, OpenPromise
from flowactor.machine.interaction.updates import UPDATE_ANSWERS
from flowactor.machine.rows.run_records import ResidentTable, RunRecords, StoredTable


@record(833)
@frozen
class AnswerRange:
    """The numbers of a run's stored answers, which are ``range(first, stop)``.

    The answers from ``current`` on were given since the last continue-as-new, and do not expire
    yet.
    """

    first: int = 0
    current: int = 0
    stop: int = 0


@record(834)
@frozen
class AnswerAge:
    """The location of an answer, and the time at which it was given."""

    table: str
    key: str
    answered_ns: int


ANSWER_RANGES: Final = ResidentTable[AnswerRange]("answer_ranges", order=34)
ANSWER_AGES: Final = StoredTable[AnswerAge]("answer_ages", order=45)


class OldAnswers:
    """The numbered answers of a group's runs. ``level`` returns the group's current level."""

    def __init__(self, records: RunRecords, level: Callable[[], int]) -> None:
        self._level: Final = level
        self._ranges: Final = records.table(ANSWER_RANGES)
        self._delete_from: Final = {
            UPDATE_ANSWERS.name: records.table(UPDATE_ANSWERS).delete,
            SETTLED_PROMISES.name: records.table(SETTLED_PROMISES).delete,
        }
        self._ages: Final = records.table(ANSWER_AGES)

    def continued(self, run_id: RunId) -> None:
        """Note that the run has begun a new history."""
        numbers = self._ranges.get(run_id, "") or AnswerRange()
        self._ranges.put(run_id, "", evolve(numbers, current=numbers.stop))

    def answered(
        self,
        run_id: RunId,
        table: StoredTable[AnswerUpdate] | StoredTable[OpenPromise],
        key: str,
        now_ns: int,
    ) -> None:
        """Note a new answer, and delete old ones."""
        numbers = self._ranges.get(run_id, "")
        if numbers is None:
            return
        self._ages.put(run_id, str(numbers.stop), AnswerAge(table.name, key, now_ns))
        first = numbers.first
        while first < min(numbers.current, numbers.first + 2):
            old = self._ages.require(run_id, str(first))
            if now_ns - old.answered_ns < id_span_ns(self._level()):
                break
            self._delete_from[old.table](run_id, old.key)
            self._ages.delete(run_id, str(first))
            first += 1
        self._ranges.put(run_id, "", AnswerRange(first, numbers.current, numbers.stop + 1))
