"""Reads the committed history of a run from its rows."""

from collections.abc import Iterator
from itertools import accumulate
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.group.actor import ExecutionGroup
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

_FIRST_ROWS: Final = 100
"""All of most histories."""
_SIZES_SQL: Final = (
    "SELECT length(data) FROM history WHERE run_id = ? AND number >= ? ORDER BY number LIMIT ?"
)


class HistoryPages:
    """The encoded history of a run, open or closed, as this node has applied it by now; oldest row
    first. The workflow side iterates over it once, and the engine reads a page at a time.

    The iteration raises ``Unavailable`` if rows were deleted meanwhile.

    Attributes:
        last: the number of the last row.
        total: the number of rows.
        done: how many of them were taken.
    """

    def __init__(
        self, group: ExecutionGroup, run_id: RunId, side: UserCode, first: int = 2
    ) -> None:
        group.hand_over_rows()
        self._group: Final = group
        self._run_id: Final = run_id
        self._side: Final = side
        run = group.state.get("runs", (run_id,))
        if run is None:
            raise Unavailable(f"run {run_id} has moved to another group")
        self.last: Final = history_length(run)
        self._count = min(_FIRST_ROWS, REPLAY_PAGE_ROWS)
        self._page = self._read(max(first, history_start(group.state, run_id)))
        self.total: Final[int] = self.last - self._page[0][1] + 1 if self._page else 0
        self.done = 0

    def _read(self, first: int) -> list[tuple[Any, ...]]:
        count = self._fitting(first, min(self._count, self.last - first + 1))
        state, page, size_bytes = self._group.state, [], 0
        for row in state.page("history", (self._run_id,), first, count):
            whole = whole_row(state, row)
            if whole[-1] is None or size_bytes > PAGE_BYTES_MAX:  # shared values add to its size
                break
            page.append(whole)
            size_bytes += len(whole[-1]) - len(row[-1])
        fitting = PAGE_BYTES_MAX * len(page) // (1 + sum(len(row[-1]) for row in page))
        self._count = max(1, min(fitting, REPLAY_PAGE_ROWS))  # if the next rows are like these
        return page

    def _fitting(self, first: int, count: int) -> int:
        """Return how many of these rows may be read at once, since each can have megabytes. SQLite
        knows their sizes without reading them, and rows that it lacks are in memory already.
        """
        state = self._group.state
        if count <= 1 or not isinstance(state, StateStore):
            return count
        sizes = accumulate(
            size for (size,) in state.select(_SIZES_SQL, (self._run_id, first, count))
        )
        return next((rows for rows, size in enumerate(sizes, 1) if size > PAGE_BYTES_MAX), count)

    def __iter__(self) -> Iterator[bytes]:
        page, self._page = iter(self._page), []
        for number in range(self.last - self.total + 1, self.last + 1):
            row = next(page, None)
            if row is None:
                page = iter(self._side.in_engine(self._read)(number))
                row = next(page, None)
            if row is None or row[1] != number:
                raise Unavailable(
                    f"the history of run {self._run_id} was truncated or moved during a replay"
                )
            self.done += 1
            yield row[-1]


def replay_of(group: ExecutionGroup, run_id: RunId, side: UserCode) -> Replay:
    """Return the request that brings a new interpreter to the present state of an open run."""
    actors = group.machine.actors
    actor = actors.active.get(run_id)
    if actor is None:
        return Replay(HistoryPages(group, run_id, side))
    rows = HistoryPages(group, run_id, side, actor.current_row) if actor.current else ()
    return Replay(rows, actors.rows.page(run_id, b""))


def with_state(source: CodeSource, group: ExecutionGroup, side: UserCode) -> CodeSource:
    """Let the code read its rows, if it belongs to a keyed actor."""
    if source.info.version != ACTOR_VERSION:
        return source

    def read(start: bytes) -> StatePage:
        return group.machine.actors.rows.page(source.info.run_id, start)

    return evolve(source, read_state=side.in_engine(read))


def source_of(
    run: RunState | RunSummary,
    definition: WorkflowDefinition,
    sealer: Sealer,
    call: CallUserCode = without_trio,
    receivers: Receivers | None = None,
) -> CodeSource:
    """Return what an interpreter of the run needs. ``call`` calls its code."""
    info = RunInfo(run.workflow_id, run.run_id, run.workflow_type, run.version, run.started_ns)
    return CodeSource(definition, info, call, sealer, None, receivers)


def query_by_replay(
    group: ExecutionGroup,
    run: RunSummary,
    definition: WorkflowDefinition,
    name: str,
    arguments: bytes,
) -> bytes:
    """Answer a query of a run that has no interpreter on this node, because it is closed, or cold
    and parked. Raises like ``query_history``.
    """
    rows = HistoryPages(group, run.run_id, InlineCode())
    return query_history(source_of(run, definition, group.sealer), rows, name, arguments)
