"""Follows the transactions of a connection, for the observers of all SQL drivers.

For a database, an effect is a commit of writes, or a write outside a transaction. A driver's
observer runs each statement inside ``statements``, which classifies it by its text. When the
attempt dies, its uncommitted work is rolled back.

Many tests wrap everything in a transaction that they roll back at the end, so the step never really
commits. Such a transaction is *inherited*. In Django's ``TestCase``, for example:

1. The step's ``atomic()`` block sends ``SAVEPOINT s1``, which is treated as ``BEGIN``.
2. An ``INSERT`` adds its table to the uncommitted work.
3. ``RELEASE SAVEPOINT s1`` is treated as the commit, and is a crash point. If the attempt had died
   before it, the observer would send ``ROLLBACK TO SAVEPOINT s1``.

If a step leaves uncommitted writes in an inherited transaction without a savepoint, the observer
sets one of its own to roll back to.

A transaction can look inherited although the step will really commit it, for example if the test
has begun it merely by reading a row. The observer finds that out only when a ``COMMIT`` follows the
release of a savepoint. It then adds the step's call to ``Recorder.real_savepoints``, and the test
runs again. This time, releasing a savepoint in that call does not count as a commit.

A change must preserve these rules (the cases are in ``tests/ext/crashes/apps/databases.py``):

- A dead attempt never commits, so ``attempt.check()`` comes before each write and each commit.
- After a crash, an inherited transaction is only rolled back to a savepoint. A full rollback would
  also remove the test's own rows.
- ``findings`` parses the description "the commit to A, B", which users store in known findings.
"""

import re
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from typing import Any, Final

from attrs import frozen

from flowactor.testing.crashes.effects import Crash, Effect, ObservedAttempt, Store, covered

# Comments and string literals, whose words and semicolons must not be mistaken for SQL.
_COMMENTS: Final = re.compile(r"/\*.*?\*/|--[^\n]*|'(?:[^']|'')*'", re.DOTALL)
_WRITES: Final = frozenset(
    {"insert", "update", "delete", "replace", "merge", "truncate", "create", "drop", "alter"}
    | {"call", "do", "notify", "refresh"}
)
# A write inside a ``WITH`` statement.
_NESTED_WRITE: Final = re.compile(
    r"(?is)\b((insert|replace|merge)\s+(or\s+\w+\s+)?into|delete\s+from|update\s.+\sset)\b"
)
# Captures ``f`` in ``SELECT f(1)`` and ``SELECT * FROM f(1)``, but not in ``SELECT f(x) FROM t``.
_FUNCTION: Final = re.compile(
    r'(?is)select\s+(?:.*\sfrom\s+)?(?:"?\w+"?\.)?"?(\w+)"?\s*\((?!.*\sfrom\s)'
)
_BUILT_IN: Final = re.compile(
    r"(?i)(?!pg_notify)pg_\w+|current_\w+|set_config|version|now|cast|exists|unnest|generate_series"
)
"""Functions that change no data. Drivers call some of them only on new connections."""
# Captures the name of a statement's table, without its schema or quotes.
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
        savepoints: the attempt's open savepoints, if the outermost of them stands for ``BEGIN``.
            That one comes first, and releasing it counts as a commit.
        tables: an ordered set of the tables with uncommitted writes. An empty name stands for a
            write whose table was not recognized.
        has_own_savepoint: the observer has set ``_OWN_SAVEPOINT`` before those writes.
        has_released: the release of a savepoint has been counted as a commit. That was a mistake
            if a real commit follows.
        has_real_savepoints: an earlier execution of the test has revealed that mistake, so
            releasing the attempt's savepoints does not count as a commit.
        inner: the names of the open savepoints in that case. ``savepoints`` does not have them.
    """

    def __init__(self, attempt: ObservedAttempt, connection: DriverConnection) -> None:
        self.connection: Final = connection
        self.is_inherited = connection.in_transaction() and not connection.is_always_open
        self.savepoints: Final[list[str]] = []
        self.tables: Final[dict[str, None]] = {}
        self.has_own_savepoint = self.has_released = False
        # Without its attempt number, ``attempt_key`` identifies the call of the step.
        self.has_real_savepoints: Final = (
            self.is_inherited
            and id(connection.raw) not in IN_TEST_CASE
            and attempt.attempt_key._replace(attempt=0) in attempt.recorder.real_savepoints
        )
        self.inner: Final[set[str]] = set()
        self.thread: Final = threading.get_ident()  # aiosqlite has one of its own
        attempt.after_death.append(self.abort)
        # ``attempt.kept(key, create)`` returns the value that the attempt stores under a key, and
        # creates it on first use. This list has the attempt's work on all of its connections.
        attempt.kept(_Transaction, list[_Transaction]).append(self)

    def forget(self) -> None:
        """Note that the whole transaction is being rolled back, even if the test had begun it."""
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
    """Surround the execution of one or more statements, and report an effect if they commit.

    Several statements in one string are judged by the first that writes, or else by the last.
    """
    parts = [each.strip() for each in _COMMENTS.sub(" ", text).split(";") if each.strip()] or [""]
    writes = [each for each in parts if _is_write(each, connection)]
    sql = writes[0] if writes else parts[-1]
    work = attempt.kept(id(connection.raw), lambda: _Transaction(attempt, connection))
    if _SESSION_LOCK.search(text):
        # A real crash would end the session and free its locks. ``after_death`` is run from its
        # end, so this happens after the rollback.
        attempt.after_death.insert(0, lambda: connection.undo("SELECT pg_advisory_unlock_all()"))
    if _is_write(sql, connection):
        # ``_write`` also records the table, so it must come first.
        commits = _write(attempt, work, sql) or parts[-1].lower() == "commit"
    else:
        commits = _control(attempt, work, sql)
    if not commits:
        with covered():
            yield
            if connection.has_functions and not work.is_inherited:  # any statement may write
                # Have the database compared at the end of the test. ``kept`` calls this only once.
                # False means that other connections can see the writes.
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
    """At a commit, tell the recorder if an earlier release was wrongly counted as a commit."""
    if work.has_released:
        attempt.recorder.real_savepoints.add(attempt.attempt_key._replace(attempt=0))


def commit_in_test(attempt: ObservedAttempt) -> None:
    """Report an ORM's commit that sent no ``COMMIT``, because the test owns the transaction."""
    for work in attempt.kept(_Transaction, list[_Transaction]):
        work.has_released = False  # that was the ORM's way to commit
        has_unreported_writes = work.is_inherited and work.tables and not work.savepoints
        if not has_unreported_writes:
            continue
        if work.thread == threading.get_ident():
            with _committing(attempt, work):
                pass
        else:
            work.tables.clear()
            # Only the connection's own thread could read the rows.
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
    # If the test has called the step without a node (``is_direct``), its connection stays open. So
    # one snapshot at the end of the call is enough.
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
    """Return a store whose snapshot is taken when the attempt ends, instead of at each commit."""
    store = work.connection.store(True)  # only this connection sees the writes
    if isinstance(snapshot := store.read, DatabaseSnapshot):
        attempt.at_end.append(lambda: None if attempt.is_dead else snapshot.take())
        # This list is run from its end, so the snapshot is taken after the rollback.
        attempt.after_death.insert(0, snapshot.take)
    return store


def _is_write(sql: str, connection: DriverConnection) -> bool:
    """Return True if a single statement may change data, judging by its text."""
    verb = sql.split(None, 1)[0].lower() if sql else ""
    if verb == "select" and connection.has_functions:
        function_call = _FUNCTION.match(sql)
        return function_call is not None and not _BUILT_IN.fullmatch(function_call[1])
    if verb == "copy":
        return bool(re.search(r"\bfrom\s+stdin\b", sql, re.IGNORECASE))
    return verb in _WRITES or (verb == "with" and bool(_NESTED_WRITE.search(sql)))


def _write(attempt: ObservedAttempt, work: _Transaction, sql: str) -> bool:
    """Note a statement that writes. Return True if it takes effect at once, without a later
    commit.
    """
    nested = _NESTED_WRITE.search(sql) if sql[:4].lower() == "with" else None
    table_match = _TABLE.search(sql, nested.start() if nested else 0)
    connection = work.connection
    table = table_match[1] if table_match else ""
    is_in_test_case = id(connection.raw) in IN_TEST_CASE
    if work.tables or is_in_test_case:
        # Skip ``before_write``, which may pause this attempt so that a second one overtakes it. The
        # second attempt would wait for this one's locks, or share its connection.
        attempt.check()
        attempt.here()  # notes the line, and that the enclosing fakes have real effects
    else:
        attempt.before_write(f"the write to {table}" if table else "a write")
    is_first_write = not work.tables
    work.tables[table] = None
    if not connection.in_transaction():
        return connection.autocommits(sql)
    if work.savepoints:
        return False  # the release of the outermost savepoint will count as the commit
    if is_in_test_case:
        return True  # in production, the connection would be in autocommit mode
    if work.is_inherited and is_first_write:
        if not work.inner:  # otherwise ``_is_real_savepoint`` has taken care of it
            _set_own_savepoint(attempt, work)
        attempt.at_end.append(lambda: _note_uncommitted(attempt, work))
    return False


def _set_own_savepoint(attempt: ObservedAttempt, work: _Transaction) -> None:
    """If the attempt may crash, make it possible to roll back its writes without the test's."""
    if attempt.may_repeat:  # a fault is aimed at this attempt
        with covered():
            work.connection.undo(_OWN_SAVEPOINT)  # despite its name, this sets the savepoint
        work.has_own_savepoint = True


def _is_real_savepoint(attempt: ObservedAttempt, work: _Transaction, verb: str, name: str) -> bool:
    """Follow a statement that sets, releases or rolls back a real savepoint. False for others."""
    if not (work.is_inherited and work.has_real_savepoints):
        return False
    if verb == "savepoint":
        # The observer's savepoint must come first, or it would be released with the step's.
        if not (work.tables or work.inner):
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
    verb = words[0]
    # A statement that refers to a savepoint ends with its name.
    name = sql.rsplit(maxsplit=1)[-1] if sql else ""
    if _is_real_savepoint(attempt, work, verb, name):
        return False
    if verb in ("commit", "end"):
        _check_savepoints(attempt, work)
        work.is_inherited = False
        work.savepoints.clear()
        return _follow_commit(attempt, work)
    if verb == "release":
        return _follow_release(attempt, work, name)
    if verb == "savepoint":
        # In SQLite, a savepoint outside a transaction begins one.
        begins = not work.connection.in_transaction() and work.connection.autocommits(sql)
        if work.is_inherited or work.savepoints or begins:
            work.savepoints.append(name)
    elif verb in ("rollback", "abort"):
        if "to" in words:
            _follow_rollback_to(work, name)
        else:
            work.forget()
    return False


def _follow_rollback_to(work: _Transaction, name: str) -> None:
    """Forget the attempt's writes if rolling back to this savepoint undoes all of them."""
    is_outermost = work.savepoints[:1] == [name]
    was_set_by_test = work.is_inherited and name not in work.savepoints
    if is_outermost or was_set_by_test:
        work.tables.clear()


def _follow_release(attempt: ObservedAttempt, work: _Transaction, name: str) -> bool:
    """Follow the release of a savepoint. Return True if it counts as a commit of writes."""
    if name not in work.savepoints:
        # In an inherited transaction, the step is committing a session that the test has used
        # before. Otherwise this is an ordinary savepoint, and the real commit is still to come.
        return work.is_inherited and _follow_commit(attempt, work)
    depth = work.savepoints.index(name)
    if depth == 0 and work.tables:
        return _follow_commit(attempt, work)
    del work.savepoints[depth:]
    return False


def _follow_commit(attempt: ObservedAttempt, work: _Transaction) -> bool:
    """Follow a commit, or a release that stands for one. Return True if there are writes to commit.

    Raises:
        Crash: the attempt is dead. Its work has been rolled back instead.
    """
    try:
        attempt.check()
    except Crash:
        with covered():
            work.abort()
        raise
    work.savepoints.clear()
    if work.is_inherited and id(work.connection.raw) not in IN_TEST_CASE:
        work.has_released = True
    return bool(work.tables)
