"""Passes a connection to PostgreSQL from one step to the next, since opening one costs more than a
small step does.

Here ``connection`` is always Django's ``DatabaseWrapper``, and ``driver`` is the psycopg connection
inside it. Only psycopg 3 has ``pgconn``. A *spare* is an idle ``Session`` that has been reset. A
*pooler* is a proxy such as PgBouncer.

Only the driver's connection is passed on. Each attempt gets a new object of Django, which sets the
time zone and the role and sends ``connection_created`` as usual. So nothing that is stored on that
object, such as a tenant, can leak. The session is reset when its step ends, which releases its
locks at once. If in doubt, it is closed, and so it is after an error (``session_errors``).

**Connections that are never passed on.** Behind a pooler, a reset could reach the session of
another client. MySQL has no statement that resets a session, and neither mysqlclient nor PyMySQL
offers ``COM_RESET_CONNECTION``. Only mysqlclient has ``change_user``, which logs in again.
"""

import math
import select
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from threading import Lock, Thread
from typing import Any, Final

from flowactor._support.lasting_settings import LASTING_SETTINGS
from flowactor._support.silent_sockets import DriverSocket
from flowactor._support.timed_queue import sleep
from flowactor.concurrency.gil.system import monotonic
from flowactor.limits import CONNECTIONS_IDLE_SECONDS, CONNECTIONS_MIN
from flowactor.orms.django.session_errors import has_failed, last_failure

_RESET_SETTINGS: Final = "RESET ALL; RESET ROLE"
_RESET_SESSION: Final = (
    f"SET SESSION AUTHORIZATION DEFAULT; {_RESET_SETTINGS}; CLOSE ALL; DEALLOCATE ALL; UNLISTEN *;"
    " SELECT pg_catalog.pg_advisory_unlock_all(); DISCARD TEMP; DISCARD SEQUENCES"
)
"""``DISCARD ALL`` without the cached plans. Unlike that statement, it can share a round trip."""
_DRIVER_STATE: Final = (
    *("cursor_factory", "isolation_level", "deferrable"),
    *("row_factory", "server_cursor_factory", "prepare_threshold", "read_only"),  # psycopg 3
    *("_notice_handlers", "_notify_handlers", "_notifies_backlog"),
    *("readonly", "notices", "notifies", "string_types", "binary_types"),  # psycopg 2
)
"""The attributes of the driver's connection that a step can change."""
_ANSWER_SECONDS: Final = 10
"""A connection that does not answer a check or a reset within this time has died silently."""
_UNCHECKED_SECONDS: Final = 0.1
"""A session that has answered its reset this recently is not checked again."""
_RUNNING: Final = 1  # PQTRANS_ACTIVE
_SUCCEEDED: Final = (1, 2)  # PGRES_COMMAND_OK and PGRES_TUPLES_OK
"""These are libpq's numbers for the status of a transaction and of a result."""


class Session:
    """A driver's connection, and the state in which Django's backend has created it.

    Attributes:
        settings: the parameters that it was opened with. It is reused only for equal ones.
        idle_since: when it was last reset. None while its first step is using it.
    """

    def __init__(self, connection: Any, driver: Any, settings: object) -> None:
        age = connection.settings_dict["CONN_MAX_AGE"]
        self.driver: Final = driver
        self.settings: Final = settings
        self.isolation_level: Final = getattr(connection, "isolation_level", None)
        self._alias: Final[str] = connection.alias
        self._opened_at: Final = monotonic()
        self._max_age: Final[float] = math.inf if age is None else age
        self.idle_since: float | None = None
        self._state: Final = {
            x: copy(getattr(driver, x)) for x in _DRIVER_STATE if hasattr(driver, x)
        }
        self._adapters: Final = getattr(driver, "adapters", None)
        # psycopg 2 can read only ISO dates, so it changes this setting when it connects.
        is_psycopg2 = not hasattr(driver, "pgconn")
        self._date_style: Final = driver.info.parameter_status("DateStyle") if is_psycopg2 else None
        self._restore()  # gives the first step a copy of the adapters, so the originals stay intact

    @property
    def has_expired(self) -> bool:
        """True if it has reached ``CONN_MAX_AGE``, or is older than its database's last error."""
        is_suspect = self._opened_at <= last_failure(self._alias)
        return is_suspect or monotonic() >= self._opened_at + self._max_age

    def reset(self, connection: Any) -> bool:
        """Undo all that a step has done with the connection. False if that is impossible."""
        driver = self.driver
        # ``_named_cursor_idx`` counts the server-side cursors of ``QuerySet.iterator``. The garbage
        # collector could close an unfinished iterator's cursor during another step. If Django
        # ever drops that private attribute, no session is reused.
        is_in_use = connection.in_atomic_block or getattr(connection, "_named_cursor_idx", True)
        if is_in_use or driver is not connection.connection or self.has_expired:
            return False
        with suppress(connection.Database.Error), DriverSocket(driver, _ANSWER_SECONDS):
            # A session that has been idle before has already passed the check for a pooler.
            if _end_transaction(driver) and (self.idle_since is not None or is_direct(driver)):
                self._restore()
                initial = {"TimeZone": connection.timezone_name, "DateStyle": self._date_style}
                is_reset = _reset(driver, _RESET_SESSION, **initial)
                self.idle_since = monotonic()
                return is_reset
        return False

    def _restore(self) -> None:
        """Restore the driver's Python attributes. Containers are refilled in place."""
        for name, value in self._state.items():
            if (current := getattr(self.driver, name)) == value:
                continue
            if isinstance(current, dict | list | deque):
                current.clear()
                (current.update if isinstance(current, dict) else current.extend)(value)
            else:
                setattr(self.driver, name, value)
        if self._adapters is not None:  # this copies them only when a step registers one
            self.driver._adapters = type(self._adapters)(self._adapters)  # noqa: SLF001

    def is_usable(self) -> bool:
        """Return False if the session has expired or the server has ended it.

        This is checked in advance, because a step that fails on a dead connection may have no
        retries.
        """
        if self.has_expired:
            return False
        with suppress(self.driver.Error):
            if monotonic() > (self.idle_since or 0) + _UNCHECKED_SECONDS:
                with DriverSocket(self.driver, _ANSWER_SECONDS):
                    return _execute(self.driver, "SELECT")
            # Save a round trip after recent use: the socket is readable if the server has closed
            # it.
            poll = select.poll()
            poll.register(self.driver.fileno(), select.POLLIN)
            return not poll.poll(0)
        return False


class Spares:
    """The idle sessions of one database. The one that was used last is taken first.

    Args:
        are_in_the_way: returns whether another process of the node is waiting for their room.
        on_close: called when sessions have been closed.
    """

    def __init__(
        self,
        are_in_the_way: Callable[[], bool] = lambda: False,
        on_close: Callable[[], None] = lambda: None,
    ) -> None:
        self._are_in_the_way: Final = are_in_the_way
        self._on_close: Final = on_close
        self.idle: Final[list[Session]] = []
        self._lock: Final = Lock()
        self._is_watched = False  # a thread is running ``_watch``

    def connect(self, connection: Any, connect: Callable[[Any], None]) -> Session | None:
        """Let Django connect, with a spare session if there is one. Returns the session if it may
        be passed on.
        """
        sessions = list[Session]()
        open_new = connection.get_new_connection

        def take_or_open(parameters: dict[str, Any]) -> Any:
            settings = (dict(parameters), dict(connection.settings_dict["OPTIONS"]))
            session = self._take(settings) or Session(connection, open_new(parameters), settings)
            connection.isolation_level = session.isolation_level
            sessions.append(session)
            return session.driver

        if connection.vendor != "postgresql" or connection.settings_dict["CONN_MAX_AGE"] == 0:
            connect(connection)
            return None
        # Override the method on this object only, for the duration of ``connect``.
        connection.get_new_connection = take_or_open
        try:
            connect(connection)
        finally:
            del connection.get_new_connection
        return sessions[0]

    def _take(self, settings: object) -> Session | None:
        """Return a usable spare with these settings, if any. Unsuitable spares on the way are
        closed.
        """
        while True:
            with self._lock:
                if not self.idle:
                    return None
                session = self.idle.pop()
            if session.settings == settings and session.is_usable():
                return session
            # Whatever has broken this connection may have left the others silent.
            is_broken = session.driver.closed
            session.driver.close()
            if is_broken:
                self.close()

    def add(self, session: Session) -> None:
        """Keep a session that has been reset."""
        with self._lock:
            self.idle.append(session)
            if not self._is_watched:
                with suppress(RuntimeError):  # no more threads, so the next session tries again
                    Thread(target=self._watch, name="flowactor connections", daemon=True).start()
                    self._is_watched = True

    def close(self) -> None:
        """Close all sessions."""
        with self._lock:
            while self.idle:
                self.idle.pop().driver.close()
        self._on_close()

    def _watch(self) -> None:
        """Close the sessions that have expired, that a burst has left behind, or are in the way."""
        while True:
            sleep(CONNECTIONS_IDLE_SECONDS)
            are_in_the_way = self._are_in_the_way()
            with self._lock:
                now = monotonic()
                for each in list(self.idle):
                    is_unused = now > (each.idle_since or 0) + CONNECTIONS_IDLE_SECONDS
                    is_surplus = is_unused and len(self.idle) > CONNECTIONS_MIN
                    if each.has_expired or is_surplus or are_in_the_way:
                        self.idle.remove(each)
                        with suppress(Exception):  # the others must still be closed
                            each.driver.close()
                self._on_close()
                if not self.idle:
                    self._is_watched = False
                    return


def reset_for_the_pool(connection: Any) -> None:
    """Reset a connection before it returns to Django's pool, which would pass its state on."""
    driver = connection.connection
    if has_failed(connection):
        driver.close()
        if drain := getattr(connection.pool, "drain", None):  # since psycopg_pool 3.3
            drain()
        return
    options = connection.settings_dict["OPTIONS"]
    # Django sets these only when the pool opens a connection.
    initial = {"TimeZone": connection.timezone_name, "role": options.get("assume_role")}
    with suppress(connection.Database.Error), DriverSocket(driver, _ANSWER_SECONDS):
        if _end_transaction(driver):
            statements = _RESET_SESSION if is_direct(driver) else _RESET_SETTINGS
            if _reset(driver, statements, **initial):
                return
    driver.close()  # the pool replaces it


def is_direct(driver: Any) -> bool:
    """True unless there is a pooler between a connection of psycopg and its server."""
    with driver.cursor() as cursor:
        cursor.execute(f"SELECT WHERE pg_catalog.pg_backend_pid() = {driver.info.backend_pid:d}")
        return bool(cursor.rowcount == 1)


def _end_transaction(driver: Any) -> bool:
    """Roll back, and turn on autocommit. Returns False if a statement is still running."""
    if (status := driver.info.transaction_status) == _RUNNING:
        return False
    # The status is 0 outside a transaction.
    if status or not driver.autocommit:
        driver.rollback()
        driver.autocommit = True
    return not driver.info.transaction_status  # psycopg 2 overlooks a plain BEGIN


def _reset(driver: Any, statements: str, **settings: str | None) -> bool:
    """Execute ``statements`` and apply the non-empty ``settings`` and the lasting ones, in one
    round trip. Return True on success.
    """
    # ``DEALLOCATE ALL`` deletes the prepared statements, so the driver must forget them too.
    if statements is _RESET_SESSION and hasattr(driver, "_prepared"):
        driver._prepared.clear()  # noqa: SLF001  # psycopg 3 lists what it has prepared
    for name, value in (settings | LASTING_SETTINGS.get(driver, {})).items():
        if value:
            statements += "; SET {} = '{}'".format(name, value.replace("'", "''"))
    return _execute(driver, statements)


def _execute(driver: Any, statements: str) -> bool:
    if hasattr(driver, "pgconn"):  # unlike a cursor of psycopg 3, this releases the GIL only once
        return driver.pgconn.exec_(statements.encode()).status in _SUCCEEDED
    with driver.cursor() as cursor:
        cursor.execute(statements)
    return True
