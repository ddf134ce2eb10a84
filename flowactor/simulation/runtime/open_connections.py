"""Recognizes calls that use a connection or a thread that existed before the simulation.

The sandbox refuses to open one. But a pool that an earlier test has warmed up opens nothing, and
database drivers written in C do not use Python's sockets. So ``body_watch`` asks this module about
each call that user code makes, directly or through a library.
"""

import socket
import sqlite3
from types import FrameType
from typing import Any, Final

from flowactor._support.stack_frames import top_package
from flowactor.simulation.runtime.sandbox import DATABASE, NETWORK, THREAD, Cure

PYTHON_ENTRIES: Final[dict[str, tuple[frozenset[str], Cure]]] = {
    module: (frozenset(names.split()), cure)
    for module, names, cure in (
        ("psycopg.connection", "connect wait", DATABASE),
        ("psycopg.connection_async", "connect wait", DATABASE),
        ("psycopg2", "connect", DATABASE),
        ("asyncpg.connection", "connect _check_open", DATABASE),
        ("aiosqlite.core", "_execute", DATABASE),
        ("oracledb.cursor", "execute executemany callproc callfunc", DATABASE),
        ("ssl", "send sendall write", NETWORK),
        ("trio._socket", "_nonblocking_helper", NETWORK),
        ("grpc._channel", "__call__ with_call future", NETWORK),
        ("concurrent.futures.thread", "submit", THREAD),
        ("concurrent.futures.process", "submit", THREAD),
        ("multiprocessing.connection", "send send_bytes", THREAD),
    )
}
"""By module, the Python functions through which every request of a library passes."""
TARGETS: Final = {DATABASE: "a database", NETWORK: "a server", THREAD: "another thread or process"}
"""The systems that those functions reach, for messages. Their own names are private."""

_SENDS: Final = frozenset({"send", "sendall", "sendto", "sendmsg"})
_QUERIES: Final = frozenset(
    {"execute", "executemany", "executescript", "callproc", "commit", "query", "blobopen"}
    | {"copy_from", "copy_expert"}
)
C_METHODS: Final = _SENDS | _QUERIES
"""The names of the methods, written in C, that ``use_of`` has to look at."""

_OWN_SOCKETS: Final = "trio._core._wakeup_socketpair"


def use_of(method: Any, caller: FrameType) -> tuple[str, Cure] | None:
    """If a C method in ``C_METHODS`` reaches the outside world, return its name and the remedy."""
    owner = getattr(method, "__self__", None)
    name = method.__name__
    if name in _SENDS:
        is_socket = isinstance(owner, socket.socket)
        if is_socket and caller.f_globals.get("__name__") != _OWN_SOCKETS:
            return f"socket.{name} on an open connection", NETWORK
        return None
    # The connections and cursors of all drivers that follow the DB-API (PEP 249) look alike.
    is_database = hasattr(type(owner), "cursor") or hasattr(type(owner), "fetchone")
    if not is_database or top_package(caller) == "flowactor" or _is_in_memory(owner):
        return None
    return f"{type(owner).__name__}.{name} on an open database connection", DATABASE


def _is_in_memory(owner: Any) -> bool:
    """True for an SQLite database without a file, which is a fake and not the outside world."""
    connection = getattr(owner, "connection", owner)
    if not isinstance(connection, sqlite3.Connection):
        return type(connection).__module__ == "apsw" and not connection.filename
    try:
        cursor = sqlite3.Cursor(connection)  # has no row factory
        # The third column is the path of the database's file.
        return not any(row[2] for row in cursor.execute("PRAGMA database_list").fetchall())
    except sqlite3.ProgrammingError:
        return True  # it is closed or belongs to another thread, so the call itself will fail
