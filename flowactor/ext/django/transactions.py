"""Steps that commit together with the project's own rows."""

import functools
import inspect
from collections.abc import Callable
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from django.db import DEFAULT_DB_ALIAS, IntegrityError, transaction

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.django import routing
from flowactor.ext.django.tables import Tables
from flowactor.ext.once import Once, OnceCall

P = ParamSpec("P")
R = TypeVar("R")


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
        tables = routing.tables_of(using)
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
        if _claim(tables, call):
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


def _claim(tables: Tables, call: OnceCall) -> bool:
    """Insert the row of a step. Returns False if an earlier attempt has committed it."""
    ids = {"workflow_id": call.workflow_id, "run_id": call.run_id}
    try:
        with transaction.atomic(tables.alias):
            tables.steps.create(**ids, key=call.key, step=call.step, at=system.now())
    except IntegrityError:
        tables.steps.filter(key=call.key).exclude(workflow_id=call.workflow_id).update(**ids)
        return False
    return True
