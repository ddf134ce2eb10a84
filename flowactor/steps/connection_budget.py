"""Makes steps wait for a connection of Django's ORM, so that they cannot exhaust the database.

Django opens a connection for each thread, and has no limit unless its pool is enabled. So a step
that is about to connect waits here until there is room. Steps that never connect never wait.

The steps of a process take at most half of the connections that are still available, and leave a
fifth of the server's limit alone. Both numbers come from the server, so the rule holds for any
number of nodes, workers and web servers. With Django's pool, steps leave one connection to the rest
of the program. If no step has closed its connection for a while, they may be waiting for steps that
have not connected yet, so they get everything but that fifth, or the whole pool.

Django has no hook before it connects, so ``connect`` and ``close`` of its base class are wrapped.
Nothing here imports Django.

**Rejected alternatives.** A fixed number for each process is too small for one node, or too large
for ten. Closing the idle connection of a waiting step would lose its session settings and locks.
"""

import asyncio
import math
import os
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from threading import Event, Lock
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

from flowactor.concurrency.gil.system import monotonic
from flowactor.limits import CONNECTIONS_MIN, CONNECTIONS_RESERVED_SHARE, CONNECTIONS_STALL_SECONDS
from flowactor.steps.jobs import Job
from flowactor.workflow import Cancelled
from flowactor.workflow.steps.calls import current_step

_POLL_SECONDS: Final = 0.5
_READING_SECONDS: Final = 1.0
"""The server is asked again after this long, or as soon as steps need more connections."""
_USUAL_LIMIT: Final = 100
"""Assumed for a server that cannot be asked."""
_USAGE_QUERIES: Final = {
    "postgresql": """
        SELECT max_connections, used FROM (
            SELECT current_setting('max_connections')::int, count(*)
                FROM pg_stat_get_activity(NULL) WHERE datid IS NOT NULL
            UNION ALL SELECT rolconnlimit,
                (SELECT count(*) FROM pg_stat_get_activity(NULL) WHERE usesysid = r.oid)
                FROM pg_roles r WHERE rolname = session_user AND NOT rolsuper
            UNION ALL SELECT datconnlimit, pg_stat_get_db_numbackends(oid)
                FROM pg_database WHERE datname = current_database()
        ) limits (max_connections, used) WHERE max_connections > 0
        ORDER BY max_connections - used LIMIT 1
    """,
    "mysql": "SHOW GLOBAL STATUS LIKE 'Threads_connected'",
}


class Usage(NamedTuple):
    """A server allows ``limit`` connections and has ``used``, of which steps here hold ``own``."""

    limit: int
    used: int
    own: int


def allowed_connections(usage: Usage, *, is_stalled: bool) -> int:
    """Return how many connections the steps of this process may hold until the next reading.

    Other processes may have the same reading, so the number rises by only a quarter of the
    distance, and by at most half of itself.
    """
    free = usage.limit * (1 - CONNECTIONS_RESERVED_SHARE) - max(usage.used, usage.own)
    distance = free if is_stalled else (free - usage.own) / 2
    change = math.ceil(min(usage.own / 2, distance / 4)) if distance >= 1 else math.floor(distance)
    return max(CONNECTIONS_MIN, usage.own + change)


class _Waiter(NamedTuple):
    connection: Any
    job: Job
    since: float
    admitted: Event


class _Budget:
    """The connections that steps hold to one database.

    Attributes:
        pool_size: the size of Django's pool, or 0 without one.
        holders: Django's object for each connection, and the id of the job that opened it.
        waiters: by step. The steps take turns, so a fan-out does not delay the outbox.
    """

    def __init__(self) -> None:
        self.pool_size = 0
        self.holders: Final = WeakKeyDictionary[Any, int]()
        self.waiters: Final[dict[str, deque[_Waiter]]] = {}
        self._usage = Usage(_USUAL_LIMIT, 0, 0)
        self._read_at = self._changed_at = -math.inf
        self._lock: Final = Lock()

    def acquire(self, connection: Any, job: Job) -> None:
        """Wait until the step may connect.

        Raises:
            Cancelled: the attempt has ended meanwhile.
        """
        # A second connection never waits, or steps could each hold one that the other needs.
        has_one, now = any(id(job) in each.jobs() for each in list(_BUDGETS.values())), monotonic()
        with self._lock:
            if not self.waiters:
                self._changed_at = now
                if not self.holders and now - self._read_at > _READING_SECONDS:
                    self._usage = Usage(_USUAL_LIMIT, 0, 0)
            if has_one or (not self.waiters and len(self.holders) < self._allowed()):
                self.holders[connection] = id(job)
                return
            waiter = _Waiter(connection, job, now, Event())
            self.waiters.setdefault(job.call.name, deque()).append(waiter)
        while not waiter.admitted.is_set() and not job.is_given_up:
            job.set_waiting(True)
            if not waiter.admitted.wait(_POLL_SECONDS):
                self._admit()  # steps may be stalled, or a thread has ended without closing
        job.set_waiting(False)
        if job.is_given_up:
            self.release(connection)
            raise Cancelled("the attempt ended while it waited for a database connection")

    def jobs(self) -> list[int]:
        """The ids of the jobs that hold a connection."""
        with self._lock:
            return list(self.holders.values())

    def release(self, connection: Any) -> None:
        """The connection is closed, or could not be opened."""
        with self._lock:
            if self.holders.pop(connection, None) is not None:
                self._changed_at = monotonic()
        self._admit()

    def connected(self, connection: Any) -> None:
        """Ask the server for its usage over this new connection, if a reading is due."""
        with self._lock:
            held, now = len(self.holders), monotonic()
            own = sum(each.connection is not None for each in self.holders)
            may_rise = held >= self._allowed() and self._allowed() > self._usage.own
            is_due = may_rise or now - self._read_at > _READING_SECONDS or self._is_stalled()
            if self.pool_size or held < CONNECTIONS_MIN or not is_due:
                return
            self._read_at = now
        usage = Usage(*_read_usage(connection), own)
        if self._read_at == now:  # otherwise a later reading counts
            self._usage = usage
        self._admit()

    def _is_stalled(self) -> bool:
        return bool(self.waiters) and monotonic() - self._changed_at > CONNECTIONS_STALL_SECONDS

    def _allowed(self) -> int:
        if self.pool_size:
            return self.pool_size if self._is_stalled() else max(1, self.pool_size - 1)
        return allowed_connections(self._usage, is_stalled=self._is_stalled())

    def _admit(self) -> None:
        with self._lock:
            while self.waiters and len(self.holders) < self._allowed():
                name = next(iter(self.waiters))
                queue = self.waiters.pop(name)
                waiter = queue.popleft()
                if queue:
                    self.waiters[name] = queue
                if not waiter.job.is_given_up:
                    self.holders[waiter.connection] = id(waiter.job)
                    waiter.admitted.set()


def _read_usage(connection: Any) -> tuple[int, int]:
    """Return the tightest limit that applies to the connection, and how much of it is used. The
    driver's own cursor keeps the query away from Django's logs, wrappers and tests.
    """
    query = _USAGE_QUERIES.get(connection.vendor)
    if query and connection.settings_dict["AUTOCOMMIT"]:  # otherwise it would begin a transaction
        with suppress(connection.Database.Error), connection.connection.cursor() as cursor:
            cursor.execute(query)
            limit, used = cursor.fetchone()
            if connection.vendor == "mysql":
                cursor.execute("SELECT @@max_connections, @@max_user_connections")
                limit, of_user = cursor.fetchone()
                if 0 < of_user < limit - int(used):
                    return of_user, 0
            return int(limit), int(used)
    return _USUAL_LIMIT, 0


_BUDGETS: Final[dict[str, _Budget]] = {}
"""By the alias of the database."""
_JOBS: Final = WeakValueDictionary[int, Job]()
"""By the id of their reporter, which all parts of an attempt share."""
os.register_at_fork(after_in_child=_BUDGETS.clear)
os.register_at_fork(after_in_child=_JOBS.clear)


def limit_connections(job: Job) -> None:
    """If the program uses Django, make the job's body wait for its connections."""
    wrapper = getattr(sys.modules.get("django.db.backends.base.base"), "BaseDatabaseWrapper", None)
    if wrapper is not None and job.info.reporter is not None:
        _JOBS[id(job.info.reporter)] = job
        if not hasattr(wrapper, "flowactor_budgets"):
            wrapper.flowactor_budgets = _BUDGETS
            wrapper.connect, wrapper.close = _waiting(wrapper.connect), _releasing(wrapper.close)


def pass_on(connection: Any) -> None:
    """A step has ended. Its persistent connection is closed if other steps wait for one."""
    if connection.connection is not None and (budget := _BUDGETS.get(connection.alias)):
        if budget.waiters:
            connection.close()
        budget.release(connection)


def connection_waits() -> list[float]:
    """For each step that waits for a connection, how many seconds it has waited. For any thread."""
    queues = [queue for each in list(_BUDGETS.values()) for queue in list(each.waiters.values())]
    now = monotonic()
    return [
        now - each.since for queue in queues for each in list(queue) if not each.job.is_given_up
    ]


def _waiting(connect: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(connect)
    def connect_in_turn(connection: Any) -> None:
        info = current_step()
        job = info and _JOBS.get(id(info.reporter))
        if not job or connection.vendor == "sqlite" or _is_in_event_loop():
            connect(connection)
            return
        budget = _BUDGETS.get(connection.alias) or _BUDGETS.setdefault(connection.alias, _Budget())
        budget.pool_size = getattr(getattr(connection, "pool", None), "max_size", 0)
        budget.acquire(connection, job)
        try:
            connect(connection)
        except BaseException:
            budget.release(connection)
            raise
        budget.connected(connection)

    return connect_in_turn


def _releasing(close: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(close)
    def close_and_release(connection: Any) -> None:
        try:
            close(connection)
        finally:
            if budget := _BUDGETS.get(connection.alias):
                budget.release(connection)

    return close_and_release


def _is_in_event_loop() -> bool:
    """Waiting there would block the very steps that could close a connection."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
