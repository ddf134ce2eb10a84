"""Stores the inboxes of open runs.

An event may wait for long, for example the start of a queued run. So once its row is written, large
arguments leave memory, and are read from that row when they are needed.
"""

from collections.abc import Iterator
from typing import Any, Final, cast

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.sealing import plain_size
from flowactor.identity import RunId
from flowactor.limits import INBOX_VALUE_BYTES_MAX
from flowactor.machine.events import RunEvent, RunStarted, SignalReceived, UpdateReceived
from flowactor.machine.rows.schema import RUN_ID, declare_table
from flowactor.machine.runs.part import RunLookup
from flowactor.machine.state import RunState
from flowactor.ports import RowReader, RowWrite

INBOX: Final = declare_table(
    "inbox", (RUN_ID, ("number", "INTEGER")), (("kind", "TEXT"), ("event", "BLOB")), order=14
)


_WITH_ARGUMENTS: Final = (RunStarted, SignalReceived, UpdateReceived)
_PAGE_ROWS: Final = 8
"""Rows that are loaded at once. Each may have megabytes."""


@frozen
class StoredArguments:
    """Stands for the arguments of an event in ``RunState.inbox`` that are only in its row. It is
    deliberately not ``bytes``, so that it cannot be mistaken for a value. ``size`` is the size of
    the plain value.
    """

    size: int

    def __len__(self) -> int:
        return self.size


class Inboxes:
    """The inboxes of a group's runs. As a ``RunPart``, it loads, writes and digests
    ``RunState.inbox``.

    Attributes:
        grew: the runs that received an event in the current log entry. ``LiveState.take_notices``
            empties it.
    """

    table: Final = INBOX

    def __init__(self, rows: RowReader) -> None:
        self._rows: Final = rows
        self.grew: Final[dict[RunId, None]] = {}
        # The events that have changed since ``take_writes``, and whether each had a row then. An
        # event that has arrived and been consumed since then needs no write at all.
        self._had_row: Final[dict[tuple[RunId, int], bool]] = {}

    def add(self, run: RunState, event: RunEvent, instead_of: int = 0) -> int:
        """Add an event, or replace the event number ``instead_of``, and return its number. Rules
        call ``LiveState.enqueue`` instead, which also records the event in the history.
        """
        if not instead_of:
            run.inbox_last += 1
        number = instead_of or run.inbox_last
        self._had_row.setdefault((run.run_id, number), bool(instead_of))
        run.inbox[number] = event
        self.grew[run.run_id] = None
        return number

    def event(self, run: RunState, number: int) -> RunEvent:
        """Return an event with its arguments, which ``run.inbox`` may lack."""
        event = run.inbox[number]
        if type(getattr(event, "arguments", None)) is StoredArguments:
            row = self._rows.get(INBOX.name, (run.run_id, number))
            assert row is not None, f"event {number} of run {run.run_id} has no row"
            _, encoded = row
            event = records.decode(encoded)
        return event

    def take(self, run: RunState, number: int) -> RunEvent:
        """Remove an event and return it."""
        event = self.event(run, number)
        self._remove(run, number)
        return event

    def _remove(self, run: RunState, number: int) -> None:
        self._had_row.setdefault((run.run_id, number), True)
        del run.inbox[number]

    def clear(self, run: RunState) -> None:
        """Remove all events of a run."""
        for number in list(run.inbox):
            self._remove(run, number)

    def stored_rows(self) -> Iterator[tuple[Any, ...]]:
        """Return the rows of all inboxes, reading only a few at a time."""
        start = ""
        while page := self._rows.page(INBOX.name, (), start, _PAGE_ROWS):
            # The page may end in the middle of this run's inbox, so finish that run first.
            run_id = page[-1][0]
            while page:
                yield from page
                _, last_number, _, _ = page[-1]
                page = self._rows.page(INBOX.name, (run_id,), last_number + 1, _PAGE_ROWS)
            start = f"{run_id}\0"  # the smallest string after this id

    def stored_rows_of(self, run_id: RunId) -> Iterator[tuple[Any, ...]]:
        """Like ``stored_rows``, for one run."""
        page = self._rows.page(INBOX.name, (run_id,), 0, _PAGE_ROWS)
        while len(page) == _PAGE_ROWS:
            yield from page
            _, last_number, _, _ = page[-1]
            page = self._rows.page(INBOX.name, (run_id,), last_number + 1, _PAGE_ROWS)
        yield from page

    def load(self, run: RunState, row: tuple[Any, ...]) -> None:
        _, number, _, event = row
        run.inbox[number] = _without_large_arguments(records.decode(event))

    def take_writes(self, run_of: RunLookup) -> Iterator[RowWrite]:
        for key, had_row in self._had_row.items():
            run_id, number = key
            inbox = run_of(run_id).inbox
            event = inbox.get(number)
            if event is not None:
                yield RowWrite(INBOX.name, key, _values(event))
                # Now that the event has a row, its large arguments can leave memory.
                inbox[number] = _without_large_arguments(event)
            elif had_row:
                yield RowWrite(INBOX.name, key, None)
        self._had_row.clear()

    def digestible(self, run: RunState) -> list[object]:
        return [[(number, _values(self.event(run, number))) for number in sorted(run.inbox)]]


def waiting_signals(run: RunState) -> dict[int, SignalReceived]:
    """The signals in a run's inbox by number, in order of arrival. Their arguments may be
    ``StoredArguments``.
    """
    return {
        number: event
        for number, event in sorted(run.inbox.items())
        if isinstance(event, SignalReceived)
    }


def _without_large_arguments(event: RunEvent) -> RunEvent:
    if isinstance(event, _WITH_ARGUMENTS) and len(event.arguments) > INBOX_VALUE_BYTES_MAX:
        return evolve(event, arguments=cast("bytes", StoredArguments(plain_size(event.arguments))))
    return event


def _values(event: RunEvent) -> tuple[str, bytes]:
    return (type(event).__name__, records.encode(event))
