"""The connection between a run's actor and the interpreter of its workflow code.

The interpreter normally runs in another thread, so each request is answered later. By then the
answer may be outdated:

1. The actor asks for an activation, in which the code handles new events.
2. The run gets another owner. The actor discards the interpreter, and opens a new one.
3. The old interpreter's answer arrives. It must not be proposed.

So each interpreter has a *generation* number, which every request carries in its ``Ticket``. The
session ignores answers from earlier generations, except those to queries.

With ``InlineCode``, which simulations use, the answer arrives during the request itself. The actor
is then in the middle of its turn, and need not be woken (``_is_submitting``).
"""

from collections.abc import Sequence
from itertools import count
from typing import Final, Protocol, assert_never

from flowactor._support.lazy_classes import frozen
from flowactor.cluster.runs.replay_history import HistoryPages
from flowactor.cluster.runs.task_shortcuts import Shortcut, final_result
from flowactor.cluster.user_code import (
    Activate,
    Activated,
    Answer,
    Blocked,
    CallQuery,
    CaughtUp,
    CodeSource,
    Crashed,
    Diverged,
    FindSteps,
    Follow,
    Paused,
    Proceed,
    QueryAnswered,
    Replay,
    Request,
    RunCode,
    StepsFound,
    Ticket,
    UserCode,
)
from flowactor.concurrency import Promise
from flowactor.errors import FlowactorError
from flowactor.identity import RunId, StepKey
from flowactor.machine.events import RunStarted
from flowactor.machine.notices import Advanced
from flowactor.machine.state import RunState
from flowactor.workflow import StepCall


class InterpreterCrashed(Exception):
    """Raised in the actor of a run if its interpreter has crashed, which is a bug."""


@frozen
class QueryRequest:
    """Answer a query from committed state that has consumed the inbox up to ``inbox_last``."""

    name: str
    arguments: bytes
    inbox_last: int
    promise: Promise[bytes]

    def must_wait(self, run: RunState) -> bool:
        """True if the inbox still has events that arrived before the query.

        Continue-as-new renumbers the events, so the query also waits for any ``RunStarted``.
        """
        items = run.inbox.items()
        return any(
            number <= self.inbox_last or type(event) is RunStarted for number, event in items
        )


class CodeClient(Protocol):
    """The actor that the session belongs to."""

    @property
    def waits_for_code(self) -> bool:
        """True if the actor can continue now that the code has answered."""

    def on_activated(self, ticket: Ticket, request: Activate, outcome: Activated) -> None:
        """The code has handled new events."""

    def on_diverged(self, diverged: Diverged) -> None:
        """The code disagrees with the committed history."""

    def on_blocked(self, reason: str, *, counts: bool) -> None:
        """The code has blocked its thread, and was interrupted.

        If the interruption ``counts``, it uses up one of the run's tries before it is parked. It
        does not count for a query, for postponed code, or if the history changed during a replay.
        """

    def wake(self) -> None:
        """Take a turn soon."""


class CodeSession:
    """At most one interpreter of a run, and what it is doing.

    Attributes:
        continues: the last activation was cut short and needs no event to continue.
        calls: how to execute steps that have not begun yet.
        activating: the activation in progress.
        shortcut: what stands in for the interpreter of a task, if anything.
        activations_max: an upper estimate of the activations in the history, not a limit. A replay
            sets it to its number of rows. The longer the history, the later an idle run is evicted.

    Args:
        source: None if this node does not have the code. The session then stays closed.
        side: runs the code.
        client: told of outcomes.
    """

    def __init__(
        self, run_id: RunId, source: CodeSource | None, side: UserCode, client: CodeClient
    ) -> None:
        self.continues = False
        self.activations_max = 0
        self.calls: dict[StepKey, StepCall] = {}
        self.activating: Activate | None = None
        self.shortcut: Shortcut | None = None
        self._run_id: Final = run_id
        self._source: Final = source
        self._side: Final = side
        self._client = client
        self._code: RunCode | None = None
        self._generation = 0
        self._pages: HistoryPages | None = None  # the rows of the latest replay, for its progress
        # The answer that will make the session ready: ``CaughtUp``, ``StepsFound``, or None.
        self._awaited: type[Answer] | None = None
        # A ``Follow`` was sent since ``open`` or ``find_steps``, so ``continues`` may be outdated.
        self._has_followed = False
        self._is_paused = False  # the activation in progress waits for ``proceed``
        self._is_submitting = False
        self._crash: Exception | None = None  # raised by ``check``
        # The unanswered queries by number. They outlive the interpreter that received them.
        self._queries: Final[dict[int, Promise[bytes]]] = {}
        self._query_numbers: Final = count(1)

    @property
    def is_open(self) -> bool:
        """True if there is an interpreter, or soon will be."""
        return self._code is not None

    @property
    def is_ready(self) -> bool:
        """True if the interpreter has followed the history, and ``continues`` is up to date."""
        return self._code is not None and self._awaited is None

    @property
    def replay_progress(self) -> tuple[int, int]:
        """The rows that a replay in progress has read, and all that it must read. Otherwise
        zeros.
        """
        pages = self._pages
        return (pages.done, pages.total) if pages and self._awaited is CaughtUp else (0, 0)

    def open(self) -> None:
        """Create an interpreter for a run without activations."""
        assert self._source is not None, "this node has the code"
        self._generation += 1
        self._has_followed = False
        self._code = self._side.open(self._source, self._on_answer)

    def take_shortcut(self, shortcut: Shortcut) -> None:
        """Open the session without an interpreter, after the first activation of a task."""
        self._generation += 1
        self._has_followed = False
        self.shortcut = self._code = shortcut.open(self._on_answer)
        self.calls.update(shortcut.calls)

    def leave_shortcut(self, steps: Sequence[StepKey] = ()) -> None:
        """Replace the shortcut with an interpreter, and ``find_steps``. Unlike a replay, this reads
        no rows.
        """
        assert self.shortcut is not None, "the session has taken it"
        first = self.shortcut.first
        self.discard()
        self.open()
        self.follow(first)
        if self.is_open:
            self.find_steps(steps)
        else:
            self._client.wake()  # it has diverged at once, and the next turn parks the run

    def discard(self) -> None:
        """Discard the interpreter. Queries that it has received are still answered."""
        if self._code is not None:
            self._code.close()
        self._code = self.activating = self._awaited = self.shortcut = None
        self._is_paused = False
        self.calls.clear()

    def release(self) -> None:
        """Forget the client, which has discarded the interpreter and will open no other.

        The client and the session refer to each other, so this lets both be freed at once.
        """
        del self._client

    def replay(self, request: Replay) -> None:
        """Create an interpreter that replays the history."""
        self.open()
        self._awaited = CaughtUp
        self._pages = request.rows if isinstance(request.rows, HistoryPages) else None
        _, total_rows = self.replay_progress
        self.activations_max = total_rows
        self._submit(request)

    def follow(self, committed: Advanced) -> None:
        """Follow a committed activation."""
        self._has_followed = True
        self.activations_max += 1
        self._submit(Follow(committed.advance, committed.events))

    def find_steps(self, steps: Sequence[StepKey] = ()) -> None:
        """Add the calls of ``steps`` to ``calls``. Until then the session is not ready."""
        if self.shortcut:
            self.leave_shortcut(steps)
            return
        self._awaited = StepsFound
        self._has_followed = False
        self._submit(FindSteps(tuple(steps)))

    def settle(self) -> None:
        """Make sure that the interpreter has handled every activation passed to ``follow``.

        Requests are handled in order, so the answer to an empty ``FindSteps`` proves it, and also
        updates ``continues``. The session is not ready until that answer arrives.
        """
        if self._has_followed:
            self.find_steps()

    def activate(self, run: RunState, request: Activate) -> None:
        """Run the code with new events. If a task has to get its interpreter first, the session may
        instead not be ready, and the client must ask again once it is.
        """
        if self.shortcut and final_result(request) is None:
            self.leave_shortcut()
            if not self.is_ready:
                return
        self.activating = request
        self.activations_max += 1
        self._submit(request, run)

    def proceed(self, run: RunState) -> None:
        """Continue an activation that has paused to let other runs have a turn."""
        if self._is_paused:
            self._is_paused = False
            self._submit(Proceed(), run)

    def query(self, query: QueryRequest) -> None:
        """Answer a query from the present state of the code."""
        number = next(self._query_numbers)
        self._queries[number] = query.promise
        self._submit(CallQuery(number, query.name, query.arguments))

    def _submit(self, request: Request, run: RunState | None = None) -> None:
        assert self._code is not None, "only an open session takes requests"
        # Only the outcome of an activation is checked against the run's epoch and position.
        epoch, position = (0, 0) if run is None else (run.epoch, run.position)
        ticket = Ticket(self._run_id, self._generation, epoch, position)
        was_submitting = self._is_submitting
        self._is_submitting = True
        try:
            self._code.submit(ticket, request)
        finally:
            self._is_submitting = was_submitting

    def _is_current(self, ticket: Ticket) -> bool:
        """True if the answer comes from the present interpreter."""
        return self._code is not None and ticket.generation == self._generation

    def _on_answer(self, ticket: Ticket, answer: Answer) -> None:
        if isinstance(answer, QueryAnswered):
            self._settle(self._queries.pop(answer.number), answer.outcome)
        elif self._is_submitting:
            self._handle(ticket, answer)
        elif self._crash is None and self._is_current(ticket):
            try:
                self._handle(ticket, answer)
            except Exception as crash:  # noqa: BLE001  # raised in the next turn of the actor
                self._crash = crash
            if self._crash is not None or self._client.waits_for_code:
                self._client.wake()

    def check(self) -> None:
        """Raise any error that occurred while an answer was handled between two turns of the
        actor.
        """
        if self._crash is not None:
            raise self._crash

    def _handle(self, ticket: Ticket, answer: Answer) -> None:
        if not self._is_current(ticket):
            return
        if self._awaited is type(answer):
            self._awaited = None
        match answer:
            case Activated():
                request = self.activating
                self.activating = None
                assert request is not None, "an activation is answered once"
                self.continues = answer.continues
                self.calls.update(answer.calls)
                self._client.on_activated(ticket, request, answer)
            case Paused():
                self._is_paused = True
                self._client.wake()
            case StepsFound():
                self.calls.update(answer.calls)
                self.continues = answer.continues
            case CaughtUp():
                self.continues = answer.continues
            case Diverged():
                ends_turn = self.activating is not None or self._awaited is StepsFound
                self._client.on_diverged(answer)
                if ends_turn:  # it takes another turn to park the run
                    self._client.wake()
            case Blocked():
                self._client.on_blocked(answer.reason, counts=answer.counts)
            case Crashed():
                raise InterpreterCrashed(answer.error)
            case QueryAnswered():
                raise AssertionError("queries are answered at once")
            case _:
                assert_never(answer)

    def _settle(self, promise: Promise[bytes], outcome: bytes | FlowactorError) -> None:
        """Pass a query's outcome to its caller. This is unrelated to ``settle``."""
        if isinstance(outcome, bytes):
            promise.set(outcome)
        else:
            promise.fail(outcome)
