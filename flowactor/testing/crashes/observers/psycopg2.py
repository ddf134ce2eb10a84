"""Lets the crash test observe the SQL statements that are sent through psycopg2.

psycopg2's connection and cursor are C classes, whose methods cannot be patched. So ``connect`` is
replaced with a function that uses subclasses, combined with any factory that the user passes. The
subclasses hand each statement to ``sql.statements``, which has the logic that all drivers share.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, closing, nullcontext
from functools import cache, partial
from importlib import import_module
from typing import Any

from flowactor.testing.crashes.effects import Store, current_attempt
from flowactor.testing.crashes.hosts import HOSTS
from flowactor.testing.crashes.observers import postgres, sql
from flowactor.testing.crashes.patching import replace


def _query(db: Any, text: str) -> Any:
    """Execute SQL with the driver's own cursor class, which is not observed."""
    with closing(import_module("psycopg2.extensions").cursor(db)) as cursor:
        cursor.execute(text)
        return cursor.fetchall() if cursor.description else []


def _read(parameters: dict[str, Any]) -> dict[str, Any]:
    """Read all tables over a new connection. The timeout covers locks that the test still holds."""
    options = parameters | {"options": "-c lock_timeout=5s"}
    with closing(import_module("psycopg2").connect(**options)) as other:
        return postgres.read_tables(partial(_query, other))


def _store(db: Any, is_private: bool) -> Store:
    """Describe how to read the connection's database. If ``is_private``, the writes are in the
    test's open transaction, so only this connection can see them.
    """
    identity = postgres.identity(db.info.host, db.info.port, db.info.dbname)
    if is_private:
        return Store(
            identity, sql.DatabaseSnapshot(lambda: postgres.read_tables(partial(_query, db)))
        )
    return Store(identity, partial(_read, db.info.dsn_parameters | {"password": db.info.password}))


def _undo(db: Any, text: str) -> None:
    """Execute a rollback or a savepoint statement on behalf of the observer."""
    if text == "ROLLBACK":
        db.rollback()
    if db.info.transaction_status != 0:  # rollback() does nothing in autocommit mode
        _query(db, text)


def _observed(db: Any, text: Any) -> AbstractContextManager[None]:
    """A context manager around one statement. It does nothing outside an observed attempt."""
    if (attempt := current_attempt()) is None or db.closed:
        return nullcontext()
    if not isinstance(text, str):
        text = text.decode(errors="replace") if isinstance(text, bytes) else text.as_string(db)
    connection = sql.DriverConnection(
        raw=db,
        in_transaction=lambda: not db.closed and db.info.transaction_status != 0,  # 0 is idle
        autocommits=lambda _: db.autocommit and not db.is_in_block,
        undo=partial(_undo, db),
        store=partial(_store, db),
    )
    return sql.statements(attempt, connection, text)


@cache
def _connection_class() -> type:
    """Build the observing subclasses. This happens on first use, because psycopg2 is optional."""
    extensions: Any = import_module("psycopg2.extensions")

    def executing(name: str, text_of: Callable[..., Any]) -> Callable[..., Any]:
        def method(self: Any, *args: Any, **kwargs: Any) -> Any:
            with _observed(self.connection, text_of(*args, **kwargs)):
                return getattr(super(cursor, self), name)(*args, **kwargs)

        return method

    # For each method of a cursor, a function that derives the SQL from its arguments.
    texts: dict[str, Callable[..., Any]] = {
        "execute": lambda query, *_, **__: query,
        "executemany": lambda query, *_, **__: query,
        "copy_expert": lambda sql, *_, **__: sql,
        "copy_from": lambda file, table, *_, **__: f"COPY {table} FROM STDIN",  # noqa: ARG005
        "callproc": lambda procname, *_, **__: f"CALL {procname}",
    }
    methods = {name: executing(name, text_of) for name, text_of in texts.items()}
    cursor: Any = type("cursor", (extensions.cursor,), methods)

    class Connection(extensions.connection):  # type: ignore[misc]
        is_in_block = False  # ``with connection`` begins a transaction even in autocommit mode

        def cursor(
            self, name: Any = None, cursor_factory: Any = None, *args: Any, **kw: Any
        ) -> Any:
            if not self.closed:  # libpq connects without Python's sockets
                HOSTS.contact(self.info.host)  # refuses a remote server while a test is repeated
            factory = cursor_factory or self.cursor_factory
            has_users_subclass = type(self).__bases__ != (extensions.connection,)
            if factory is None and has_users_subclass:
                with closing(super().cursor()) as usual:  # as chosen by the user's own subclass
                    factory = type(usual)
            kw["cursor_factory"] = sql.mixed(cursor, factory or extensions.cursor)
            return super().cursor(name, *args, **kw)

        def commit(self) -> None:
            with _observed(self, "COMMIT"):
                super().commit()

        def rollback(self) -> None:
            with _observed(self, "ROLLBACK"):
                super().rollback()

        def __enter__(self) -> Any:
            self.is_in_block = True
            return super().__enter__()

        def __exit__(self, *args: object) -> Any:
            try:
                return super().__exit__(*args)
            finally:
                self.is_in_block = False

    return Connection


def _connecting(connect: Callable[..., Any]) -> Callable[..., Any]:
    def observed(dsn: Any = None, connection_factory: Any = None, *args: Any, **kw: Any) -> Any:
        ours = _connection_class()
        return connect(dsn, sql.mixed(ours, connection_factory or ours), *args, **kw)

    return observed


def install() -> None:
    """Register the patches."""
    replace("psycopg2:connect", _connecting)
