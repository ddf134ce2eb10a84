"""Lets ``pytest --crash-test`` see the effects of a step, and crash the step after each of them.

There is one observer for each library or protocol, and each has a function ``install``.

An observer gets the step's ``ObservedAttempt`` from ``current_attempt``, and reports each
``Effect`` to it. ``attempt.die()`` crashes the attempt without raising, and ``attempt.check()``
then raises ``Crash``. Code inside ``covered()`` is hidden from all observers.
"""

import sys
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Final

from flowactor.testing.crashes import hosts, patching, stopping
from flowactor.testing.crashes.effects import UNOBSERVED

_OBSERVERS: Final = (
    *("http_clients", "smtp", "redis", "fakes", "services"),
    *("sqlite", "aiosqlite", "psycopg", "psycopg2", "asyncpg", "sqlalchemy", "django"),
    *("files", "programs", "sockets", "threads", "engine"),
)
_NATIVE: Final = (
    *("MySQLdb", "confluent_kafka", "duckdb", "grpc", "oracledb", "pycurl", "pymssql", "pyodbc"),
    *("curl_cffi", "h5py", "lmdb", "mariadb", "polars", "pyarrow", "pylibmc", "uvloop", "zmq"),
    *("_dbm", "_gdbm", "adbc_driver_manager", "glide", "libsql", "plyvel", "pysqlite3"),
)
"""Libraries that write without Python's sockets and files."""


@cache
def install() -> None:
    """Observe for the rest of the process. Call this before the application is imported."""
    hosts.install()
    stopping.install()
    for name in _OBSERVERS:
        import_module(f"{__name__}.{name}").install()
    patching.activate()


def unobservable_libraries() -> Iterator[str]:
    """Warn of libraries whose effects would otherwise be missed silently."""
    yield from UNOBSERVED
    for name in _NATIVE:
        if name in sys.modules:
            yield f"{name} is imported, and its native code can write without being observed"
