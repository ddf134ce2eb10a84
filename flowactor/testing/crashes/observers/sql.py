"""Follows the transactions of a connection, for the observers of all SQL drivers.

The crash test crashes a step after each *effect*. For a database, that is a commit of writes, or a
write outside a transaction. A driver's observer runs each statement inside ``statements``, which
classifies it by its text. When the attempt dies, its uncommitted work is rolled back.

Many tests wrap everything in a transaction that they roll back at the end, so the step never really
commits. Such a transaction is *inherited*. In Django's ``TestCase``, for example:

1. The step's ``atomic()`` block sends ``SAVEPOINT s1``, which is treated as ``BEGIN``.
2. An ``INSERT`` adds its table to the uncommitted work.
3. ``RELEASE SAVEPOINT s1`` is treated as the commit, and is a crash point. If the attempt had died
   before it, the observer would send ``ROLLBACK TO SAVEPOINT s1``.

If a step leaves uncommitted writes in an inherited transaction without a savepoint, the observer
sets one of its own to roll back to.

An open transaction may also be a real one, which the test has merely begun by reading a row. That
shows only when the step commits after releasing a savepoint. The call is then added to
``Recorder.real_savepoints``, and the test is observed again without counting them as commits.
"""

import re
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from typing import Any, Final

from attrs import frozen

from flowactor.testing.crashes.effects import Crash, Effect, ObservedAttempt, Store, covered

_COMMENTS: Final = re.compile(r"/\*.*?\*/|--[^\n]*|'(?:[^']|'')*'", re.DOTALL)
_WRITES: Final = frozenset(
    {"insert", "update", "delete", "replace", "merge", "truncate", "create", "drop", "alter"}
    | {"call", "do", "notify", "refresh"}
)
_NESTED_WRITE: Final = re.compile(
    r"(?is)\b((insert|replace|merge)\s+(or\s+\w+\s+)?into|delete\s+from|update\s.+\sset)\b"
)
_FUNCTION: Final = re.compile(
    r'(?is)select\s+(?:.*\sfrom\s+)?(?:"?\w+"?\.)?"?(\w+)"?\s*\((?!.*\sfrom\s)'
)
_BUILT_IN: Final = re.compile(
    r"(?i)(?!pg_notify)pg_\w+|current_\w+|set_config|version|now|cast|exists|unnest|generate_series"
)
"""Functions that change no data. Drivers call some of them only on new connections."""
_TABLE: Final = re.compile(
    r'(?i)\b(?:into|update|from|table|copy)\s+(?:if\s+(?:not\s+)?exists\s+)?(?:"?\w+"?\.)?"?(\w+)'
)
_SESSION_LOCK: Final = re.compile(r"(?i)\bpg_(try_)?advisory_lock")
OWN_TABLES: Final = ("flowactor_", "sqlite_", "django_migrations", "alembic_version")
"""The beginnings of the names of tables that are not compared."""

_OWN_SAVEPOINT: Final = "SAVEPOINT flowactor_crash"

SERIAL: Final = "<id>"
"""Replaces a number from a sequence, which a repeated insert may use up."""

IN_TEST_CASE: Final[set[int]] = set()
"""The ids of connections whose transaction belongs to the test, although their user treats them as
being in autocommit mode.
"""


class DatabaseSnapshot:
    """Reads a database right after each commit, because only the step's connection can see it, and
    only in the step's thread.
    """

    def __init__(self, read: Callable[[], Mapping[str, Any]]) -> None:
        self._read: Final = read
        self._tables: Mapping[str, Any] | Exception = {}

    def take(self) -> None:
        """Read the database now."""
        try:
            self._tables = self._read()
        except Exception as error:  # noqa: BLE001  # the step must not notice
            self._tables = error

    def __call__(self) -> Mapping[str, Any]:
        if isinstance(self._tables, Exception):
            raise self._tables
        return self._tables


@frozen
class DriverConnection:
    """A driver's connection.

    Attributes:
        raw: the driver's object.
        in_transaction: tells whether a transaction is open.
        autocommits: tells whether a statement outside a transaction takes effect at once.
        undo: executes a statement that rolls back, or that sets a savepoint.
        store: creates the ``Store``. Its argument is true if only this connection sees the writes.
        is_always_open: the driver keeps a transaction open, so that says nothing about its owner.
        has_functions: a statement that looks like a query may write, by calling a function.
    """

    raw: object
    in_transaction: Callable[[], bool]
    autocommits: Callable[[str], bool]
    undo: Callable[[str], object]
    store: Callable[[bool], Store]
    is_always_open: bool = False
    has_functions: bool = True


class _Transaction:
    """The uncommitted work of one attempt on one connection.

    Attributes:
        is_inherited: the transaction was open before the attempt began to use the connection.
        savepoints: those that the attempt has in an inherited transaction.
        tables: the tables that it has written to.
        has_own_savepoint: the observer has set a savepoint before those writes.
        has_released: the release of a savepoint has been counted as a commit.
        has_real_savepoints: no release counts as a commit. ``inner`` names these savepoints.
    """

    def __init__(self, attempt: ObservedAttempt, connection: DriverConnection) -> None:
        self.connection: Final = connection
        self.is_inherited = connection.in_transaction() and not connection.is_always_open
        self.savepoints: Final[list[str]] = []
        self.tables: Final[dict[str, None]] = {}
        self.has_own_savepoint = self.has_released = False
        self.has_real_savepoints: Final = (
            self.is_inherited
            and id(connection.raw) not in IN_TEST_CASE
            and attempt.place._replace(attempt=0) in attempt.recorder.real_savepoints
        )
        self.inner: Final[set[str]] = set()
        self.thread: Final = threading.get_ident()  # aiosqlite has one of its own
        attempt.after_death.append(self.abort)
        attempt.kept(_Transaction, list[_Transaction]).append(self)

    def forget(self) -> None:
        self.is_inherited = False
        self.savepoints.clear()
        self.tables.clear()

    def abort(self) -> None:
        """Do what the database does when its client dies."""
        if self.is_inherited and self.has_own_savepoint and self.tables:
            self.connection.undo(f"ROLLBACK TO {_OWN_SAVEPOINT}")
        elif self.is_inherited and self.savepoints:
            self.connection.undo(f"ROLLBACK TO SAVEPOINT {self.savepoints[0]}")
        elif not self.is_inherited and self.connection.in_transaction():
            self.connection.undo("ROLLBACK")
        self.savepoints.clear()
        self.tables.clear()


@cache
def mixed(ours: type, theirs: Any) -> Any:
    """A class that adds our observing methods to the user's subclass of a driver's class."""
    if not isinstance(theirs, type) or issubclass(theirs, ours):
        return theirs
    return ours if issubclass(ours, theirs) else type(theirs.__name__, (ours, theirs), {})


@contextmanager
def statements(attempt: ObservedAttempt, connection: DriverConnection, text: str) -> Iterator[None]:
    """Surround the execution of one or more statements."""
    parts = [each.strip() for each in _COMMENTS.sub(" ", text).split(";") if each.strip()] or [""]
    writes = [each for each in parts if _is_write(each, connection)]
    sql = writes[0] if writes and len(parts) > 1 else parts[-1]
    work = attempt.kept(id(connection.raw), lambda: _Transaction(attempt, connection))
    if _SESSION_LOCK.search(text):  # it ends with the session, after the rollback
        attempt.after_death.insert(0, lambda: connection.undo("SELECT pg_advisory_unlock_all()"))
    if _is_write(sql, connection):
        commits = _write(attempt, work, sql) or parts[-1].lower() == "commit"
    else:
        commits = _control(attempt, work, sql)
    if not commits:
        with covered():
            yield
            if connection.has_functions and not work.is_inherited:  # any statement may write
                watch = lambda: attempt.recorder.watch(attempt, connection.store(False))  # noqa: E731
                attempt.kept(("watched", id(connection.raw)), watch)
        return
    with _committing(attempt, work):
        yield


def abort(attempt: ObservedAttempt, raw: object) -> None:
    """Roll back what a dead attempt has left on a connection that only this thread can use."""
    for work in attempt.kept(_Transaction, list[_Transaction]):
        if work.connection.raw is raw:
            work.abort()


def before_orm_commit(attempt: ObservedAttempt) -> None:
    """An ORM is about to commit its outermost transaction."""
    for work in attempt.kept(_Transaction, list[_Transaction]):
        _check_savepoints(attempt, work)


def _check_savepoints(attempt: ObservedAttempt, work: _Transaction) -> None:
    """Call this at a commit. The savepoints that were released before it were real ones."""
    if work.has_released:
        attempt.recorder.real_savepoints.add(attempt.place._replace(attempt=0))


def commit_in_test(attempt: ObservedAttempt) -> None:
    """An ORM has committed, but sent nothing, because the transaction belongs to the test."""
    for work in attempt.kept(_Transaction, list[_Transaction]):
        work.has_released = False  # that was the ORM's way to commit
        if not work.is_inherited or not work.tables or work.savepoints:
            continue
        if work.thread == threading.get_ident():
            with _committing(attempt, work):
                pass
        else:
            work.tables.clear()
            unchecked = "commits in a transaction of the test, so its rows were not compared"
            attempt.happens(Effect("a commit", unchecked=unchecked))


@contextmanager
def _committing(attempt: ObservedAttempt, work: _Transaction) -> Iterator[None]:
    """Surround a statement that commits, and report it as an effect on the tables written so
    far.
    """
    attempt.check()
    tables = [name for name in work.tables if name and not name.startswith(OWN_TABLES)]
    what = f"the commit to {', '.join(tables)}" if tables else "a commit"
    work.tables.clear()
    work.inner.clear()
    work.has_own_savepoint = False
    # The connection of a test stays open, so one snapshot at the end of the call is enough.
    is_deferred = (
        attempt.is_direct and work.is_inherited and attempt.thread == threading.get_ident()
    )
    with covered():
        if is_deferred:
            store = attempt.kept((Store, work), lambda: _read_at_end(attempt, work))
        else:
            store = work.connection.store(work.is_inherited)
    with attempt.happening(Effect(what, store=store, tables=tuple(tables))):
        yield
        if isinstance(store.read, DatabaseSnapshot) and not is_deferred:
            store.read.take()


def _read_at_end(attempt: ObservedAttempt, work: _Transaction) -> Store:
    store = work.connection.store(True)
    if isinstance(snapshot := store.read, DatabaseSnapshot):
        attempt.at_end.append(lambda: None if attempt.is_dead else snapshot.take())
        attempt.after_death.insert(0, snapshot.take)  # after the rollback
    return store


def _is_write(sql: str, connection: DriverConnection) -> bool:
    verb = sql.split(None, 1)[0].lower() if sql else ""
    if verb == "select" and connection.has_functions:
        return bool((found := _FUNCTION.match(sql)) and not _BUILT_IN.fullmatch(found[1]))
    if verb == "copy":
        return bool(re.search(r"\bfrom\s+stdin\b", sql, re.IGNORECASE))
    return verb in _WRITES or (verb == "with" and bool(_NESTED_WRITE.search(sql)))


def _write(attempt: ObservedAttempt, work: _Transaction, sql: str) -> bool:
    """Note a statement that writes. Return True if it takes effect at once, without a later
    commit.
    """
    nested = _NESTED_WRITE.search(sql) if sql[:4].lower() == "with" else None
    found = _TABLE.search(sql, nested.start() if nested else 0)
    connection = work.connection
    table = found[1] if found else ""
    is_shared = id(connection.raw) in IN_TEST_CASE
    if work.tables or is_shared:  # a second attempt would wait for locks, or share this connection
        attempt.check()
        attempt.here()
    else:
        attempt.before_write(f"the write to {table}" if table else "a write")
    is_first = not work.tables
    work.tables[table] = None
    if connection.in_transaction():
        if work.is_inherited and not work.savepoints and not is_shared and is_first:
            if not work.inner:
                _set_own_savepoint(attempt, work)
            attempt.at_end.append(lambda: _note_uncommitted(attempt, work))
        return is_shared and not work.savepoints
    return connection.autocommits(sql)


def _set_own_savepoint(attempt: ObservedAttempt, work: _Transaction) -> None:
    if attempt.may_repeat:
        with covered():
            work.connection.undo(_OWN_SAVEPOINT)
        work.has_own_savepoint = True


def _is_real_savepoint(attempt: ObservedAttempt, work: _Transaction, verb: str, name: str) -> bool:
    """Follow a statement that sets, releases or rolls back a real savepoint. False for others."""
    if not (work.is_inherited and work.has_real_savepoints):
        return False
    if verb == "savepoint":
        if not (work.tables or work.inner):  # a later one would be released with this one
            _set_own_savepoint(attempt, work)
        work.inner.add(name)
        return True
    if verb in ("release", "rollback") and name in work.inner:
        if verb == "release":
            work.inner.remove(name)
        return True
    return False


def _note_uncommitted(attempt: ObservedAttempt, work: _Transaction) -> None:
    if work.is_inherited and work.tables and not attempt.is_dead:
        attempt.recorder.note(
            f"{attempt.line}: step `{attempt.step}` writes in a transaction of the test, and never"
            " commits, so its rows were not compared"
        )


def _control(attempt: ObservedAttempt, work: _Transaction, sql: str) -> bool:
    """Follow a statement that does not write, such as ``COMMIT``, ``SAVEPOINT`` or a query. Return
    True if it commits writes.
    """
    words = sql.lower().split() or [""]
    name = sql.rsplit(maxsplit=1)[-1] if sql else ""
    if _is_real_savepoint(attempt, work, words[0], name):
        return False
    if words[0] in ("commit", "end"):
        _check_savepoints(attempt, work)
        work.is_inherited = False
        work.savepoints.clear()
    elif words[0] == "savepoint":
        begins = not work.connection.in_transaction() and work.connection.autocommits(sql)
        if work.is_inherited or work.savepoints or begins:
            work.savepoints.append(name)
        return False
    elif words[0] in ("rollback", "abort"):
        if "to" not in words:
            work.forget()
        elif work.savepoints[:1] == [name] or (work.is_inherited and name not in work.savepoints):
            work.tables.clear()
        return False
    elif words[0] != "release":
        return False
    elif name not in work.savepoints:  # a session that the test has used before the step commits
        if not work.is_inherited:
            return False
    elif (depth := work.savepoints.index(name)) or not work.tables:
        del work.savepoints[depth:]
        return False
    # This is a commit, or a release that stands for one. A dead attempt rolls back instead.
    try:
        attempt.check()
    except Crash:
        with covered():
            work.abort()
        raise
    work.savepoints.clear()
    work.has_released |= work.is_inherited and id(work.connection.raw) not in IN_TEST_CASE
    return bool(work.tables)
