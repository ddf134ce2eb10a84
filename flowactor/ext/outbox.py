"""The part of a transactional outbox that does not depend on the database library.

The application inserts a ``Start`` in its own transaction. The relay, a scheduled step, starts the
run and then deletes the row. If it dies in between, it repeats the start, and the workflow id makes
that harmless for as long as the run is retained. So the relay first notes the time in the row, and
never repeats a start whose run may have expired since. It also prunes the rows of ``once``.
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final, Literal, Protocol, TypeVar

import anyio
from attrs import frozen

import flowactor as fa
from flowactor.ext import system

T = TypeVar("T")
R = TypeVar("R")

ROUND_SECONDS: Final = 5
"""How long one run of the relay lasts. Its schedule starts the next one."""
POLL_SECONDS: Final = 0.2
BATCH_ROWS: Final = 100
RETRY_SECONDS_MIN: Final = 1
RETRY_SECONDS_MAX: Final = 60
"""A refused start is tried again after a quarter of its age, within these limits."""
ID_BYTES_MAX: Final = 1024
"""The cluster's limit. It is checked before the commit, while the caller can still react."""
KEEP: Final = timedelta(days=7)
"""The default age at which the row of a step may be pruned."""
_RETENTION_SECONDS_MIN: Final = 1
"""The shortest retention period that the cluster accepts."""
_PROBE_DELAY_SECONDS: Final = 1e9
"""About 30 years: the run that ``_retention_of`` creates must never begin."""


@frozen
class Start:
    """A row of the outbox.

    Attributes:
        key: the row's primary key. Several rows may have the same workflow ``id``.
        call: the result of ``fa.Call.to_bytes``.
        created, not_before: seconds since 1970. ``not_before`` is 0 if the run has no delay.
        attempted: the time of the first start whose outcome is unknown, or 0.
    """

    key: str
    id: str
    call: bytes
    created: float
    not_before: float = 0.0
    attempted: float = 0.0

    @staticmethod
    def of(call: object, workflow_id: object, delay: float | timedelta | None = None) -> "Start":
        """Validate a start, and make its row.

        Raises:
            InvalidInput: the cluster could never accept the start.
        """
        if not isinstance(call, fa.Call):
            raise fa.InvalidInput(f"start got {call!r:.80}: pass fa.call(workflow, arguments)")
        if not isinstance(workflow_id, str) or not _is_valid_id(workflow_id):
            raise fa.InvalidInput(
                f"id is {workflow_id!r:.80}, it must be a string of 1 to {ID_BYTES_MAX} bytes"
            )
        data, now = call.in_current_context().to_bytes(), system.now()
        fa.Call.from_bytes(data)
        not_before = 0.0 if delay is None else now + seconds_of("delay", delay)
        return Start(system.unique_id(), workflow_id, data, now, not_before)

    def send(self, client: Any) -> Any:
        """Start the run, and return what ``start`` of this sync or async client returns."""
        delay = self.not_before - system.now()
        call = fa.Call.from_bytes(self.call)
        return client.start(call, id=self.id, delay=delay if delay > 0 else None)


@frozen
class Refusal:
    """A start that has failed. Its row gets these values, and is skipped until ``due``."""

    key: str
    error: str
    due: float
    attempted: float


@frozen
class StepRow:
    """The row that ``once`` has written for a call of a step, without the result."""

    key: str
    workflow_id: str
    run_id: str
    step: str


class Tables(Protocol):
    """The queries that the relay needs. Each is a transaction of its own."""

    def due_starts(self, now: float, limit: int) -> list[Start]:
        """The rows with ``due <= now``, ordered by ``due`` and ``created``. New rows have ``due``
        0, so they come before refused rows, whatever the clock of their writer says.
        """

    def mark_starts(self, keys: Sequence[str], now: float) -> None:
        """Set ``attempted`` in each of these rows, unless it is already set."""

    def settle_starts(self, started: Sequence[str], refused: Sequence[Refusal]) -> None:
        """Delete the rows whose keys are in ``started``, and update the refused rows."""

    def old_steps(self, before: float, limit: int) -> list[StepRow]:
        """Rows with ``at < before``."""

    def settle_steps(self, obsolete: Sequence[str], needed: Sequence[str], now: float) -> None:
        """Delete the rows whose keys are in ``obsolete``, and set ``at`` of the needed rows."""


class UseTables(Protocol):
    """Calls a function with the ``Tables``, in a place where it may block, such as a thread."""

    async def __call__(self, function: Callable[[Tables], R], /) -> R: ...


def relay_of(
    name: str,
    use_tables: UseTables,
    keep: float | timedelta = KEEP,
    loop: Literal["asyncio"] | None = None,
) -> tuple[fa.Step[[], None], fa.Schedule]:
    """Return the relay's step, and the schedule that keeps it running. Both are called ``name``.

    Args:
        name: must be different for each database of an app.
        use_tables: the access to the database.
        keep: the age at which the row of a step may be pruned.
        loop: the event loop that ``use_tables`` needs, if it does not work in both.
    """
    keep_seconds = seconds_of("keep", keep, may_be_infinite=True)

    async def relay() -> None:
        """Start the runs in the outbox, and prune old rows of steps. Unless the schedule has
        started this run, it ends as soon as nothing is left to do.
        """
        is_scheduled = fa.step_info().workflow_id.startswith(f"{name}@")
        client, until = fa.step_client(), anyio.current_time() + ROUND_SECONDS
        is_pruning = keep_seconds < math.inf
        while anyio.current_time() < until:
            has_more = await send_batch(client, use_tables)
            is_pruning = is_pruning and await prune_batch(client, use_tables, keep_seconds)
            if has_more or is_pruning:
                continue
            if not is_scheduled:
                return
            await anyio.sleep(min(POLL_SECONDS, max(until - anyio.current_time(), 0)))

    options: dict[str, Any] = {} if loop is None else {"loop": loop}
    once_only = fa.RetryPolicy(maximum_attempts=1)  # the next round is the retry
    step = fa.step(name=name, start_to_close=60, retry=once_only, **options)(relay)
    retention = fa.Retention(completed=60, failed=3600)
    call = fa.call(step.run, retention=retention, attributes={"polling": True})
    schedule = fa.Schedule(name, call, every=ROUND_SECONDS, overlap="buffer_one")
    return step, schedule


async def send_batch(client: fa.Client, use_tables: UseTables) -> bool:
    """Start the runs of the oldest rows. Returns True if more rows may be waiting."""

    async def send(row: Start) -> Refusal | None:
        try:
            with fa.context(dict.fromkeys(fa.current_context())):  # only the row's own context
                if not row.attempted or await _should_repeat(client, row):
                    await row.send(client)
        except fa.FlowactorError as error:  # one row must not hold up the others
            reason, now = f"{type(error).__name__}: {error}", system.now()
            fa.logger.warning("the outbox could not start %r, and will retry: %s", row.id, reason)
            wait = min(max((now - row.created) / 4, RETRY_SECONDS_MIN), RETRY_SECONDS_MAX)
            attempted = row.attempted or (began if error.outcome_unknown else 0.0)
            return Refusal(row.key, reason.replace("\0", ""), now + wait, attempted)
        return None

    began = system.now()
    rows = await use_tables(lambda tables: tables.due_starts(began, BATCH_ROWS))
    if rows:
        await use_tables(lambda tables: tables.mark_starts([row.key for row in rows], began))
        refusals = await _for_each(rows, send)
        started = [row.key for row in rows if refusals[row] is None]
        refused = [refusal for refusal in refusals.values() if refusal is not None]
        await use_tables(lambda tables: tables.settle_starts(started, refused))
    return len(rows) == BATCH_ROWS


async def _should_repeat(client: fa.Client, row: Start) -> bool:
    """Decide about a row whose earlier start has an unknown outcome. False if it has succeeded.

    Raises:
        Refused: there is no run, but there may have been one that has expired.
    """
    with suppress(fa.NotFound):
        run = await client.get_handle(row.id).describe()
        may_expire_first = 0 < run.expires_ns / 1e9 < system.now() + RETRY_SECONDS_MAX
        return not (may_expire_first and run.started_ns / 1e9 >= row.attempted)
    if system.now() - row.attempted < _RETENTION_SECONDS_MIN:
        return True
    retention = await _retention_of(client, row)
    if system.now() - max(row.attempted, row.not_before) >= retention:
        raise fa.Refused(
            f"an earlier start of {row.id!r} was interrupted, and its run may have finished and"
            f" been deleted since, because its retention is {retention:g} s. If it has run, delete"
            " this row of the outbox. Otherwise, set the row's column 'attempted' to 0"
        )
    return True


async def _retention_of(client: fa.Client, row: Start) -> float:
    """The shorter retention period that the row's run gets. Only the cluster knows the defaults of
    the nodes, so this creates a run of the same call, and deletes it before it begins.
    """
    call, probe_id = fa.Call.from_bytes(row.call), f"outbox-probe-{row.key}"
    probe = await client.start(call, id=probe_id, delay=_PROBE_DELAY_SECONDS)
    filing = (await probe.describe()).filing
    await probe.terminate("the outbox has only looked up the retention period")
    await probe.delete()
    keep = filing and filing.keep
    spans_ns = (keep.completed_ns, keep.failed_ns) if keep else ()
    return min((span_ns / 1e9 for span_ns in spans_ns if span_ns), default=math.inf)


async def prune_batch(client: fa.Client, use_tables: UseTables, keep_seconds: float) -> bool:
    """Delete old rows of steps that cannot run again. Returns True if there may be more."""

    async def needed_keys(run: tuple[str, str]) -> list[str]:
        own = [row for row in rows if (row.workflow_id, row.run_id) == run]
        steps = {row.step for row in own}
        needed = await _needed_steps(client.get_handle(*run), steps)
        if needed != steps:  # a fork may have taken over the workflow id
            needed |= await _needed_steps(client.get_handle(run[0]), steps, except_run=run[1])
        return [row.key for row in own if row.step in needed]

    before = system.now() - keep_seconds
    rows = await use_tables(lambda tables: tables.old_steps(before, BATCH_ROWS))
    if rows:
        runs = sorted({(row.workflow_id, row.run_id) for row in rows})
        found = await _for_each(runs, needed_keys)
        needed = [key for keys in found.values() for key in keys]
        obsolete = [row.key for row in rows if row.key not in needed]
        await use_tables(lambda tables: tables.settle_steps(obsolete, needed, system.now()))
    return len(rows) == BATCH_ROWS


async def _needed_steps(
    handle: fa.WorkflowHandle[Any], steps: set[str], except_run: str = ""
) -> set[str]:
    """Select the steps that the run, or a fork of it, may attempt again."""
    try:
        run = await handle.describe()
        is_fork = run.repair.forked_from is not None
        is_unrelated = except_run and (run.run_id == except_run or not is_fork)
        if run.status is fa.RunStatus.COMPLETED or is_unrelated:
            return set()
        if not run.status.is_open:
            return steps
        events = await handle.history()
    except fa.NotFound:
        return set()
    except fa.WorldError:
        return steps
    called = {event.detail for event in events if event.kind == "step_scheduled"}
    called.update(step.key for step in run.steps)
    completed = {event.detail for event in events if event.kind == "step_completed"}
    return (steps if is_fork else steps & called) - completed  # a fork may not be there yet


def seconds_of(name: str, span: object, *, may_be_infinite: bool = False) -> float:
    """Convert seconds or a ``timedelta``. Raises ``InvalidInput`` if it is not a valid duration."""
    seconds = span.total_seconds() if isinstance(span, timedelta) else span
    value = math.nan
    if isinstance(seconds, int | float) and not isinstance(seconds, bool):
        value = float(seconds)
    if not (0 <= value < 1e9 or (may_be_infinite and value > 0)):
        raise fa.InvalidInput(
            f"{name} is {span!r:.80}, it must be a timedelta or seconds from 0 up"
        )
    return value


def _is_valid_id(workflow_id: str) -> bool:
    try:
        return 0 < len(workflow_id.encode()) <= ID_BYTES_MAX
    except UnicodeEncodeError:
        return False


async def _for_each(items: Sequence[T], function: Callable[[T], Awaitable[R]]) -> dict[T, R]:
    """Call the function for all items concurrently, so that their requests share commits."""
    results: dict[T, R] = {}

    async def call(item: T) -> None:
        results[item] = await function(item)

    async with anyio.create_task_group() as tasks:
        for item in items:
            tasks.start_soon(call, item)
    return results
