"""Remembers when a database last answered a step with an error that a new connection might avoid.

A session can answer every health check and still be useless, for example if it leads to a server
that a failover has made read-only. The sessions that were opened beside it probably share its fate.
So after such an error, no session that was opened before it is passed on.

Every error counts, unless it is known to depend only on the data. Django's ``errors_occurred``
cannot serve here, because the rollback that follows an error clears it.
"""

import math
from collections.abc import Callable
from typing import Any, Final

from flowactor._support.database_facts import depends_on_data
from flowactor.concurrency.gil.system import monotonic

_FAILED_AT: Final[dict[str, float]] = {}
"""By the alias of the database."""


def last_failure(alias: str) -> float:
    """The monotonic time of the last error that may have been the fault of its session."""
    return _FAILED_AT.get(alias, -math.inf)


def has_failed(connection: Any) -> bool:
    """True if this connection object of Django has had such an error."""
    return hasattr(connection, "flowactor_has_failed")


def note_error(connection: Any, error: BaseException | None) -> None:
    """Take note if ``error`` comes from the connection's driver, and may be the session's fault."""
    if isinstance(error, connection.Database.Error) and not depends_on_data(error):
        _FAILED_AT[connection.alias] = monotonic()
        connection.flowactor_has_failed = True


def watch_errors(connection: Any) -> None:
    """Call ``note_error`` for all errors that Django sees on this connection object."""
    if not isinstance(connection.wrap_database_errors, _NotingErrors):
        connection.wrap_database_errors = _NotingErrors(connection)


class _NotingErrors:
    """Stands in for Django's ``DatabaseErrorWrapper``, which surrounds each call of the driver."""

    def __init__(self, connection: Any) -> None:
        self._connection: Final = connection
        self._usual: Final = connection.wrap_database_errors

    def __enter__(self) -> None:
        self._usual.__enter__()

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            note_error(self._connection, error)
        self._usual.__exit__(kind, error, traceback)

    def __call__(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            with self:
                return function(*args, **kwargs)

        return call
