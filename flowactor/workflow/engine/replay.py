"""Replays a history, so that a standby can catch up or new code can be tested against old runs.

A history has two kinds of rows that matter here. ``Arrived`` puts a numbered event into the run's
inbox. ``Advance`` has the events that the code consumed, directly or by ``InboxRef``, and the
commands that it issued. A replay delivers the same events and compares the commands.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.errors import MalformedDataError
from flowactor.machine.commands import Command
from flowactor.machine.events import RunEvent, RunStarted
from flowactor.machine.history import Arrived, HistoryRecord
from flowactor.machine.operations import Advance, InboxRef
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.engine.command_matching import Mismatch
from flowactor.workflow.engine.context import CallUserCode, call_directly
from flowactor.workflow.engine.interpreter import Interpreter, UnreadableValue
from flowactor.workflow.engine.python_versions import python_advice
from flowactor.workflow.engine.scheduler import RunInfo

_ALONE: Final = 256
_BATCH: Final = 32
"""The first ``_ALONE`` activations are replayed one by one, and the rest in batches this large."""

OnReplayed = Callable[[int, Sequence[Command]], None]
"""Gets the time of a replayed activation, and its commands as this code would issue them now."""


@fast_frozen
class Activated:
    """A committed activation: its timestamp, the events delivered to the code and the commands
    issued.

    Attributes:
        last_turn: events are delivered one per turn, but this turn got all the remaining ones.
        loop_turns: after how many task resumptions an endless loop was stopped, or 0.
        python: the minor version of the Python that recorded it, or 0 if that is unknown.
    """

    now_ns: int
    events: tuple[RunEvent, ...]
    commands: tuple[Command, ...]
    last_turn: int | None = None
    loop_turns: int = 0
    python: int = 0


@frozen
class Divergence:
    """The first activation, counted from 0, in which the code differs from its history."""

    position: int
    mismatch: Mismatch


def activations(history: Iterable[HistoryRecord]) -> Iterator[Activated]:
    """The activations in the rows of a history, oldest first.

    Raises:
        MalformedDataError: rows are missing or out of order, so this is not the history of a run.
    """
    inbox: dict[int, RunEvent] = {}
    position = first = 0
    for record in history:
        if isinstance(record, Advance):
            if record.position != position:
                raise MalformedDataError(
                    f"expected activation {position}, but found activation {record.position}"
                )
            events = _events(record, inbox, first)
            yield Activated(
                record.now_ns,
                events,
                record.commands,
                record.last_turn,
                record.loop_turns,
                record.python,
            )
            position += 1
        elif isinstance(record, Arrived):  # other records are not delivered to the code
            inbox[record.number] = record.event
            if isinstance(record.event, RunStarted):
                position = first = record.event.position


def _events(advance: Advance, inbox: dict[int, RunEvent], first: int) -> tuple[RunEvent, ...]:
    """Return the events that an activation consumed, and remove them from ``inbox``.

    ``first`` is the position of the history's first activation, which is not 0 after
    continue-as-new.
    """
    events: list[RunEvent] = []
    for item in advance.consumed:
        if not isinstance(item, InboxRef):
            events.append(item)
        elif item.number in inbox:
            events.append(inbox.pop(item.number))
        else:
            raise MalformedDataError(
                f"activation {advance.position} consumes item {item.number}, which never arrived"
            )
    starts = 0
    for event in events:
        if type(event) is RunStarted:
            starts += 1
    expected_starts = 1 if advance.position == first else 0
    if starts != expected_starts or (starts and type(events[0]) is not RunStarted):
        raise MalformedDataError(
            f"activation {advance.position}: the start event must come first, and only once"
        )
    return tuple(events)


def unread_events(history: Iterable[HistoryRecord]) -> list[RunEvent]:
    """The events that have arrived, and that no activation has consumed yet."""
    inbox: dict[int, RunEvent] = {}
    for record in history:
        if isinstance(record, Arrived):
            inbox[record.number] = record.event
        elif isinstance(record, Advance):
            for item in record.consumed:
                if isinstance(item, InboxRef):
                    inbox.pop(item.number, None)
    return list(inbox.values())


def find_divergence(
    interpreter: Interpreter, history: Iterable[Activated], on_replayed: OnReplayed | None = None
) -> Divergence | None:
    """Replay ``history``, oldest first, on a fresh interpreter. Stops at the first difference; the
    interpreter must then be closed. Raises like ``Interpreter.activate``.
    """
    numbered = enumerate(history)
    divergence = _follow(interpreter, islice(numbered, _ALONE), on_replayed)
    while divergence is None and (batch := list(islice(numbered, _BATCH))):
        # This hides the event loop once for the batch, instead of once for each activation.
        divergence = interpreter.in_one_call(partial(_follow, interpreter, batch, on_replayed))
    return divergence


def _follow(
    interpreter: Interpreter,
    numbered: Iterable[tuple[int, Activated]],
    on_replayed: OnReplayed | None,
) -> Divergence | None:
    for position, activated in numbered:
        try:
            activation = interpreter.activate(
                activated.now_ns,
                activated.events,
                activated.last_turn,
                activated.loop_turns,
                activated.commands,
            )
        except UnreadableValue as error:
            if advice := python_advice(activated.python):
                error.args = (f"{error}. {advice.removesuffix('.')}",)
            raise
        mismatch = interpreter.mismatch(activated.commands, activation.commands, activated.python)
        if mismatch is not None:
            return Divergence(position, mismatch)
        if on_replayed is not None:
            on_replayed(activated.now_ns, interpreter.as_wanted(activation.commands))
    return None


def replay(
    definition: WorkflowDefinition,
    info: RunInfo,
    history: Iterable[Activated],
    call_user_code: CallUserCode = call_directly,
    *,
    strict: bool = False,
    on_replayed: OnReplayed | None = None,
) -> Interpreter:
    """Create an interpreter and replay ``history`` on it, oldest first.

    Args:
        definition: the workflow definition.
        info: the ids, type and version of the run.
        history: the committed activations.
        call_user_code: calls user code, and hides the caller's event loop from it.
        strict: raise an error if the code uses the clock, randomness or files of this process.
        on_replayed: is called after each activation that matches its record.

    Raises:
        DeterminismViolation: the code issued other commands; shows both sides with their lines.
    """
    interpreter = Interpreter(definition, info, call_user_code, strict=strict)
    try:
        divergence = find_divergence(interpreter, history, on_replayed)
    except UnreadableValue:
        interpreter.close()
        raise
    if divergence is not None:
        interpreter.close()
        run = f"{info.workflow_type} v{info.version}, run {info.run_id}"
        raise divergence.mismatch.as_error(run)
    return interpreter
