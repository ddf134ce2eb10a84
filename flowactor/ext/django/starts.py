"""Starts and messages that commit together with the project's own rows.

They are inserted into the outbox. Outside a transaction, a start can go directly to the cluster. It
must not overtake a waiting row with the same workflow id, or in the same ordered line.

``start`` prefers the direct way, so that its caller learns of a refusal, such as an id that is
taken. ``enqueue`` prefers the outbox. A node answers slowly while its tasks hold the GIL, so a view
that sent its tasks directly would wait for the work that it has just enqueued. Neither falls back
to an outbox that the project's cluster does not read (see ``destination``).

**Why not the outbox only after a slow answer.** Tasks would then behave differently under load than
in development, and only some of them would be repeated after a restore.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from asgiref.sync import sync_to_async
from attrs import asdict
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.utils.asyncio import async_unsafe

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.django import clients, conf, destination, routing, under_test
from flowactor.ext.outbox import direct_starts, keys, reading
from flowactor.extending import refuse_in_workflow

_LOCK_WAIT_MS: Final = 50
"""How long ``enqueue`` waits for the write lock of SQLite before it starts its task directly."""
_MIGRATION: Final = ("flowactor", "0004_outbox_indexes")
"""After this migration, the outbox has all its tables."""


def start(
    call: fa.Call,
    *,
    id: str | None = None,  # noqa: A002 - as in Client.start
    delay: float | timedelta | datetime | None = None,
    using: str | None = None,
    if_running: outbox.IfRunning | None = None,
    if_closed: outbox.IfClosed | None = None,
) -> None:
    """Start a run. Inside ``transaction.atomic``, it starts if and only if that commits.

    In a transaction, this only inserts a row, from which a node starts the run. Outside one, it
    starts the run directly, and falls back to a row if the cluster does not answer, or if the
    start would overtake a row in the outbox. In Django's tests, it always inserts a row.

    Args:
        call: the workflow with its arguments and options, from ``fa.call``.
        id: the workflow id. As with ``Client.start``, the same id and input give one run. By
            default, the id is random.
        delay: the run begins no earlier than this long after the call, or than this time.
        using: the database whose transaction decides. By default, it is the database with an open
            transaction, or the first of several in the order of the option ``databases``.
        if_running: what to do if the id has an open run, as in ``Client.start``.
        if_closed: the same for a finished run. Without it, a start whose id belongs to a
            cancelled or terminated run stays in the outbox with an error.

    Raises:
        InvalidInput: an argument is invalid. Nothing has been written.
        CallerError: outside a transaction, the cluster has refused the start.
        WorldError: outside a transaction, the cluster does not answer, and is known not to read
            this outbox.
        ImproperlyConfigured: the database has no outbox.
    """
    start_row(outbox.Start.of(call, id, delay, if_running, if_closed), using, is_new_id=id is None)


async def astart(
    call: fa.Call,
    *,
    id: str | None = None,  # noqa: A002 - as in Client.start
    delay: float | timedelta | datetime | None = None,
    using: str | None = None,
    if_running: outbox.IfRunning | None = None,
    if_closed: outbox.IfClosed | None = None,
) -> None:
    """Like ``start``, for async views and steps."""
    refuse_in_workflow()
    await sync_to_async(start)(
        call, id=id, delay=delay, using=using, if_running=if_running, if_closed=if_closed
    )


@async_unsafe("send() would block the event loop: await asend()")
def send(message: fa.Message, *, using: str | None = None) -> None:
    """Deliver a message exactly once. Inside ``transaction.atomic``, it is delivered if and only if
    that commits. It arrives after the start of its run and after earlier messages to that run.

    This only inserts a row, so it also works while the cluster is down.

    Args:
        message: a signal, an answer to a promise or a cancellation, such as
            ``fa.Message.signal("order-1", Order.approve)``.
        using: as for ``start``.

    Raises:
        InvalidInput: ``message`` is not a message.
        ImproperlyConfigured: the database has no outbox.
    """
    values = outbox.Message.values_of(message)
    alias = routing.deciding_alias(using) or using
    alias = alias or next(iter(conf.load().databases), DEFAULT_DB_ALIAS)
    _insert(alias, "messages", values)


async def asend(message: fa.Message, *, using: str | None = None) -> None:
    """Like ``send``, for async views and steps."""
    refuse_in_workflow()
    await sync_to_async(send)(message, using=using)


@async_unsafe("enqueue() would block the event loop: await aenqueue()")
def enqueue_row(row: outbox.Start) -> None:
    """Insert the row of a task. If the outbox cannot take it now, start the task like any run."""
    databases = conf.load().databases
    is_read = True
    if databases and not (routing.deciding_alias(None) or under_test.is_testing()):
        # The database may be locked, read-only, unreachable or not migrated. If the row has been
        # committed after all, the relay finds the run that it describes.
        with suppress(Error, ImproperlyConfigured), _impatiently(connections[databases[0]]):
            seconds = direct_starts.PATIENCE_SECONDS
            connect = partial(clients.client_for_starts, seconds)
            is_read = destination.reaches_cluster(databases[0], connect, seconds)
            if is_read and not _prefers_direct_start(row):
                _insert(databases[0], "starts", asdict(row))
                return
    if not is_read:
        _start_without_outbox(row, databases[0])
        return
    try:
        start_row(row)
    except (fa.NotFound, fa.UnknownWorkflowType):
        if not databases:
            raise
        # The nodes still run a release without this queue, or without any tasks. The row waits for
        # the deploy.
        _insert(databases[0], "starts", asdict(row))


def _start_without_outbox(row: outbox.Start, alias: str) -> None:
    """Start a run directly, and raise if that fails, because no relay would deliver its row."""
    config = conf.load()
    try:
        client = clients.client_for_starts(outbox.seconds_of("timeout", config.timeout))
        if obstacle := _start(client, row):
            raise obstacle
    except fa.WorldError as error:
        error.add_note(
            f"The start cannot wait in the outbox of the database {alias!r}, because the cluster at"
            f" {config.connect} is not known to read that outbox. Check the option 'connect', and"
            " give each cluster its own database."
        )
        raise


def _prefers_direct_start(row: outbox.Start) -> bool:
    """True for a task in a serial queue, if the outbox is in SQLite.

    A connection that is in the middle of a query cannot write once the relay has written. The task
    could then neither follow its predecessors into the outbox, nor overtake them.
    """
    config = conf.load()
    if connections[config.databases[0]].vendor != "sqlite":
        return False
    place = row.decoded().place
    serial = [queue.name for queue in config.queues if queue.concurrency == 1]
    return place is not None and place.queue in serial


@contextmanager
def _impatiently(connection: Any) -> Iterator[None]:
    """Wait only briefly for SQLite's write lock, which a task may hold for as long as it runs."""
    if connection.vendor != "sqlite":
        yield
        return
    connection.ensure_connection()
    driver = connection.connection
    [(usual_ms,)] = driver.execute("PRAGMA busy_timeout")
    driver.execute(f"PRAGMA busy_timeout = {_LOCK_WAIT_MS}")
    try:
        yield
    finally:
        driver.execute(f"PRAGMA busy_timeout = {usual_ms}")


@async_unsafe("start() would block the event loop: await astart()")
def start_row(row: outbox.Start, using: str | None = None, *, is_new_id: bool = True) -> None:
    """Start the run of a row, or insert the row. See ``start``.

    With ``is_new_id``, the workflow id was just generated, so no waiting row can have it.
    """
    config = conf.load()
    # ``alias`` is set if the row must go to that database's outbox, as in an open transaction.
    # ``line_alias`` is the database that has earlier rows of the same line, if any.
    alias = routing.deciding_alias(using)
    line_alias = None
    if not (alias or under_test.is_testing()):
        aliases = [using] if using else config.databases
        if not is_new_id:
            alias = _alias_where(reading.has_rows_for, row.id, aliases)
        if not alias and (line := keys.line_in(row.key)):
            line_alias = _alias_where(reading.has_rows_in, line, aliases)
    unsent = row if alias else _send_directly(config, row, is_behind=bool(line_alias))
    if unsent is None:
        return
    alias = alias or line_alias or using or config.databases[0]
    is_free = not (routing.is_in_transaction(alias) or under_test.is_testing())
    if is_free and destination.is_known_as_unread(alias):
        _start_without_outbox(unsent, alias)
    else:
        _insert(alias, "starts", asdict(unsent))


def _insert(alias: str, table: outbox.Table, row: Mapping[str, Any]) -> None:
    """Add a row to the outbox. If its table does not exist yet, the error says what to do."""
    try:
        routing.tables_of(alias).add(table, row)
    except Error as error:
        if not _is_table_missing(error):
            raise
        connection = connections[alias]
        if connection.vendor == "sqlite":
            # The transaction is intact. If it stayed marked for rollback, the end of a migration
            # would raise a TransactionManagementError in place of this error.
            connection.needs_rollback = False
        raise type(error)(
            f"the database {alias!r} does not have flowactor's tables yet: run 'manage.py migrate'."
            " If this happens in one of your migrations, add"
            f" {_MIGRATION!r} to that migration's dependencies"
        ) from error


def _is_table_missing(error: Error) -> bool:
    """Recognize the error of PostgreSQL, MySQL or SQLite, which has no code for it."""
    cause = error.__cause__
    sql_state = getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None)
    return sql_state == "42P01" or error.args[:1] == (1146,) or "no such table" in str(error)


def _alias_where(
    has_rows: Callable[[outbox.Tables, str], bool], name: str, aliases: Iterable[str]
) -> str | None:
    """The first database that has waiting rows for this workflow id or line."""
    for alias in aliases:
        with suppress(Error, ImproperlyConfigured):  # a direct start needs no working outbox
            if has_rows(routing.tables_of(alias), name):
                return alias
    return None


def _send_directly(
    config: conf.Config, row: outbox.Start, *, is_behind: bool
) -> outbox.Start | None:
    """Try to start the run now. Return None on success, or the row to insert into the outbox.

    ``is_behind`` means that the outbox has earlier starts of the same line. A project without
    ``config.databases`` has no outbox to fall back on, so errors are raised there.
    """
    if under_test.is_testing():
        if config.databases:
            return row  # only a node on the test database will find the row
        if under_test.NODES:
            row.send(clients.get_client())
            return None
    client = clients.client_for_starts(direct_starts.PATIENCE_SECONDS)
    if not config.databases:
        if obstacle := _start(client, row):
            raise obstacle
        return None

    def send() -> bool:
        must_follow = is_behind and _keeps_order(client, row.decoded())
        return not must_follow and _start(client, row) is None

    return direct_starts.try_directly(row, config.connect, send)


def _keeps_order(client: fa.sync.Client, call: fa.Call) -> bool:
    """True if the order of the call's line matters. See ``outbox.ordering``."""
    # ``place`` is the call's queue and queue key. Only a call with a queue has a line.
    assert call.place is not None
    if call.place.key:
        return True
    try:
        return client.queues.describe(call.place.queue).queue.concurrency == 1
    except fa.Forbidden:  # an account with only some types cannot see queues, so the relay decides
        return True


def _start(client: fa.sync.Client, row: outbox.Start) -> fa.AlreadyExists | None:
    """Start the run as the relay does. Returns the reason if the row has to wait."""
    # The policies are ``if_running`` and ``if_closed``. ``obstacle`` returns an error if the run
    # that has the id keeps this row from starting.
    # The cluster remembers its reply to a start with policies, so that check must come first.
    if row.policies:
        with suppress(fa.NotFound):
            if obstacle := row.obstacle(client.get_handle(row.id).describe()):
                return obstacle
    run = row.send(client)
    # ``row.run_id`` is the id of the run that this row would create. Another run id means that the
    # cluster has answered with an existing run.
    if not row.policies and run.run_id != row.run_id:
        with suppress(fa.NotFound):
            return row.obstacle(run.describe())
    return None
