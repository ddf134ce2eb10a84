"""Lists the fields in which a run tends to repeat large values, such as the arguments of steps.

Such a value may be stored as a delta (see ``cluster.runs.earlier_values``). The tables below map
each record class to the name of that field.

A delta carries its base, including data that the new value no longer has. So a value that outlives
its history must not be a delta: a run's result, its next input, its variables, and everything that
a keyed actor stores, because an actor deletes its oldest rows while it continues.
"""

from collections.abc import Callable
from typing import Any, Final, TypeVar

from attrs import evolve

from flowactor.identity import BUILT_IN_TYPES
from flowactor.limits import DELTA_BYTES_MIN
from flowactor.machine.actors.rows import ATTRIBUTE
from flowactor.machine.commands import (
    CompleteRun,
    ContinueAsNew,
    EndMessage,
    ScheduleStep,
    SetVariable,
)
from flowactor.machine.events import StepCompleted
from flowactor.machine.history import Arrived, Checkpoint, HistoryRecord
from flowactor.machine.operations import Advance

T = TypeVar("T")

_IN_HISTORY: Final[dict[type, str]] = {
    StepCompleted: "result",
    ScheduleStep: "arguments",
    Checkpoint: "value",
}
"""Values that are stored only in the history."""
_COPIED: Final = _IN_HISTORY | {SetVariable: "value"}
"""Values that may be deltas when a fork or an import copies a history. That includes variables,
because only the last value of each is then stored outside the history.
"""
# All values that may repeat earlier bytes, including the values that must not be deltas.
_REPEATED: Final = _COPIED | {ContinueAsNew: "arguments", CompleteRun: "result"}


def outlives_history(holder: object) -> bool:
    """True if the value of this event or command is also stored outside the history."""
    return type(holder) not in _IN_HISTORY


def with_repeated_value(part: T, new: Callable[[bytes], bytes]) -> T:
    """Replace the value of an event, command or checkpoint that is copied to another history."""
    given: Any = part
    if (name := _COPIED.get(type(part))) is None:
        return part
    old = getattr(part, name)
    value = new(old)
    return part if value is old else evolve(given, **{name: value})


def with_repeated_values(row: HistoryRecord, new: Callable[[bytes], bytes]) -> HistoryRecord:
    """Apply ``with_repeated_value`` to all parts of a history row, in order."""
    if isinstance(row, Advance):
        consumed = tuple(with_repeated_value(each, new) for each in row.consumed)
        commands = tuple(with_repeated_value(each, new) for each in row.commands)
        return evolve(row, consumed=consumed, commands=commands)
    if isinstance(row, Arrived):
        return evolve(row, event=with_repeated_value(row.event, new))
    return with_repeated_value(row, new)


def has_large_values(advance: Advance, actor_type: str) -> bool:
    """True if ``with_large_values`` finds a value."""
    # The same object comes back unless a value was replaced. The replacement does not matter.
    return with_large_values(advance, actor_type, lambda *_: b"") is not advance


def with_large_values(
    advance: Advance, actor_type: str, new: Callable[[bytes, object], bytes]
) -> Advance:
    """Replace, in order, the large plain values of an activation that a run tends to repeat.
    ``new`` gets each value, and the event or command that holds it.
    """
    items: list[Any] = [*advance.consumed, *advance.commands]
    is_changed = False
    for index, item in enumerate(items):
        field_name = _REPEATED.get(type(item))
        if field_name and len(value := getattr(item, field_name)) >= DELTA_BYTES_MIN:
            items[index] = evolve(item, **{field_name: new(value, item)})
            is_changed = True
        elif type(item) is EndMessage and actor_type not in BUILT_IN_TYPES:
            # A keyed actor writes its changed attributes when it has handled a message.
            rows = list(item.writes)
            for at, (key, value) in enumerate(item.writes):
                if len(value) >= DELTA_BYTES_MIN and key.startswith(ATTRIBUTE):
                    rows[at] = (key, new(value, item))
                    is_changed = True
            items[index] = evolve(item, writes=tuple(rows)) if is_changed else item
    if not is_changed:
        return advance
    consumed_count = len(advance.consumed)
    return evolve(
        advance, consumed=tuple(items[:consumed_count]), commands=tuple(items[consumed_count:])
    )
