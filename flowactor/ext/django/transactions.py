"""Steps that commit together with the project's own rows.

One transaction inserts a row with the step's key (``_claim``), calls the function, and writes the
result to that row (``_store``). If the key exists, an earlier attempt has committed, and its result
is returned instead. ``at_home`` directs queries to flowactor's schema, whichever tenant is
selected. ``WatchedAttempt`` deals with lost processes and connections.
"""

import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Any, Final, ParamSpec, Protocol, TypeVar, overload

from django.db import DEFAULT_DB_ALIAS, Error, IntegrityError, connections, transaction

import flowactor as fa
from flowactor._support.timed_queue import sleep
from flowactor.ext import databases, system
from flowactor.ext.django import own_connections, routing
from flowactor.ext.django.schemas import at_home, home_prefix, raw_query
from flowactor.ext.django.tables import Tables
from flowactor.ext.lost_attempts import WatchedAttempt
from flowactor.ext.once import Once, OnceCall
from flowactor.ext.server_sessions import Sessions
from flowactor.extending import mark_transactional

P = ParamSpec("P")
R = TypeVar("R")

_BLOCKED: Final = object()


class _Decorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Callable[P, R]: ...


@overload
def once(function: Callable[P, R], /) -> Callable[P, R]: ...
@overload
def once(*, using: str = DEFAULT_DB_ALIAS) -> _Decorator: ...
def once(function: Callable[..., Any] | None = None, /, *, using: str = DEFAULT_DB_ALIAS) -> Any:
    """Make the writes of a step or a task take effect exactly once. Put this below ``@fa.step`` or
    ``@task``.

    The function runs in a transaction, which also stores its result. A later attempt returns that
    result without calling the function. Outside a step, for example in a unit test, the decorator
    is the same as ``transaction.atomic``.

    If a callback of ``transaction.on_commit`` raises an exception, the step fails without a retry.

    Args:
        function: a plain function, when used without parentheses.
        using: the alias of the database. Writes to other databases are not covered.

    Raises:
        ConfigurationError: ``function`` is async, or is already a step or a task.
    """
    if function is None:
        return functools.partial(once, using=using)
    _check_function(function)
    transactional = Once(function)

    @functools.wraps(function)
    def call_once(*args: Any, **kwargs: Any) -> Any:
        tables = routing.tables_of(using)
        if not _is_in_step():
            with transaction.atomic(using):
                return function(*args, **kwargs)
        with transactional.call([_comparable(each) for each in args], kwargs) as call:
            return _transact(tables, call, functools.partial(function, *args, **kwargs))

    mark_transactional(call_once)
    return call_once


def _check_function(function: Any) -> None:
    if not inspect.isroutine(function):
        raise fa.ConfigurationError(
            f"once got {function!r:.80}: put @once directly above the function, and @fa.step or"
            " @task above that. To choose a database, write @once(using=alias)"
        )
    if inspect.iscoroutinefunction(inspect.unwrap(function)):
        raise fa.ConfigurationError(
            f"@once needs a plain function, because Django has no async transactions: write 'def"
            f" {function.__name__}'"
        )


_TASKS: Final = ("django.tasks.", "django_tasks.")


def _comparable(argument: object) -> object:
    """A task's context is different in each run, so it does not count as an argument."""
    return None if type(argument).__module__.startswith(_TASKS) else argument


def _is_in_step() -> bool:
    try:
        fa.step_info()
    except fa.WorkflowMisuse:
        return False
    return True


def _transact(tables: Tables, call: OnceCall, function: Callable[[], Any]) -> Any:
    """Run the function and commit its result, or load the result of an earlier attempt."""
    connection = connections[tables.alias]
    # A connection that the step has already used may have settings that the function needs.
    may_disconnect = connection.connection is None
    with WatchedAttempt(call, tables.alias, tables.call_on_new_connection) as attempt:
        while (result := _try_once(tables, call, function, attempt)) is _BLOCKED:
            with attempt.asking():
                tables.call(attempt.ask)
            if may_disconnect:  # there may be more waiting attempts than connections
                connection.close()
            sleep(attempt.next_pause_seconds())
        return result


def _try_once(
    tables: Tables, call: OnceCall, function: Callable[[], Any], attempt: WatchedAttempt
) -> Any:
    """Connect, and call ``_commit``. Errors of flowactor's own statements do not count."""
    connection = connections[tables.alias]
    is_in_test_case = connection.in_atomic_block
    driver = None
    try:
        in_time = own_connections.connecting_in_time(connection)
        with in_time if attempt.has_time_limits else nullcontext():
            connection.ensure_connection()
            driver = connection.connection
            attempt.begin(driver)
            sessions = Tables(tables.alias, is_in_test_case=is_in_test_case).sessions
            try:
                return _commit(tables, call, function, attempt, sessions)
            finally:
                if connection.connection is driver:  # Django replaces a broken connection
                    with suppress(Error):  # it is broken, and the mark ends with its session
                        attempt.release_mark(sessions)
    except Error as error:
        is_lost = connection.vendor != "sqlite" and own_connections.is_lost(driver, error)
        if not is_in_test_case:  # whose transaction would stay broken
            attempt.explain(error, is_lost=is_lost)
        if is_lost and driver is not None:
            own_connections.drain_pool(connection)
        raise


def _commit(
    tables: Tables,
    call: OnceCall,
    function: Callable[[], Any],
    attempt: WatchedAttempt,
    sessions: Sessions,
) -> Any:
    """Return the step's result, or ``_BLOCKED`` if an earlier attempt is still in a transaction."""
    alias = tables.alias
    connection = connections[alias]
    is_in_test_case = connection.in_atomic_block
    is_committed = False

    def note_commit() -> None:
        """This is the first callback after the commit, so any later error comes from a callback."""
        nonlocal is_committed
        is_committed = True
        attempt.note_commit()

    is_mysql = connection.vendor == "mysql"
    try:
        with _real_transaction(alias):
            home = connection.settings_dict["NAME"] if is_mysql else home_prefix(connection)
            if not attempt.take_mark(sessions, home):
                return _BLOCKED
            with _durably(connection, attempt.session):
                if _claim(tables, call):
                    if not is_in_test_case:  # which never commits, and may count the callbacks
                        transaction.on_commit(note_commit, alias)
                    with attempt.running():
                        result = function()
                    attempt.expect_answer()
                    _store(tables, call, result)
                    return result
    except Exception as error:
        if is_committed:
            raise call.callback_error(error) from error
        raise
    # The claim has failed, so an earlier attempt has committed the result.
    with at_home(alias):
        return call.load(tables.steps.get(key=call.key).result)


@contextmanager
def _real_transaction(alias: str) -> Iterator[None]:
    """Like ``atomic``, but it also commits if autocommit is off, where ``atomic`` only makes a
    savepoint. Django calls the callbacks of ``on_commit`` when autocommit is turned on.
    """
    connection = connections[alias]
    is_manual = not connection.in_atomic_block and not connection.get_autocommit()
    connection.ensure_connection()
    is_sqlite = connection.vendor == "sqlite"
    with databases.syncing_sqlite(connection.connection) if is_sqlite else nullcontext():
        # Django's ``durable`` refuses an enclosing ``atomic`` block. It has no effect on syncing.
        with transaction.atomic(alias, durable=True):
            yield
        if is_manual:
            try:
                connection.commit()
            except Error:
                connection.rollback()  # this drops the callbacks
                raise
    if is_manual:
        try:
            connection.set_autocommit(True)
        finally:
            connection.set_autocommit(False)


@contextmanager
def _durably(connection: Any, session: int | None) -> Iterator[None]:
    """On PostgreSQL, make the commit durable. Behind a pooler, also undo the settings of the block.
    Otherwise they stay for the callbacks of ``on_commit``, until the step closes its connection.
    ``session`` is the id of the server's process, if that is known already.
    """
    if connection.vendor != "postgresql":
        yield
        return
    query = functools.partial(raw_query, connection)
    # A pooler gives the driver a made-up process id, so equal ids mean a direct connection.
    session = session or query("SELECT pg_backend_pid()")[0][0]
    if session == connection.connection.info.backend_pid:
        yield
        query(databases.COMMIT_DURABLY)
        return

    def notice(execute: Callable[..., Any], statement: Any, parameters: Any, *rest: Any) -> Any:
        """Show each statement to ``settings``, which tracks the session settings to undo."""
        render = getattr(statement, "as_string", None)  # for the objects of ``psycopg.sql``
        settings.notice(render(connection.connection) if render else str(statement), parameters)
        return execute(statement, parameters, *rest)

    settings = databases.SessionSettings(query)
    settings.remember()
    with connection.execute_wrapper(notice):
        yield
    settings.undo()
    if hasattr(connection, "search_path_set_schemas"):  # django-tenants must select it again
        connection.search_path_set_schemas = None


def _row_of(call: OnceCall) -> dict[str, Any]:
    ids = {"workflow_id": call.workflow_id, "run_id": call.run_id}
    return {**ids, "key": call.key, "step": call.step, "at": system.now()}


def _claim(tables: Tables, call: OnceCall) -> bool:
    """Insert the row of a step. Returns False if an earlier attempt has committed it."""
    with at_home(tables.alias):
        try:
            with transaction.atomic(tables.alias):
                tables.steps.create(**_row_of(call))
        except IntegrityError:
            existing = tables.steps.filter(key=call.key)
            # A fork with another id takes over the row, so that pruning sees it is still needed.
            if call.workflow_id not in existing.values_list("workflow_id", flat=True):
                existing.update(workflow_id=call.workflow_id, run_id=call.run_id)
            return False
    return True


def _store(tables: Tables, call: OnceCall, result: object) -> None:
    """Write the result to the claimed row. Fail if the transaction can no longer commit it."""
    if transaction.get_rollback(tables.alias):
        raise fa.NonRetryableError(
            f"step {call.step} returned, but its transaction is marked for rollback, so"
            " nothing is committed. To catch a database error or to undo some writes, use"
            " an inner transaction.atomic block"
        )
    data = call.dump(result)
    steps = tables.steps
    with at_home(tables.alias):
        if connections[tables.alias].vendor == "postgresql":
            # An update would read the table, which makes concurrent steps conflict at SERIALIZABLE.
            row = steps.model(**_row_of(call), result=data)
            steps.bulk_create(
                [row], update_conflicts=True, update_fields=["result"], unique_fields=["key"]
            )
        elif not steps.filter(key=call.key).update(result=data):
            raise fa.NonRetryableError(
                f"step {call.step} returned, but the database has rolled back its transaction, so"
                " nothing is committed. Do not catch the error of a deadlock inside the step"
            )
