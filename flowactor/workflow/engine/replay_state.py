"""Tells the code of a run whether it is being replayed, and what its history has recorded."""

from collections.abc import Sequence

from flowactor.identity import StepKey
from flowactor.machine.commands import Command, ScheduleStep
from flowactor.workflow.engine.recorded_commands import RecordedCommands
from flowactor.workflow.engine.reworded_calls import RewordedCalls


class ReplayState:
    """What one run knows about its replay. It belongs to the run's ``Scheduler``.

    Attributes:
        recorded: the commands that the history has for this activation, if it is replayed.
        produced: the scheduler's list of the commands that the code has issued in this activation.
        cached_records: the value of ``records``, once it has been used in this activation.
        reworded: the calls that have taken a record with other values (``may_change``), if any.
        live: this activation happens for the first time, on the owner, so log lines are written.
        is_inherited: the code is handling an event that the origin of this fork has handled.
        repeated_handlers: set when a repeated activation delivers new messages, to the number of
            handlers that had started before. Later handlers run for the first time, so their log
            lines are written.
    """

    __slots__ = (
        "cached_records",
        "is_inherited",
        "live",
        "produced",
        "recorded",
        "repeated_handlers",
        "reworded",
    )

    def __init__(self, produced: list[Command]) -> None:
        self.recorded: Sequence[Command] | None = None
        self.produced = produced
        self.cached_records: RecordedCommands | None = None
        self.reworded: RewordedCalls | None = None
        self.live = self.is_inherited = False
        self.repeated_handlers: int | None = None

    @property
    def records(self) -> RecordedCommands:
        """The recorded commands whose values a replay may adopt. Created on first use."""
        if self.cached_records is None:
            self.cached_records = RecordedCommands(self.recorded or (), self.produced)
        return self.cached_records

    def note_reworded(self, what: str, recorded: bytes, produced: bytes, site: str) -> None:
        """Note that a call with ``may_change`` has adopted other arguments."""
        self.reworded = self.reworded or RewordedCalls()
        self.reworded.add(what, recorded, produced, site)

    def is_repeating(self, key: StepKey, arguments: bytes) -> bool:
        """A shortcut for unchanged code: True if the next recorded command is this very step."""
        recorded = self.recorded or ()
        index = len(self.produced)
        step = recorded[index] if index < len(recorded) else None
        return type(step) is ScheduleStep and step.step == key and step.arguments == arguments
