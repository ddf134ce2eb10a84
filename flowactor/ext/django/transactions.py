"""Steps and starts that commit together with the project's own rows."""

import functools
import inspect
from collections.abc import Callable
from datetime import timedelta
from typing import Any, Final, ParamSpec, Protocol, TypeVar, overload

from asgiref.sync import sync_to_async
from attrs import evolve
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.utils.asyncio import async_unsafe

import flowactor as fa
from flowactor.ext import outbox, system
from flowactor.ext.django import conf, under_test
from flowactor.ext.django.tables import Tables
from flowactor.ext.once import Once, OnceCall

P = ParamSpec("P")
R = TypeVar("R")

_PATIENCE_SECONDS: Final = 2
"""How long a start outside a transaction waits for the cluster before it uses the outbox."""
_BYPASS_SECONDS: Final = 10
"""For this long afterwards, starts go straight to the outbox, so an outage slows few requests."""
_LAST_OUTAGE: Final[dict[str, float]] = {}
"""When a start last failed to reach the cluster, by its addresses."""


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
        tables = _tables(using)
        if not _is_in_step():
            with transaction.atomic(using):
                return function(*args, **kwargs)
        with transactional.call([_comparable(each) for each in args], kwargs) as call:
            return _transact(tables, call, functools.partial(function, *args, **kwargs))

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


def _comparable(argument: object) -> object:
    """A task's context is different in each run, so it does not count as an argument."""
    return None if type(argument).__module__.startswith("django.tasks.") else argument


def _is_in_step() -> bool:
    try:
        fa.step_info()
    except fa.WorkflowMisuse:
        return False
    return True


def _transact(tables: Tables, call: OnceCall, function: Callable[[], Any]) -> Any:
    with transaction.atomic(tables.alias, durable=True):
        if tables.claim(call):
            result = function()
            if transaction.get_rollback(tables.alias):
                raise fa.NonRetryableError(
                    f"step {call.step} returned, but its transaction is marked for rollback, so"
                    " nothing is committed. To catch a database error or to undo some writes, use"
                    " an inner transaction.atomic block"
                )
            tables.steps.filter(key=call.key).update(result=call.dump(result))
            return result
    return call.load(tables.steps.get(key=call.key).result)


def start(
    call: fa.Call,
    *,
    id: str,  # noqa: A002 - as in Client.start
    delay: float | timedelta | None = None,
    using: str | None = None,
) -> None:
    """Start a run. Inside ``transaction.atomic``, it starts if and only if that commits.

    In a transaction, this only inserts a row, from which a node starts the run. Outside one, it
    starts the run directly, and falls back to a row if the cluster does not answer. In Django's
    tests, it always inserts a row.

    Args:
        call: the workflow with its arguments and options, from ``fa.call``.
        id: the workflow id. As with ``Client.start``, the same id and input give one run.
        delay: the run begins no earlier than this long after the call.
        using: the database whose transaction decides. By default, it is the database with an open
            transaction, or the first of several in the order of the option ``databases``.

    Raises:
        InvalidInput: an argument is invalid. Nothing has been written.
        CallerError: outside a transaction, the cluster has refused the start.
        ImproperlyConfigured: the database has no outbox.
    """
    send(outbox.Start.of(call, id, delay), using)


async def astart(
    call: fa.Call,
    *,
    id: str,  # noqa: A002 - as in Client.start
    delay: float | timedelta | None = None,
    using: str | None = None,
) -> None:
    """Like ``start``, for async views and steps."""
    await sync_to_async(start)(call, id=id, delay=delay, using=using)


@async_unsafe("start() and enqueue() would block the event loop: await astart() or aenqueue()")
def send(row: outbox.Start, using: str | None = None) -> None:
    """Start the run of a row, or insert the row. See ``start``."""
    config = conf.load()
    if using is not None:
        _tables(using)
    candidates = (*config.databases, *connections) if using is None else (using,)
    alias = next(filter(_is_in_transaction, candidates), None)
    unsent = row if alias else _send_directly(config, row)
    if unsent is not None:
        _tables(alias or using or config.databases[0]).add_start(unsent)


def _is_in_transaction(alias: str) -> bool:
    connection = connections[alias]
    if connection.connection is None and not connection.in_atomic_block:
        return not connection.settings_dict["AUTOCOMMIT"]
    return connection.in_atomic_block or not connection.autocommit


def _send_directly(config: conf.Config, row: outbox.Start) -> outbox.Start | None:
    """Returns the row to insert if the outbox has to take over. If the start may have arrived after
    all, the row says so, which keeps the relay from starting a second run.
    """
    if under_test.is_testing():
        if config.databases:
            return row  # only a node on the test database will find the row
        if under_test.NODES:
            row.send(conf.get_client())
            return None
    since_outage = system.now() - _LAST_OUTAGE.get(config.connect, 0)
    if config.databases and 0 <= since_outage < _BYPASS_SECONDS:
        return row
    timeouts = dict.fromkeys(("connect_timeout", "request_timeout"), _PATIENCE_SECONDS)
    try:
        row.send(conf.connect(config.connect, config.tls, config.token, **timeouts))
    except fa.WorldError as error:
        if not config.databases:
            raise
        _LAST_OUTAGE[config.connect] = system.now()
        return evolve(row, attempted=row.created) if error.outcome_unknown else row
    return None


def _tables(alias: str) -> Tables:
    databases = conf.load().databases
    if alias in databases:
        return Tables(alias)
    if not databases:
        raise ImproperlyConfigured(
            f"transactions with flowactor need its tables: add {conf.PACKAGE!r} to INSTALLED_APPS,"
            " and run 'manage.py migrate'"
        )
    raise ImproperlyConfigured(
        f"flowactor cannot take part in a transaction on the database {alias!r}, because it has"
        f" tables only in: {', '.join(databases)}. Add the database to FLOWACTOR['databases'], and"
        " let your routers migrate the app 'flowactor' there"
    )
