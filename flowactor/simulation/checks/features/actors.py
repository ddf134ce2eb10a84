"""Checks keyed actors (I70, I71, I73) against an independent copy of their state.

An actor's state is a set of key-value rows. The checker keeps its own copy in an ``ActorBook``,
and applies the writes of each ``EndMessage`` command to it. ``check_state`` compares that copy
with the rows that a node has stored.

Actors have no standby replicas that would notice nondeterministic code. So ``check_activation``
repeats each activation in a new interpreter, starting from the checker's copy, and expects the same
commands.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from attrs import Factory, define, evolve

from flowactor.codec import records
from flowactor.errors import FlowactorError
from flowactor.limits import REMINDER_PAUSE_NS
from flowactor.machine import Machine
from flowactor.machine.actors.lifecycle import SKIPPED
from flowactor.machine.actors.rows import PAST_ALL, REMINDER, StatePage, subject_of
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.commands import AnswerUpdate, BeginMessage, EndMessage
from flowactor.machine.events import Reminder, RunEvent, SignalReceived, is_actor_message
from flowactor.machine.execution.advance import level_of
from flowactor.machine.history import Arrived, HistoryRecord
from flowactor.machine.interaction.id_spans import DAY_NS
from flowactor.machine.notices import Advanced, MessageRedelivered, MessagesDiscarded
from flowactor.machine.operations import InboxRef
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.sealing import ClusterKeys
from flowactor.workflow import RunInfo, compare
from flowactor.workflow.keyed.definition import ActorDefinition
from flowactor.workflow.keyed.interpreter import ActorInterpreter
from flowactor.workflow.keyed.message import object_at_rest

_PAGE_ROWS: Final = 3
"""Fewer than nodes read, so that an outcome that depends on pages is noticed."""


@define(eq=False)
class ActorBook:
    """The checker's record of an actor.

    Attributes:
        states: its rows at first, and after each message.
        answers: by the id of an update, the number of the state after it and its answer.
        answered_ns, reused: when each id was answered, and the ids that expired and came again.
        signals: how many of each name it has handled.
        current: the history of the message whose handler is waiting; empty between messages.
        last: the number of the last message that has begun.
        consumed: how many inbox items it has consumed.
        failed: by number, the messages whose handler raised and that an operator has not removed.
        redelivered: by their new number, the failed messages that are in its inbox again.
    """

    info: RunInfo
    definition: ActorDefinition
    states: list[dict[bytes, bytes]] = Factory(lambda: [{}])
    answers: dict[str, tuple[int, AnswerUpdate]] = Factory(dict)
    answered_ns: dict[str, int] = Factory(dict)
    reused: set[str] = Factory(set)
    signals: Counter[str] = Factory(Counter)
    current: list[HistoryRecord] = Factory(list)
    last: int = 0
    consumed: int = 0
    failed: dict[int, RunEvent] = Factory(dict)
    redelivered: dict[int, RunEvent] = Factory(dict)

    @property
    def rows(self) -> dict[bytes, bytes]:
        """Its present state."""
        return self.states[-1]

    def at_rest(self) -> Any:
        """Build the actor's Python object from its state after the last completed message."""
        return object_at_rest(self.definition, self.info, state_rows(self.rows))

    def failure(self, invariant: str, text: str) -> CheckFailed:
        """The error for a broken invariant."""
        return CheckFailed(invariant, f"actor {self.info.workflow_id} {text}", [self.info.run_id])


def state_rows(state: dict[bytes, bytes]) -> StateRows:
    """Wrap one of the checker's states in the paged reader that actor code uses."""
    rows = sorted(state.items())

    def page(start: bytes) -> StatePage:
        at = bisect_left(rows, (start,))
        end = rows[at + _PAGE_ROWS][0] if at + _PAGE_ROWS < len(rows) else PAST_ALL
        return StatePage(tuple(rows[at : at + _PAGE_ROWS]), end)

    return StateRows(page)


def check_activation(book: ActorBook, fact: Advanced, keeps: Callable[[int], bool]) -> None:
    """I70: messages are handled one at a time and in order, each from the state that the one before
    left. Handling one again gives the same answer and the same changes. ``keeps`` tells whether
    the failed message with a given number is stored for redelivery, which older levels do not do.
    This also applies the activation to ``book``.
    """
    advance = fact.advance
    pairs = zip(advance.consumed, fact.events, strict=True)
    arrived = [Arrived(item.number, event) for item, event in pairs if isinstance(item, InboxRef)]
    book.consumed += len(arrived)
    ends = [each for each in advance.commands if isinstance(each, EndMessage)]
    messages = [each.number for each in arrived if is_actor_message(each.event)]
    if messages != sorted(number for number in messages if number > book.last):
        raise book.failure("I70", f"handles messages {messages} after {book.last}")
    book.last = max([book.last, *messages])
    # If an operator has skipped a message, the commands did not come from the actor's code alone.
    was_skipped = any(end.failure and end.failure.error_type == SKIPPED for end in ends)
    if not was_skipped:
        # This needs the book as it was before the commands, which are applied below.
        _repeat(book, fact)
        events = {
            each.number: each.event
            for each in (*book.current, *arrived)
            if isinstance(each, Arrived)
        }
        book.failed |= {e.number: events[e.number] for e in ends if e.failure and keeps(e.number)}
    for item in arrived:
        if book.redelivered.pop(item.number, item.event) != item.event:
            raise book.failure("I73", f"gets another message {item.number} than had failed")
    book.signals.update(event.name for event in fact.events if isinstance(event, SignalReceived))
    for command in advance.commands:
        if isinstance(command, AnswerUpdate):
            _record_answer(book, command, advance.now_ns)
        elif isinstance(command, EndMessage):
            book.states.append(rows_after(book.rows, command))
            book.current.clear()
    if book.current or any(isinstance(each, BeginMessage) for each in advance.commands):
        # A handler is waiting, so ``_repeat`` will have to replay this activation.
        book.current += [*arrived, advance]


def _record_answer(book: ActorBook, answer: AnswerUpdate, now_ns: int) -> None:
    """Record the answer to an update. An id may be reused only after its old answer expired."""
    if answer.id in book.answers:
        if now_ns - book.answered_ns[answer.id] < DAY_NS:
            raise book.failure("I72", f"handles update {answer.id} twice")
        book.reused.add(answer.id)
    book.answered_ns[answer.id] = now_ns
    # The ``EndMessage`` that follows appends the state with this index.
    book.answers[answer.id] = (len(book.states), answer)


def rows_after(rows: dict[bytes, bytes], end: EndMessage) -> dict[bytes, bytes]:
    """Apply a message's changes: clear key prefixes, then write. An empty value deletes its row."""
    uncleared = {key: data for key, data in rows.items() if not key.startswith(end.cleared)}
    written = uncleared | dict(end.writes)
    return {key: data for key, data in written.items() if data}


def _repeat(book: ActorBook, fact: Advanced) -> None:
    """Run an activation again in a new interpreter, and check that its commands are the same."""
    advance = fact.advance
    definition = book.definition
    bounds = (each for each in advance.commands if isinstance(each, BeginMessage | EndMessage))
    interpreter = ActorInterpreter(definition, book.info, state_rows(book.rows), strict=True)
    # Reuse the identity that the commands have recorded. ``max`` skips the empty ones.
    interpreter.identity = max((each.identity for each in bounds), default=b"")
    problem: object = None
    try:
        interpreter.replay(book.current)
        slices = interpreter.activate_in_slices(
            advance.now_ns, advance.consumed, fact.events, level_of(advance)
        )
        while True:
            next(slices)
    except StopIteration as end:
        _, repeated_commands = end.value
        problem = compare(advance.commands, repeated_commands)
    except FlowactorError as error:
        problem = error
    finally:
        interpreter.close()
    if problem:
        raise book.failure("I70", f"acts differently if it gets a message again: {problem}")


def check_removal(book: ActorBook | None, notice: MessageRedelivered | MessagesDiscarded) -> None:
    """I73: a failed message is redelivered at most once, and not after it was discarded."""
    assert book is not None, "only actors have failed messages"
    if isinstance(notice, MessagesDiscarded):
        gone = range(notice.first, notice.last + 1)
        book.failed = {number: each for number, each in book.failed.items() if number not in gone}
    elif event := book.failed.pop(notice.number, None):
        again = evolve(event, redelivered=True) if isinstance(event, Reminder) else event
        book.redelivered[notice.new_number] = again
    else:
        raise book.failure("I73", f"gets message {notice.number} again, which is not a failed one")


def _check_failed(book: ActorBook, machine: Machine, keys: ClusterKeys) -> None:
    """I73: an actor has, and counts, exactly the failed messages that no operator removed."""
    run_id = book.info.run_id
    failed = machine.actors.failed
    stored = {each.number: each.event for each in failed.after(run_id, 0)}
    # ``after`` may return only one page, so continue from the highest number.
    while stored and (more := [*failed.after(run_id, max(stored))]):
        stored |= {each.number: each.event for each in more}
    stored = {number: keys.opened(event) for number, event in stored.items()}
    if stored != book.failed or failed.count(run_id) != len(stored):
        text = f"has failed messages {sorted(stored)} and counts {failed.count(run_id)}"
        raise book.failure("I73", f"{text}, but {sorted(book.failed)} have failed")


def check_state(book: ActorBook, machine: Machine, keys: ClusterKeys) -> None:
    """I71: an actor has all rows that its messages wrote, and all messages that it has not
    consumed, also after it was idle or has moved. Its reminders will fall due, or are in its inbox.
    """
    _check_failed(book, machine, keys)
    run = machine.runs.get(book.info.run_id)
    fired = []
    stored = tuple(machine.actors.rows.between(book.info.run_id, b"", PAST_ALL))
    rows = dict(keys.opened_rows(stored))
    for key, _ in sorted(rows.items() ^ book.rows.items()):
        raise book.failure("I71", f"has another {subject_of(key)} than its messages left")
    # An idle actor has only stored rows, and no run in memory.
    if run is not None:
        if lost := run.inbox_last - book.consumed - len(run.inbox):
            raise book.failure("I71", f"has lost {lost} items of its inbox")
        current = machine.actors.active[run.run_id].current
        events = [*run.inbox.values(), *([current.event] if current else [])]
        fired = [keys.opened(event) for event in events if isinstance(event, Reminder)]
    # This is the earliest due time of all the group's actors. No reminder may need an earlier one.
    next_ns = machine.actors.next_due_ns
    for reminder in (records.decode(rows[key]) for key in rows if key.startswith(REMINDER)):
        is_overdue = reminder.due_ns <= machine.clock_ns  # more were due than one entry fires
        latest_ns = machine.clock_ns + REMINDER_PAUSE_NS if is_overdue else reminder.due_ns
        will_fire = next_ns is not None and machine.clock_ns < next_ns <= latest_ns
        if not will_fire and reminder not in fired:
            raise book.failure("I71", f"is not reminded of {reminder.name} in time")
