"""What both integrations must know about each kind of database.

The integrations are Django and SQLAlchemy. A ``once`` step commits its writes and its result in one
transaction.

**MySQL and MariaDB.** InnoDB locks every row that an UPDATE or a DELETE looks at, and scans a small
table even if it is given primary keys. It would then wait for the uncommitted rows of other
transactions. So the relay reads without locks at READ COMMITTED, forces the index in an UPDATE, and
deletes one row at a time: a DELETE takes a hint only in its form for joins, where MariaDB may still
scan the whole index. Ids are compared as bytes in each query, which works with any collation. Even
``utf8mb4_bin`` ignores trailing spaces, and the two servers share no collation that does not.

**PostgreSQL.** A pooler such as PgBouncer gives the server's session to another client as soon as
a transaction ends. So whatever a step has set must be undone before its commit.
"""

import logging
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, Literal, NamedTuple

Query = Callable[[str], Sequence[Sequence[Any]]]
"""Executes a statement without parameters, and returns its rows, if it has any."""

MYSQL: Final = ("mysql", "mariadb")
READ_COMMITTED: Final = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"
"""For MySQL's next transaction. At SERIALIZABLE, a plain SELECT would wait for locks too."""
COMMIT_DURABLY: Final = (
    "SELECT set_config('synchronous_commit', 'on', true)"
    " WHERE current_setting('synchronous_commit') = 'off'"
)
"""For PostgreSQL's current transaction. Every other setting already waits for the disk."""
CLOCKS: Final = {
    "postgresql": "date_part('epoch', clock_timestamp())",
    **dict.fromkeys(MYSQL, "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) / 1e6"),
}
"""The server's time in seconds since 1970. It orders the rows of writers whose clocks differ,
without a lock or a read in their transactions. The writers of SQLite share one machine's clock.
"""

_TESTED: Final = ("postgresql", "sqlite", *MYSQL)
_LOOK_ALIKE: Final = re.compile("TiDB|Vitess|OceanBase|CockroachDB|-YB-|Redshift")
_CHECKED: Final[dict[str, "Server"]] = {}
_UPDATE: Final = re.compile(r"UPDATE (?:\S+\.)?`?flowactor_(\w+)`? ")
_LASTING_SETTING: Final = re.compile(
    r"(?:^|;|\*/|\bBEGIN\b)\s*(?:SET\s+(?!\s|LOCAL\b|TRANSACTION\b|CONSTRAINTS\b)(?:SESSION\s+)?"
    r"|RESET\s+|USE\s+)([\w.\"]*)|\bset_config\s*\((?![^()]*,\s*true\s*\))\s*'?([\w.]*)",
    re.IGNORECASE,
)
"""A statement whose effect may outlast the transaction, with the name of its setting. PostgreSQL
cannot list custom settings, so they are found only in this way.
"""
_ALIASES: Final = {"time": "timezone", "authorization": "session_authorization"}
_TENANT_SETTINGS: Final = ("role", "search_path")
"""The usual ways to select a tenant. They are compared, since a stored function may change them."""
_SQLITE_FULL: Final = 2


class Server(NamedTuple):
    """What flowactor can do with the sessions of a database (see ``server_sessions``).

    Attributes:
        kind: empty for SQLite, which has no sessions, and for servers that were never tested.
        has_marks: the user may take advisory locks, and all other sessions can see them.
    """

    kind: Literal["postgresql", "mysql", ""] = ""
    has_marks: bool = False


def warn_if_untested(kind: str, name: str) -> None:
    """Log a warning unless ``kind`` is the dialect or vendor of a database that is tested."""
    if kind not in _TESTED:
        _warn(
            f"the database {name} is {kind}, which flowactor has never been tested with. The outbox"
            " and once may fail there, or may not keep their guarantees. The tested databases are"
            " PostgreSQL, MySQL, MariaDB and SQLite"
        )


def check_server(kind: str, name: str, query: Query) -> Server:
    """Describe a server, and warn about what only the server can tell. Each process asks once for
    each ``name``.
    """
    if kind not in ("postgresql", *MYSQL):
        return Server()
    if name not in _CHECKED:
        ((version,),) = query("SELECT version()")
        if _LOOK_ALIKE.search(version):
            warn_if_untested(version, name)
            _CHECKED[name] = Server()
        else:
            _CHECKED[name] = _check_mysql(name, query) if kind in MYSQL else _check_postgres(query)
    return _CHECKED[name]


def _check_postgres(query: Query) -> Server:
    ((may_lock,),) = query(
        "SELECT has_function_privilege('pg_try_advisory_xact_lock(bigint)', 'EXECUTE')"
        " AND has_function_privilege('pg_try_advisory_xact_lock_shared(bigint)', 'EXECUTE')"
    )
    return Server("postgresql", has_marks=may_lock)


def _check_mysql(name: str, query: Query) -> Server:
    ((flush,),) = query("SELECT @@innodb_flush_log_at_trx_commit")
    if flush in (0, 2):
        _warn(
            f"the database {name} has innodb_flush_log_at_trx_commit={flush}, so a crash can"
            " lose the writes of a once step that flowactor has recorded as complete. Set it"
            " to 1, because a transaction cannot override it"
        )
    # Each server of a Galera cluster has its own sessions and named locks.
    is_galera = any(value == "ON" for _, value in query("SHOW VARIABLES LIKE 'wsrep_on'"))
    return Server("mysql", has_marks=not is_galera)


def _warn(text: str) -> None:
    logging.getLogger("flowactor").warning("%s", text)


def can_use_id_index(comparison: str, given: object) -> bool:
    """For MySQL, where comparing ids as bytes bypasses their index: True if a condition can also be
    applied in the column's own collation, which matches at least the same rows. The ids must be
    ASCII, because other characters are an error if an old table's character set lacks them.
    """
    ids = given if isinstance(given, list) else [given]
    return comparison in ("exact", "in") and all(isinstance(x, str) and x.isascii() for x in ids)


def subquery_hint(dialect: str, comparison: str) -> str:
    """Return the text that follows the ``SELECT`` of a subquery. Without it, MySQL turns ``NOT IN``
    into an antijoin, for which it reads the whole table even if an index would find the rows.
    """
    return "/*+ NO_SEMIJOIN() */ " if dialect == "mysql" and comparison == "not in" else ""


def with_forced_index(statement: str, index_of_messages: str) -> str:
    """Make an UPDATE for MySQL find its rows by their ``key``."""
    found = _UPDATE.match(statement)
    if found is None:
        return statement
    update_clause, table_suffix = found[0], found[1]
    index = index_of_messages if table_suffix.startswith("message") else "PRIMARY"
    return f"{update_clause}FORCE INDEX ({index}) {statement[found.end() :]}"


@contextmanager
def syncing_sqlite(driver: Any) -> Iterator[None]:
    """Let a connection to SQLite sync each commit during this block. That can only be changed
    outside a transaction, so a connection that is always in one keeps its setting.
    """

    def pragma(value: str = "") -> Any:
        cursor = driver.cursor()
        try:
            cursor.execute(f"PRAGMA synchronous{value}")
            return cursor.fetchone()
        finally:
            cursor.close()

    if (level := pragma()[0]) >= _SQLITE_FULL:
        yield
        return
    with suppress(Exception):  # each driver has its own errors
        pragma(f" = {_SQLITE_FULL}")
    try:
        yield
    finally:
        with suppress(Exception):
            pragma(f" = {level}")


class SessionSettings:
    """The settings that a step changes in its session.

    Attributes:
        is_changed: the step has changed a setting for longer than its transaction.
    """

    def __init__(self, query: Query) -> None:
        self.is_changed = False
        self._query: Final = query
        # The value to restore for each setting. None stands for its default.
        self._before: dict[str, str | None] = {}

    def remember(self) -> None:
        """For PostgreSQL: call this in the transaction, before the step's function."""
        self._before = self._read(_TENANT_SETTINGS)

    def notice(self, statement: str, parameters: object) -> None:
        """Note the settings that a statement may change beyond its transaction. Call this for each
        statement of the step.
        """
        for found in _LASTING_SETTING.finditer(statement):
            self.is_changed = True
            # Group 1 is the name after SET, RESET or USE, and group 2 the name in set_config.
            names = [(found[1] or found[2] or "").replace('"', "")]
            if not names[0]:  # the name is a parameter
                given = parameters.values() if isinstance(parameters, Mapping) else parameters
                values: Any = given or ()
                names = [
                    x for x in values if isinstance(x, str) and re.fullmatch(r"\w+\.[\w.]+", x)
                ]
            for name in map(str.lower, names):
                self._before.setdefault(_ALIASES.get(name, name), None)

    def have_changed(self) -> bool:
        """For PostgreSQL: True if the session has another tenant than before the step."""
        return any(self._before[name] != x for name, x in self._read(_TENANT_SETTINGS).items())

    def undo(self) -> None:
        """For PostgreSQL: make the step's settings end with its transaction, and its commit
        durable. They still apply to deferred triggers. A setting that only the step's statements
        name gets its default back.
        """
        now = self._read([*self._before, "synchronous_commit"])
        # Set each one twice: the old value for the session, then the step's value for the rest of
        # this transaction. The last argument of ``set_config`` is true for the latter.
        changes = []
        for name, old in reversed(self._before.items()):
            if now[name] not in (None, old):
                changes.append(f"set_config({_literal(name)}, {_literal(old)}, false)")
                changes.append(f"set_config({_literal(name)}, {_literal(now[name])}, true)")
        if now["synchronous_commit"] == "off":
            changes.append("set_config('synchronous_commit', 'on', true)")
        if changes:
            was_changed = self.is_changed  # this statement is noticed too
            self._query(f"SELECT {', '.join(changes)}")
            self.is_changed = was_changed

    def _read(self, names: Sequence[str]) -> dict[str, str | None]:
        # With ``true``, an unknown setting gives NULL instead of an error.
        columns = ", ".join(f"current_setting({_literal(name)}, true)" for name in names)
        return dict(zip(names, self._query(f"SELECT {columns}")[0], strict=True))


def _literal(text: str | None) -> str:
    """Return a PostgreSQL expression for a string. It uses hexadecimal digits, which need no
    quoting and which no driver takes for a placeholder.
    """
    return (
        "NULL" if text is None else f"convert_from(decode('{text.encode().hex()}', 'hex'), 'UTF8')"
    )
