"""The records that a fork inherits from the run that it was forked from, its *origin*. Since level
4.
"""

from attrs import frozen

from flowactor.codec.record_layouts import record, since
from flowactor.identity import RunId, StepKey, TimerKey
from flowactor.machine.commands import AnswerUpdate, Command, Send
from flowactor.machine.events import Forked, RunEvent, RunStarted
from flowactor.machine.history import Checkpoint
from flowactor.machine.level import STEP_CHECKPOINTS


@record(740)
@frozen
class ForkedFrom:
    """The origin of a fork."""

    workflow_id: str
    run_id: RunId


@record(741)
@frozen
class KeptActivation:
    """An activation of the origin that is copied to the fork without repeating its effects."""

    now_ns: int
    events: tuple[RunEvent, ...]
    commands: tuple[Command, ...]
    last_turn: int | None = None


@record(742)
@frozen
class ForkPlan:
    """The initial state of a fork. Steps without an outcome in it start at their first attempt.

    Attributes:
        kept: the fork's history.
        inbox: the events that its code receives next.
        deadlines: the timers that restart, each with its duration in nanoseconds.
        again: the keys of the copied messages that are sent again, each with its update id, if any.
        until_ns: when the origin's start delay ends, if the origin has not started yet.
        answers: answers to the updates that the origin received before it last continued as new.
        checkpoints: the checkpoints of unfinished steps that the fork inherits, oldest first.
    """

    origin: ForkedFrom
    kept: tuple[KeptActivation, ...]
    inbox: tuple[RunEvent, ...]
    deadlines: tuple[tuple[TimerKey, int], ...] = ()
    again: tuple[tuple[StepKey, str], ...] = ()
    until_ns: int = since(6, default=0)
    answers: tuple[AnswerUpdate, ...] = since(6, default=())
    checkpoints: tuple[Checkpoint, ...] = since(STEP_CHECKPOINTS, default=())

    @property
    def level(self) -> int:
        """The lowest level of a group whose log may contain it."""
        starts = [event for event in self.events if isinstance(event, RunStarted)]
        is_new = any(s.level >= 6 or s.scheduled for s in starts)
        is_new |= bool(self.until_ns or self.answers or self.checkpoints)
        is_new |= any(isinstance(event, Forked) and event.resumed for event in self.events)
        return max([6 if is_new else 4, *(getattr(each, "level", 1) for each in self.commands)])

    @property
    def events(self) -> list[RunEvent]:
        """All events, in order."""
        return [*(event for kept in self.kept for event in kept.events), *self.inbox]

    @property
    def commands(self) -> list[Command]:
        """All commands, in order."""
        return [command for kept in self.kept for command in kept.commands]

    @property
    def position(self) -> int:
        """The position of the first activation: 0, unless the origin has continued as new."""
        first = self.events[0]
        return first.position if isinstance(first, RunStarted) else 0


@record(790)
@frozen
class ForkStart:
    """The timers to arm and the messages to send when a fork starts."""

    deadlines: tuple[tuple[TimerKey, int], ...]
    sends: tuple[Send, ...]
