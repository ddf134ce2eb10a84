"""Reads the committed history of a run, so that its workflow code can be replayed.

A history is stored as numbered rows, which only the engine's thread may read. The replay runs on
the workflow side (``cluster.user_code``). A history may be too large to load at once, so
``HistoryPages`` passes it across in pages:

1. The engine creates the object, which notes the number of the last row and reads the first page.
2. The workflow side iterates over the rows, and feeds them to the interpreter.
3. When a page is used up, the workflow side asks the engine for the next one, and waits for it.
4. The engine keeps applying log entries in between, so the history may have been truncated or moved
   to another group. The iterator then finds a row missing, and raises ``Unavailable``.

Pages are limited by rows and by bytes, because a single row can have megabytes.
"""

from collections.abc import Iterator
from functools import partial
from itertools import accumulate
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.runs.fields_elsewhere import FieldsElsewhere
from flowactor.cluster.runs.trio_isolation import without_trio
from flowactor.cluster.user_code import CodeSource, InlineCode, Replay, UserCode, query_history
from flowactor.cluster.user_code.untyped_calls import Receivers
from flowactor.codec.sealing import Sealer
from flowactor.errors import Unavailable
from flowactor.identity import ACTOR_VERSION, RunId
from flowactor.limits import PAGE_BYTES_MAX, REPLAY_PAGE_ROWS
from flowactor.machine import RunState, RunSummary
from flowactor.machine.actors.rows import StatePage
from flowactor.machine.rows.history import history_start, whole_row
from flowactor.machine.rows.tables import history_length
from flowactor.storage import StateStore
from flowactor.workflow import CallUserCode, RunInfo, WorkflowDefinition

_NUMBER: Final = 1
_DATA: Final = -1
"""The positions of a row's number and data among the columns of the ``history`` table."""
_FIRST_ROWS: Final = 100
"""The number of rows in the first page. Most histories are shorter, so their replay never has to
wait for a second page.
"""
_SIZES_SQL: Final = (
    "SELECT length(data) FROM history WHERE run_id = ? AND number >= ? ORDER BY number LIMIT ?"
)


class HistoryPages:
    """The encoded rows of a run's history, oldest first, as this node has applied them so far.

    Create it in the engine's thread, and iterate over it once on the workflow side.

    Args:
        side: the workflow side, through which later pages are requested from the engine.
        first: the number of the first row to read. Row 1 only opens the run, and is not replayed.

    Attributes:
        last: the number of the last row.
        total: the number of rows to read.
        done: the number of rows that were yielded so far.
    """

    def __init__(
        self, group: ExecutionGroup, run_id: RunId, side: UserCode, first: int = 2
    ) -> None:
        # Make the state machine's latest rows visible in ``group.state``.
        group.hand_over_rows()
        self._group: Final = group
        self._run_id: Final = run_id
        self._side: Final = side
        run = group.state.get("runs", (run_id,))
        if run is None:
            raise Unavailable(f"run {run_id} has moved to another group")
        self.last: Final = history_length(run)
        self._next_page_rows = min(_FIRST_ROWS, REPLAY_PAGE_ROWS)
        self._page = self._read(max(first, history_start(group.state, run_id)))
        self.total: Final[int] = self.last - self._page[0][_NUMBER] + 1 if self._page else 0
        self.done = 0

    def _read(self, first: int) -> list[tuple[Any, ...]]:
        """Read the page that begins at row ``first``, and choose the length of the next page.

        A stored row may refer to bytes in earlier rows instead of repeating them. ``whole_row``
        fills those in, which makes the row larger, and gives it None as its data if they are gone.
        """
        count = self._fitting(first, min(self._next_page_rows, self.last - first + 1))
        state = self._group.state
        page = []
        added_bytes = 0
        for row in state.page("history", (self._run_id,), first, count):
            whole = whole_row(state, row)
            if whole[_DATA] is None or added_bytes > PAGE_BYTES_MAX:
                break
            page.append(whole)
            added_bytes += len(whole[_DATA]) - len(row[_DATA])
        # Assume that the next rows have the same average size as these.
        page_bytes = sum(len(row[_DATA]) for row in page)
        rows_per_page = PAGE_BYTES_MAX * len(page) // (1 + page_bytes)
        self._next_page_rows = max(1, min(rows_per_page, REPLAY_PAGE_ROWS))
        return page

    def _fitting(self, first: int, count: int) -> int:
        """Return how many of the next ``count`` rows it takes to fill a page, or ``count``.

        SQLite knows the sizes of rows without reading them. Rows that have not been written to
        SQLite yet are in memory anyway, so they need not be counted.
        """
        state = self._group.state
        if count <= 1 or not isinstance(state, StateStore):
            return count
        sizes = accumulate(
            size for (size,) in state.select(_SIZES_SQL, (self._run_id, first, count))
        )
        return next((rows for rows, size in enumerate(sizes, 1) if size > PAGE_BYTES_MAX), count)

    def __iter__(self) -> Iterator[bytes]:
        page = iter(self._page)
        self._page = []
        for number in range(self.last - self.total + 1, self.last + 1):
            row = next(page, None)
            if row is None:
                page = iter(self._side.in_engine(self._read)(number))
                row = next(page, None)
            if row is None or row[_NUMBER] != number:
                raise Unavailable(
                    f"the history of run {self._run_id} was truncated or moved during a replay"
                )
            self.done += 1
            yield row[_DATA]


def replay_of(group: ExecutionGroup, run_id: RunId, side: UserCode) -> Replay:
    """Return the request that brings a new interpreter to the present state of an open run."""
    actors = group.machine.actors
    actor = actors.active.get(run_id)
    if actor is None:
        return Replay(HistoryPages(group, run_id, side))
    # A keyed actor's state is stored, so only the message in progress has to be replayed.
    rows = HistoryPages(group, run_id, side, actor.current_row) if actor.current else ()
    # The empty key selects the first page of the actor's state.
    return Replay(rows, actors.rows.page(run_id, b""))


def with_state(source: CodeSource, group: ExecutionGroup, side: UserCode) -> CodeSource:
    """If the code belongs to a keyed actor, give it a function that reads the actor's stored
    state.
    """
    if source.info.version != ACTOR_VERSION:
        return source

    def read(start: bytes) -> StatePage:
        return group.machine.actors.rows.page(source.info.run_id, start)

    return evolve(source, read_state=side.in_engine(read))


def with_fields_elsewhere(
    source: CodeSource, fields: FieldsElsewhere, side: UserCode
) -> CodeSource:
    """Let the code ask whether a node with newer code has a field."""
    new_field = partial(fields.new_field, (source.info.workflow_type, source.info.version))
    return evolve(source, newer_field=side.in_engine(new_field))


def source_of(
    run: RunState | RunSummary,
    definition: WorkflowDefinition,
    sealer: Sealer,
    call: CallUserCode = without_trio,
    receivers: Receivers | None = None,
) -> CodeSource:
    """Collect what is needed to create an interpreter for the run. ``call`` is the wrapper through
    which the interpreter calls the user's code.
    """
    info = RunInfo(run.workflow_id, run.run_id, run.workflow_type, run.version, run.started_ns)
    return CodeSource(definition, info, call, sealer, None, receivers)


def query_by_replay(
    group: ExecutionGroup,
    run: RunSummary,
    definition: WorkflowDefinition,
    name: str,
    arguments: bytes,
) -> bytes:
    """Answer a query of a run that has no interpreter on this node, because it is closed, or is
    parked and has no standbys (``standby="cold"``). Raises like ``query_history``.
    """
    rows = HistoryPages(group, run.run_id, InlineCode())
    return query_history(source_of(run, definition, group.sealer), rows, name, arguments)
