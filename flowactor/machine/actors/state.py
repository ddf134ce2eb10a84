"""The state that the machine keeps for a keyed actor in addition to its run."""

from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.limits import ACTOR_IDLE_SECONDS, NANOSECONDS
from flowactor.machine.commands import BeginMessage
from flowactor.machine.rows.run_records import StoredTable


@record(604)
@frozen
class ActorState:
    """An active actor *rests* while it has no message in progress, and becomes idle after resting.

    Attributes:
        current: the message that has begun and is waiting. It began in history row ``current_row``.
        idle_ns: how long the actor rests before it becomes idle.
        idle_at_ns: when it becomes idle, or 0 if it is not resting.
        first_row: the oldest row of its history after row 1. Old rows are deleted, except row 1.
        first_answer, next_answer: the range of keys of its ``KeptAnswers``, the numbered records
            that say which updates it has answered and when.
    """

    current: BeginMessage | None = None
    current_row: int = 0
    idle_ns: int = ACTOR_IDLE_SECONDS * NANOSECONDS
    idle_at_ns: int = 0
    first_row: int = 2
    first_answer: int = 0
    next_answer: int = 0


ACTORS: Final = StoredTable[ActorState]("actors", order=36)
