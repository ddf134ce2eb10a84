"""The statements that limit, find and end sessions on a PostgreSQL or MySQL server.

A server does not notice that a client's machine has frozen or lost power. It keeps the session, and
the locks of its transaction, for hours. There are two remedies:

- flowactor's own transactions are short, so ``begin_own_transaction`` lets the server end them
  once they are idle.
- The transaction of ``once`` contains the application's code, which may be idle for any time. It
  takes a *session mark*, an advisory lock by which other processes can find its session.
  ``lost_attempts`` decides when to end that session.

Everything lasts for one transaction on PostgreSQL, so it also works behind PgBouncer.
"""

from typing import Final, Literal

from attrs import frozen

from flowactor.ext.databases import COMMIT_DURABLY, Query, Server

IDLE_SECONDS: Final = 15
"""For how long one of flowactor's own transactions may wait for its client."""
LOCK_WAIT_SECONDS: Final = 5
"""For how long such a transaction waits for a lock, before it looks at who holds the lock."""

_OWN_TRANSACTION: Final = "666c6f776163746"
"""The mark that all of flowactor's own transactions share on PostgreSQL."""
_PLANNER_SETTINGS: Final = ("enable_seqscan", "enable_bitmapscan", "jit")
"""A scan that cannot be avoided then gets a huge estimate, which would turn on the compiler."""
_MYSQL_TIMEOUTS: Final = ("wait_timeout", "net_read_timeout", "net_write_timeout")
"""How long MySQL waits for a client between requests, within a request, and within an answer."""
_MYSQL_SETTINGS: Final = (*_MYSQL_TIMEOUTS, "innodb_lock_wait_timeout")
_HERE: Final = "(SELECT oid FROM pg_database WHERE datname = current_database())"
_WAITS_FOR_CLIENT: Final = (
    "wait_event IN ('ClientRead', 'ClientWrite')"
    " AND state_change < clock_timestamp() - interval '{} seconds'"
)
"""A condition on ``pg_stat_activity``. It includes a session in the middle of a message."""


@frozen
class Sessions:
    """The sessions of a server, as seen through one connection.

    A mark is a string of hexadecimal digits, and a session is its number on the server. The methods
    that take either need ``server.has_marks``.
    """

    server: Server
    query: Query

    @property
    def _is_postgres(self) -> bool:
        return self.server.kind == "postgresql"

    # -- flowactor's own transactions -------------------------------------------------------------

    def begin_own_transaction(self) -> None:
        """Let the server end this transaction if its client goes silent, and limit its waits for
        locks. Call ``remove_limits`` once it has ended.

        On PostgreSQL, the same statement makes the commit durable, and keeps the planner from
        trusting outdated statistics (see ``outbox.searches``).
        """
        if self._is_postgres:
            columns = [
                f"set_config('idle_in_transaction_session_timeout', '{IDLE_SECONDS}s', true)",
                f"set_config('lock_timeout', '{LOCK_WAIT_SECONDS}s', true)",
                *(f"set_config('{name}', 'off', true)" for name in _PLANNER_SETTINGS),
                f"({COMMIT_DURABLY})",
            ]
            if self.server.has_marks:
                columns.append(f"pg_try_advisory_xact_lock_shared({_number(_OWN_TRANSACTION)})")
            self.query(f"SELECT {', '.join(columns)}")
        elif self.server.kind:
            saved = [f"@flowactor_{name} = @@SESSION.{name}" for name in _MYSQL_SETTINGS]
            limits = [f"SESSION {name} = {IDLE_SECONDS}" for name in _MYSQL_TIMEOUTS]
            limits.append(f"SESSION innodb_lock_wait_timeout = {LOCK_WAIT_SECONDS}")
            self.query(f"SET {', '.join(saved + limits)}")

    def remove_limits(self) -> None:
        """Undo ``begin_own_transaction`` on MySQL, which has no settings for one transaction."""
        if self.server.kind == "mysql":
            restored = [f"SESSION {name} = @flowactor_{name}" for name in _MYSQL_SETTINGS]
            self.query(f"SET {', '.join(restored)}")

    def end_silent_transactions(self) -> None:
        """End flowactor's own transactions if they have exceeded their time limit. PostgreSQL
        does not count a session as idle while it sends a result, or has received part of a request.
        """
        if self._is_postgres and self.server.has_marks:
            self._use_login_role()
            self.query(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                f" WHERE pid IN ({_holders(_OWN_TRANSACTION)})"
                f" AND {_WAITS_FOR_CLIENT.format(IDLE_SECONDS)}"
            )

    def blocking_the_lease(self) -> list[int]:
        """The sessions that have been holding the outbox's lease for long. MySQL tells that only to
        an administrator, so the list is empty there.
        """
        if not self._is_postgres:
            return []
        self._use_login_role()
        # The start of another role's transaction is hidden.
        return self._sessions(
            "SELECT DISTINCT pid FROM pg_locks JOIN pg_stat_activity USING (pid)"
            f" WHERE database = {_HERE} AND granted AND mode <> 'AccessShareLock'"
            " AND relation IN (SELECT oid FROM pg_class WHERE relname = 'flowactor_lease')"
            " AND cardinality(pg_blocking_pids(pid)) = 0 AND coalesce("
            f"xact_start < clock_timestamp() - interval '{IDLE_SECONDS} seconds', true)"
        )

    # -- the transactions of ``once`` -------------------------------------------------------------

    def take(self, mark: str) -> int | None:
        """Take a mark without waiting. Return this connection's session, or None if another session
        has the mark. Call ``release`` once the transaction has ended.
        """
        if self._is_postgres:
            statement = f"SELECT pg_backend_pid(), pg_try_advisory_xact_lock({_number(mark)})"
        else:
            statement = f"SELECT CONNECTION_ID(), GET_LOCK({_name(mark)}, 0)"
        ((session, is_taken),) = self.query(statement)
        return int(session) if is_taken else None

    def release(self, mark: str) -> None:
        """Release a mark on MySQL, where it outlasts the transaction."""
        if not self._is_postgres:
            self.query(f"SELECT RELEASE_LOCK({_name(mark)})")

    def holder_of(self, mark: str) -> int | None:
        """The session that has a mark, if any."""
        statement = _holders(mark) if self._is_postgres else f"SELECT IS_USED_LOCK({_name(mark)})"
        return next(iter(self._sessions(statement)), None)

    def end(self, session: int, mark: str) -> None:
        """End a session if it still has the mark. Raises the driver's error if that is denied."""
        if self._is_postgres:
            self._use_login_role()
            self.query(
                f"SELECT pg_terminate_backend({session:d}) WHERE {session:d} IN ({_holders(mark)})"
            )
        elif self.holder_of(mark) == session:
            self.query(self.command_to_end(session))

    def command_to_end(self, session: int) -> str:
        """The statement with which an administrator ends a session."""
        if self._is_postgres:
            return f"SELECT pg_terminate_backend({session:d})"
        return f"KILL {session:d}"

    def state_of(self, session: int, mark: str, seconds: float) -> Literal["gone", "idle", "busy"]:
        """Tell what has become of a session that has taken a mark. It is idle if it has released
        the mark, or has been waiting for its client for ``seconds``.
        """
        if self._is_postgres:
            self._use_login_role()
            is_idle = _WAITS_FOR_CLIENT.format(seconds)
            found = self.query(f"SELECT {is_idle} FROM pg_stat_activity WHERE pid = {session:d}")
        else:
            found = self.query(
                f"SELECT command = 'Sleep' AND time >= {seconds}"
                f" FROM information_schema.processlist WHERE id = {session:d}"
            )
        if self.holder_of(mark) != session:
            return "idle" if found else "gone"
        return "idle" if found and found[0][0] else "busy"  # MySQL hides other users' sessions

    def blocking_without_mark(self, seconds: float) -> list[int]:
        """On PostgreSQL, the sessions for which an attempt has been waiting this long at the insert
        of its row. They have no mark, because they belong to version 0.8.0 or earlier.
        """
        if not self._is_postgres:
            return []
        self._use_login_role()
        return self._sessions(
            "SELECT DISTINCT unnest(pg_blocking_pids(pid)) FROM pg_stat_activity"
            " WHERE datname = current_database() AND wait_event = 'transactionid'"
            " AND query ~ '^INSERT INTO [^ ]*flowactor_step'"
            f" AND query_start < clock_timestamp() - interval '{seconds} seconds'"
        )

    def _sessions(self, statement: str) -> list[int]:
        return sorted(int(session) for (session,) in self.query(statement) if session is not None)

    def _use_login_role(self) -> None:
        """For the rest of this transaction, undo a ``SET ROLE``, such as Django's ``assume_role``.
        A session belongs to the role that has logged in, and only that role may inspect or end it.
        """
        self.query("SELECT set_config('role', 'none', true)")


NO_SESSIONS: Final = Sessions(Server(), lambda _: [])
"""For a database whose sessions are left alone."""


def _number(mark: str) -> int:
    """The key of PostgreSQL's advisory lock, which must fit into 63 bits."""
    return int(mark[:15], 16)


def _holders(mark: str) -> str:
    """A query for the sessions that have a mark. ``pg_locks`` shows a key in two halves."""
    high, low = divmod(_number(mark), 2**32)
    return (
        f"SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND database = {_HERE}"
        f" AND classid = {high} AND objid = {low} AND objsubid = 1 AND granted"
    )


def _name(mark: str) -> str:
    """The name of MySQL's lock, as a literal."""
    return f"'flowactor {mark}'"
