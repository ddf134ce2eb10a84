"""Checks that the state machine decides for a queue as the queue's actor would have (I70).

The machine calls the queue's policy on stored rows, without the actor (``machine.queues.direct``).
The checker gives the same messages to the actor's code, starting from its own copy of the state,
and expects the same admissions and the same state.
"""

from collections.abc import Sequence
from contextlib import closing

from attrs import evolve

from flowactor.codec import records
from flowactor.codec.changes.envelope import only_value
from flowactor.machine.actors.rows import ENTRY, REMINDER, subject_of
from flowactor.machine.commands import Command, EndMessage, Send
from flowactor.machine.events import RunEvent, SignalReceived
from flowactor.machine.notices import QueueDecided
from flowactor.machine.operations import InboxRef
from flowactor.machine.queues.declarations import encoded_news
from flowactor.simulation.checks.features.actors import ActorBook, rows_after, state_rows
from flowactor.workflow.keyed.interpreter import ActorInterpreter


def check_decision(book: ActorBook, decided: QueueDecided, level: int) -> list[RunEvent]:
    """Check a decision, and apply it to ``book``. Returns the messages that it stands for."""
    if book.current or any(number <= book.last for number in decided.taken):
        raise book.failure("I70", "is overtaken by the state machine")
    news = encoded_news(decided.news, decided.now_ns, level)
    messages = [*decided.taken.values(), *(SignalReceived("hear", data) for data in news)]
    commands = _commands_of_actor(book, messages, decided.now_ns, level)
    if _admissions(commands) != _admissions(decided.admissions):
        raise book.failure("I70", "would have admitted other runs than the state machine has")
    expected = book.rows
    for end in commands:
        if isinstance(end, EndMessage):
            expected = rows_after(expected, end)
    rows = {key: data for key, data in (book.rows | dict(decided.writes)).items() if data}
    for key in sorted({key for key, _ in rows.items() ^ expected.items()}):
        if _meaning(key, rows.get(key)) != _meaning(key, expected.get(key)):
            raise book.failure("I70", f"would have another {subject_of(key)} than the machine left")
    book.states.append(rows)
    book.consumed += len(decided.taken)
    book.last = max([book.last, *decided.taken])
    return messages


def _commands_of_actor(
    book: ActorBook, messages: Sequence[RunEvent], now_ns: int, level: int
) -> list[Command]:
    commands: list[Command] = []
    rows = state_rows(book.rows)
    with closing(ActorInterpreter(book.definition, book.info, rows, strict=True)) as actor:
        for number, message in enumerate(messages, book.last + 1):
            slices = actor.activate_in_slices(now_ns, [InboxRef(number)], [message], level)
            try:
                while True:
                    next(slices)
            except StopIteration as end:
                _, issued = end.value
                commands += issued
    return commands


def _admissions(commands: Sequence[Command]) -> list[object]:
    return [(each.target, each.run_id, each.message) for each in commands if isinstance(each, Send)]


def _meaning(key: bytes, data: bytes | None) -> object:
    """A row without what only the actor adds: the types of entries, and who has set a reminder."""
    if data is None:
        return None
    if key.startswith(REMINDER):
        reminder = records.decode(data)
        return evolve(reminder, arguments=only_value(reminder.arguments), set_by=0)
    return only_value(data) if key.startswith(ENTRY) else data
