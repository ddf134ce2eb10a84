"""Limits how long flowactor's own code waits for a database, so that a silent one costs seconds.

The statements of the application have no such limit, because any of them may be slow on purpose.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from flowactor._support.silent_sockets import DriverSocket
from flowactor.ext.libpq_settings import missing_connect_timeout

ANSWER_SECONDS: Final = 10
"""How long a database has to accept a connection, or to answer a statement that is always quick."""

_LONGER_SECONDS: Final[dict[object, float]] = {}
"""The limit for each function whose statements have been slow, by the function's code."""


@contextmanager
def limited_statements(driver: Any, function: Callable[..., Any]) -> Iterator[Callable[[], None]]:
    """Limit the wait for each statement that ``function`` sends to a driver's connection. The block
    gets a function to call before each statement.

    A statement that searches a huge backlog may need longer than the limit, and must not fail
    forever. So the next call of the same function gets twice the time of its slowest statement.

    Raises:
        ConnectionError: a statement got no answer in time. The connection is unusable.
    """
    code = getattr(function, "func", function).__code__  # a ``partial`` has ``func``
    seconds = max(ANSWER_SECONDS, _LONGER_SECONDS.get(code, 0))
    with DriverSocket(driver, seconds) as socket:
        try:
            yield lambda: socket.limit(seconds)
        except Exception as error:
            if socket.is_shut_down:
                raise ConnectionError(
                    f"the database did not answer within {seconds:.0f} s"
                ) from error
            raise
        finally:
            _LONGER_SECONDS[code] = min(2 * socket.longest_seconds, 6 * ANSWER_SECONDS)


def connect_in_time(
    connect: Callable[[dict[str, Any]], Any],
    driver_name: str,
    parameters: Mapping[str, Any],
    arguments: Sequence[Any] = (),
) -> Any:
    """Call ``connect`` with a driver's parameters, and add a timeout unless the user has set one.
    ``arguments`` are the positional arguments that ``connect`` will pass to the driver.
    """
    limits: dict[str, Any] = {}
    if driver_name == "asyncpg":
        limits = {"timeout": ANSWER_SECONDS}
    elif driver_name in ("psycopg", "psycopg2"):
        timeout = missing_connect_timeout(driver_name, arguments, parameters, ANSWER_SECONDS)
        limits = {} if timeout is None else {"connect_timeout": timeout}
    elif driver_name in ("mysqldb", "asyncmy", "aiomysql"):
        # mysqlclient prefers a timeout in its option file to this parameter.
        limits = {"connect_timeout": ANSWER_SECONDS}
    elif driver_name == "pymysql":
        # Its ``connect_timeout`` covers neither the server's greeting nor the TLS handshake. These
        # two timeouts do, but they must not apply to the application's statements.
        added = [name for name in ("read_timeout", "write_timeout") if name not in parameters]
        seconds = parameters.get("connect_timeout") or ANSWER_SECONDS
        driver = connect({**parameters, **dict.fromkeys(added, seconds)})
        for name in added:
            setattr(driver, f"_{name}", None)  # there is no public way to change it
        return driver
    return connect({**limits, **parameters})
