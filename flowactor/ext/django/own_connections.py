"""Applies ``ext.time_limits`` to a connection of Django, while flowactor's own code uses it."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from flowactor._support.silent_sockets import DriverSocket
from flowactor.ext import time_limits

_MYSQL_IS_LOST: Final = (2006, 2013)
"""The error numbers for "server has gone away" and "lost connection"."""


@contextmanager
def connecting_in_time(connection: Any) -> Iterator[None]:
    """Connect, and limit the wait for the server if Django has to connect again in this block."""
    if connection.vendor == "sqlite" or "connect" in vars(connection):
        connection.ensure_connection()
        yield
        return

    def connect() -> None:
        def open_in_time(parameters: dict[str, Any]) -> Any:
            driver = time_limits.connect_in_time(open_new, driver_name, parameters)
            # Django sends its settings next.
            set_up.enter_context(DriverSocket(driver, time_limits.ANSWER_SECONDS))
            return driver

        open_new = connection.get_new_connection
        driver_name = connection.Database.__name__.lower()
        with ExitStack() as set_up, _overridden(connection, "get_new_connection", open_in_time):
            usual_connect()

    usual_connect = connection.connect
    with _overridden(connection, "connect", connect):
        connection.ensure_connection()
        yield


@contextmanager
def _overridden(connection: Any, name: str, method: Callable[..., Any]) -> Iterator[None]:
    """Replace a method of this one object."""
    setattr(connection, name, method)
    try:
        yield
    finally:
        vars(connection).pop(name, None)


@contextmanager
def limited(connection: Any, function: Callable[..., Any]) -> Iterator[None]:
    """Connect, and limit the wait for each statement that ``function`` sends in this block.

    Raises:
        ConnectionError: as for ``time_limits.limited_statements``.
    """

    def execute_in_time(execute: Callable[..., Any], *arguments: object) -> Any:
        restart_limit()
        return execute(*arguments)

    with connecting_in_time(connection):
        driver = connection.connection
        try:
            with (
                time_limits.limited_statements(driver, function) as restart_limit,
                connection.execute_wrapper(execute_in_time),
            ):
                yield
        except ConnectionError:
            drain_pool(connection)
            raise


def drain_pool(connection: Any) -> None:
    """Let Django's pool replace its connections after one was lost, as the others may be silent."""
    if drain := getattr(getattr(connection, "pool", None), "drain", None):  # since psycopg_pool 3.3
        drain()


def is_lost(driver: Any, error: Exception) -> bool:
    """True if a driver's connection has ended with this error, or is None for lack of one."""
    if hasattr(driver, "open"):  # mysqlclient does not notice by itself, unlike PyMySQL
        return not driver.open or next(iter(error.args), None) in _MYSQL_IS_LOST
    return driver is None or bool(getattr(driver, "closed", False))
