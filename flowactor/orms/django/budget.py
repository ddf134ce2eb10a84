"""Makes steps wait for a connection of Django's ORM, so that they cannot exhaust the database.

Django opens a connection for each thread, and has no limit unless its pool is enabled. So a step
that is about to connect waits here until there is room. Steps that never connect never wait.

Each database has a ``_Budget``. A step's thread puts a ``_Claim`` into the queue for steps of that
name. ``_admit`` moves claims to ``holders`` while there is room, and closing the connection
releases the claim. The room follows from the last *reading*, a query for the server's limit and
usage. A job is one attempt of a step, and its ``set_waiting`` stops the clock of its timeout. A
reading needs a connection, so a claim is sometimes admitted without room, to probe the server.

``_admit`` and ``_grant`` need the budget's lock. Other budgets and the garbage collector access
``holders`` without that lock, so copy it with ``list`` before iterating.

The steps of a node take at most half of the connections that are still available, and leave a
fifth of the server's limit alone. Both numbers come from the server, so the rule holds for any
number of nodes, workers and web servers. A connection that has been held for a few seconds counts
as another client's, because its step may be waiting for steps that have not connected yet. Spare
connections (``spares``) count like those in use. With Django's pool, steps instead leave one of its
connections to the rest of the program. If they keep all others for long, they may be waiting for
another step, so one step at a time connects outside the pool.

The node and each of its worker processes have their own ``_Budget``. They see each other's
connections and readings through ``node_share``, and take turns. The relay of an outbox never waits.

A step that holds a connection and needs another one goes first. If there is no room, one such step
at a time may exceed the limit, or else steps could each hold a connection that the other needs.

Django has no hook before it connects, so ``connect`` and ``close`` of its base class are wrapped.

**Rejected alternatives.** A fixed number for each process is too small for one node, or too large
for ten. Closing the idle connection of a waiting step would lose its session settings and locks.
"""

import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from importlib import import_module
from itertools import islice
from threading import Lock
from typing import Any, Final, NamedTuple
from weakref import ref

from attrs import define, field

from flowactor._support.fork_safety import after_fork
from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor.concurrency.gil.system import monotonic
from flowactor.limits import CONNECTIONS_LONG_SECONDS, CONNECTIONS_MIN, CONNECTIONS_RESERVED_SHARE
from flowactor.orms.connection_users import ConnectionUser, is_in_event_loop, user_of
from flowactor.orms.django.helper_threads import current_attempt, is_in_shared_thread
from flowactor.orms.django.session_errors import watch_errors
from flowactor.orms.django.spares import Session, Spares
from flowactor.orms.django.surroundings import forget_spare_caches
from flowactor.orms.node_share import (
    NodeShare,
    Row,
    is_child_process,
    waiting_processes,
)
from flowactor.workflow import Cancelled
from flowactor.workflow.steps.calls import current_step

_POLL_SECONDS: Final = 0.5
_SHARED_POLL_SECONDS: Final = 0.02
"""While other processes of the node use the database. They cannot wake a waiting step."""
_POOL_LIFETIME_SECONDS: Final = 3600
"""The default of the pool's ``max_lifetime``."""
_READING_SECONDS: Final = 1.0
"""The server is asked again after this long, or as soon as steps need more connections."""
_FURTHER: Final = ""
"""The line of the waiting steps that already hold a connection."""
_PROBE_SECONDS: Final = 2.0
"""If no step has connected for this long while others wait, one of them connects just to ask."""
_STARVED_SECONDS: Final = 10.0
"""If steps have got nothing from Django's pool for this long, one of them connects outside it."""
_USUAL_LIMIT: Final = 100
"""Assumed for a server that cannot be asked. It is also PgBouncer's default for its clients."""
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


def allowed_connections(usage: Usage, long_held: int) -> int:
    """Return how many connections the steps of this node may hold until the next reading.
    ``long_held`` of them are counted as if other clients held them.

    Other nodes may have the same reading, so the number rises by only a quarter of the
    distance, and by at most half of itself.
    """
    free = usage.limit * (1 - CONNECTIONS_RESERVED_SHARE) - max(usage.used, usage.own)
    # The goal is to hold as many connections as remain free. With a limit of 100 and 20 in use, 10
    # of them here, 60 are free. The distance is 25, and the result is 10 + 5.
    distance = (free - max(0, usage.own - long_held)) / 2
    change = math.ceil(min(usage.own / 2, distance / 4)) if distance >= 1 else math.floor(distance)
    return max(CONNECTIONS_MIN, usage.own + change)


@define(eq=False)
class _Claim:
    """A step wants a connection, or has one.

    Attributes:
        connection: a weak reference to Django's object, since a thread may end without closing it.
        since: when the step began to wait, and then when it was admitted.
        may_cancel: False for the cleanup of an attempt that was over before it asked.
        is_of_relay: it belongs to the relay of an outbox.
        is_probe: it was admitted without room, only to get a new reading.
        is_extra: it was admitted without room, because its step holds another connection.
        is_starved: it was admitted without room in Django's pool, and connects outside the pool.
        session: None if the connection cannot be passed on.
        news: wakes the step's thread.
    """

    connection: "ref[Any]"
    job: "ref[ConnectionUser]"
    step: str
    since: float
    may_cancel: bool
    is_of_relay: bool
    is_admitted: bool = False
    is_probe: bool = False
    is_extra: bool = False
    is_starved: bool = False
    session: Session | None = None
    news: "TimedQueue[None]" = field(factory=TimedQueue)

    @property
    def is_cancelled(self) -> bool:
        """True if the step should stop waiting, because its attempt has ended."""
        if not self.may_cancel:
            return False
        job = self.job()
        return job is None or job.is_given_up


class _Budget:
    """The connections that steps hold to one database.

    Attributes:
        pool_size: the size of Django's pool, or 0 without one.
        holders: the admitted claims, by the id of Django's object for the connection.
        waiters: the lines, by the name of their step or ``_FURTHER``. Empty lines are removed. The
            lines take turns, so a thousand calls of one step do not delay the other steps.
    """

    def __init__(self, name: str) -> None:
        self.pool_size = 0
        self._share: Final = NodeShare(name, self._describe)
        self.spares: Final = Spares(self._is_wanted_elsewhere, self._share.publish)
        self.holders: Final[dict[int, _Claim]] = {}
        self.waiters: Final[dict[str, deque[_Claim]]] = {}
        # The last reading, its time, and when the latest reading or probe began. With no
        # connections of our own, as in this initial value, the allowance is ``CONNECTIONS_MIN``.
        self._usage = Usage(_USUAL_LIMIT, 0, 0)
        self._read_at = self._asked_at = -math.inf
        # Since when this process has been waiting for its turn, and when it last had one.
        self._waiting_since = math.inf
        self._admitted_at = 0.0
        self._others: list[Row] = []  # the node's other processes, as of the last ``_look_around``
        # Held by the one waiter that is in ``_poll``. The others wait without a timeout.
        self._polling: Final = Lock()
        self._lock: Final = Lock()

    def connect(
        self,
        connection: Any,
        job: ConnectionUser,
        connect: Callable[[Any], None],
        *,
        may_wait: bool,
    ) -> None:
        """Wait until the step may connect, and connect. Without ``may_wait``, the connection counts
        toward the share, but is opened at once.

        Raises:
            Cancelled: the attempt has ended meanwhile.
        """
        key = id(connection)
        # The callback may run in a thread that holds the lock, so it must not take it. The polling
        # waiter finds the room that it frees.
        weak = ref(connection, lambda _: self.holders.pop(key, None))
        claim = _Claim(
            weak,
            ref(job),
            job.info.step[1],
            since=monotonic(),
            may_cancel=not job.is_given_up,
            is_of_relay=job.info.is_housekeeping,
        )
        while True:
            try:
                if may_wait:
                    self._wait(claim, job)
                else:
                    self.holders[key] = claim
                if claim.is_starved:
                    _bypass_pool(connection)
                    connection.settings_dict["CONN_MAX_AGE"] = 0
                    connection.flowactor_was_starved = True
                claim.session = self.spares.connect(connection, connect)
            except BaseException:
                self.release(connection)
                raise
            self._share.publish()  # it may have taken a spare
            self._read_if_due(connection, claim)
            if not claim.is_probe or self._count_taken() <= self._allowed():
                return
            # The probe has found no room. It returns to the front of its line.
            connection.close()

    def _wait(self, claim: _Claim, job: ConnectionUser) -> None:
        """Queue the claim, and block until it is admitted or cancelled."""
        has_connection = job in [each.job() for each in _all_holders()]
        line = _FURTHER if has_connection else claim.step
        # If others are waiting, even the lock may take a while, so stop the clock now.
        if self.waiters:
            job.set_waiting(True)
        with self._lock:
            self._look_around()
            is_idle = not (self._count_taken() or self.waiters)
            if is_idle and self._reading_age() > _READING_SECONDS:
                # The reading is stale, so start again from the smallest allowance.
                self._usage, self._read_at = Usage(_USUAL_LIMIT, 0, 0), monotonic()
            claim.is_admitted = False
            queue = self.waiters.setdefault(line, deque())
            if claim.is_probe:  # it has already had its turn, and found no room
                queue.appendleft(claim)
            else:
                queue.append(claim)
            self._admit()
        while not (claim.is_admitted or claim.is_cancelled):
            job.set_waiting(True)
            if self._polling.acquire(blocking=False):
                self._poll(claim)
            else:
                claim.news.get()
        job.set_waiting(False)
        # Wake another waiter to take over the polling. The last in its line will stay longest.
        if self.waiters and not self._polling.locked():
            with self._lock:
                for queue in islice(self.waiters.values(), 1):
                    queue[-1].news.put(None)
        if not claim.is_admitted:
            raise Cancelled("the attempt ended while it waited for a database connection")

    def _poll(self, claim: _Claim) -> None:
        """Wait for news, and if none comes in time, re-examine all waiting claims.

        Nothing wakes a waiter when its attempt is cancelled, connections age, or other clients
        disconnect. One waiter polls for all, since hundreds of timers would compete for the GIL.
        The caller has acquired ``_polling``, and this method releases it.
        """
        try:
            with suppress(Empty):
                claim.news.get(timeout=_SHARED_POLL_SECONDS if self._others else _POLL_SECONDS)
                return
            self._share.forget_dead_processes()
            if self.spares.idle and self._is_wanted_elsewhere():
                self.spares.close()
            with self._lock:
                self._drop_cancelled()
                self._admit()
                self._probe_if_due()
                self._admit_starved()
        finally:
            self._polling.release()

    def _drop_cancelled(self) -> None:
        """Remove the cancelled claims from their lines, and wake their threads. Needs the lock."""
        for line, queue in list(self.waiters.items()):
            cancelled = [claim for claim in queue if claim.is_cancelled]
            for claim in cancelled:
                queue.remove(claim)
                claim.news.put(None)
            if not queue:
                del self.waiters[line]

    def _probe_if_due(self) -> None:
        """Admit one claim without room, since a new reading needs a connection. Needs the lock."""
        if self.waiters and not self.pool_size and self._reading_age() > _PROBE_SECONDS:
            self._asked_at = monotonic()
            line = _FURTHER if _FURTHER in self.waiters else next(iter(self.waiters))
            self._grant(line, self.waiters[line][0], is_probe=True)
            self._publish()

    def _admit_starved(self) -> None:
        """Admit one claim beyond the share of a pool, if nothing has moved. Needs the lock."""
        if self.waiters and self.pool_size and len(self.holders) == self._allowed():
            line = next(iter(self.waiters))
            claim = self.waiters[line][0]
            if monotonic() - max(claim.since, self._admitted_at) > _STARVED_SECONDS:
                claim.is_starved = True
                self._grant(line, claim)
                self._publish()

    def _reading_age(self) -> float:
        return monotonic() - self._asked_at

    def _describe(self) -> Row:
        """This process's row for the other processes. To them, a pool is just another client."""
        if self.pool_size:
            return Row()
        counts = len(self.holders), len(self.spares.idle)
        times = self._admitted_at, self._waiting_since, self._asked_at, self._read_at
        return Row(*counts, *times, *self._usage)

    def _publish(self) -> None:
        """Tell the other processes what has changed. Needs the lock."""
        self._waiting_since = min(self._waiting_since, monotonic()) if self.waiters else math.inf
        self._share.publish()

    def _look_around(self) -> None:
        """Read the rows of the other processes, and adopt their newest reading. Needs the lock."""
        self._others = [] if self.pool_size else self._share.others()
        for row in self._others:
            self._asked_at = max(self._asked_at, row.asked_at)
            if row.read_at > self._read_at:
                self._usage, self._read_at = Usage(row.limit, row.used, row.own), row.read_at

    def _is_wanted_elsewhere(self) -> bool:
        """True if another process of the node is waiting for room."""
        # A process also shows up as waiting for the moment in which it looks for room.
        a_moment_ago = monotonic() - _SHARED_POLL_SECONDS
        if not any(row.waiting_since < a_moment_ago for row in self._share.others()):
            return False
        self._share.forget_dead_processes()
        return True

    def _count_elsewhere(self) -> int:
        """Count the connections of the other processes. Their spares are of no use here."""
        return sum([row.holders + row.spares for row in self._others])

    def _count_taken(self) -> int:
        return len(self.holders) + self._count_elsewhere()

    def _has_room(self) -> bool:
        """True if there is room after each process that has waited longer has had its turn."""
        ahead = sum([row.waiting_since < self._waiting_since for row in self._others])
        return self._count_taken() + ahead < self._allowed()

    def release(self, connection: Any) -> None:
        """Free the room of a connection that was closed, or could not be opened."""
        with self._lock:
            self.holders.pop(id(connection), None)
            self._admit()

    def keep(self, connection: Any) -> None:
        """Take the session from Django's object as a spare, unless the steps have too many."""
        claim = self.holders.get(id(connection))
        if not (claim and claim.session) or self._count_open() > self._allowed():
            return
        if not self._is_wanted_elsewhere() and claim.session.reset(connection):
            # The caller's ``close`` then releases the claim, but leaves the session open.
            connection.connection = None
            self.spares.add(claim.session)
            if (job := claim.job()) is None or job.is_given_up:  # its node may have ended
                self.spares.close()

    def _count_open(self) -> int:
        """Count the node's connections, including spares. A holder may not have connected yet."""
        # Django's object has the driver's connection in its attribute ``connection``.
        drivers = [
            getattr(claim.connection(), "connection", None) for claim in list(self.holders.values())
        ]
        return len(drivers) - drivers.count(None) + len(self.spares.idle) + self._count_elsewhere()

    def _read_if_due(self, connection: Any, claim: _Claim) -> None:
        """Ask the server for its usage over the connection that a step has just got."""
        is_new = claim.session is None or claim.session.idle_since is None  # not a reused spare
        with self._lock:
            self._look_around()
            count = self._count_taken()
            now = monotonic()
            # The last reading allowed more connections, and the steps have now taken them all.
            may_rise = is_new and count >= self._allowed() > self._usage.own
            is_due = claim.is_probe or may_rise or now - self._asked_at > _READING_SECONDS
            # A pool has a fixed size, and ``CONNECTIONS_MIN`` connections are always allowed.
            if self.pool_size or count < CONNECTIONS_MIN or not is_due:
                return
            self._share.forget_dead_processes()
            self._look_around()
            own = self._count_open()
            self._asked_at = now
            self._publish()
        usage = Usage(*_read_usage(connection), own)
        with self._lock:
            if self._read_at <= now:  # otherwise a later reading counts
                self._usage, self._read_at = usage, now
            self._admit()

    def _allowed(self) -> int:
        """Return how many connections the steps may hold right now."""
        if self.pool_size:
            return max(1, self.pool_size - 1)
        long_ago = monotonic() - CONNECTIONS_LONG_SECONDS
        long_held = sum([each.since < long_ago for each in list(self.holders.values())])
        long_held += sum([row.holders for row in self._others if row.admitted_at < long_ago])
        return allowed_connections(self._usage, long_held)

    def _admit(self) -> None:
        """Admit waiting claims, beginning with steps that already hold a connection."""
        # Publish before looking, so that two processes do not both take the last room.
        self._publish()
        if self.waiters:
            self._look_around()
            self._admit_further()
            self._admit_first()
            self._publish()

    def _admit_further(self) -> None:
        for claim in list(self.waiters.get(_FURTHER, ())):
            has_room = self._count_taken() < self._allowed()
            # To prevent a deadlock, one job at a time may exceed the limit, across all databases.
            jobs_over_limit = [each.job() for each in _all_holders() if each.is_extra]
            if has_room or not jobs_over_limit or claim.job() in jobs_over_limit:
                self._grant(_FURTHER, claim, is_extra=not has_room)

    def _admit_first(self) -> None:
        while self.waiters and self._has_room():
            # Skip a step while an earlier attempt of it waits for a second connection, to any
            # database. The databases may share a server, where a new attempt would take its room.
            lines = [list(each.waiters.get(_FURTHER, ())) for each in list(_BUDGETS.values())]
            stuck_steps = {claim.step for line in lines for claim in line}
            step = next((name for name in self.waiters if name not in stuck_steps), None)
            if step is None:
                return
            self._grant(step, self.waiters[step][0])

    def _grant(
        self, line: str, claim: _Claim, *, is_probe: bool = False, is_extra: bool = False
    ) -> None:
        """Take a claim out of its line, admit it unless it is cancelled, and wake its thread."""
        # Reinserting the line moves it to the end, so that the lines take turns.
        queue = self.waiters.pop(line)
        queue.remove(claim)
        if queue:
            self.waiters[line] = queue
        if not claim.is_cancelled:
            claim.since = self._admitted_at = self._waiting_since = monotonic()
            claim.is_probe = is_probe
            claim.is_extra = is_extra
            self.holders[id(claim.connection())] = claim
            claim.is_admitted = True
        claim.news.put(None)


def _all_holders() -> list[_Claim]:
    return [x for each in list(_BUDGETS.values()) for x in list(each.holders.values())]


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
                # The first column was only the name of the status variable. A user's limit of 0
                # means that there is none.
                cursor.execute("SELECT @@max_connections, @@max_user_connections")
                limit, user_limit = cursor.fetchone()
                if 0 < user_limit < limit - int(used):
                    return user_limit, 0
            elif limit - used > _USUAL_LIMIT:
                # A pooler such as PgBouncer gives its clients a process id that is not the
                # server's.
                cursor.execute("SELECT pg_backend_pid()")
                if cursor.fetchone()[0] != connection.connection.info.backend_pid:
                    return _USUAL_LIMIT, 0  # a pooler has a limit of its own
            return int(limit), int(used)
    return _USUAL_LIMIT, 0


_BUDGETS: Final[dict[str, _Budget]] = {}
"""By the alias of the database. The relay of its outbox has a budget of its own."""
after_fork(_BUDGETS.clear)


def limit_connections() -> None:
    """Make steps wait for their connections. Call this once, if the program uses Django."""
    wrapper = import_module("django.db.backends.base.base").BaseDatabaseWrapper
    wrapper.flowactor_budget = None  # each object gets the budget in which it has a claim
    wrapper.connect, wrapper.close = _waiting(wrapper.connect), _releasing(wrapper.close)


def pass_on(connection: Any) -> None:
    """A step is about to close this connection. Keep it for the next step if possible."""
    budget = getattr(connection, "flowactor_budget", None)
    if connection.connection is not None and budget is not None:
        budget.keep(connection)


def close_spare_connections() -> None:
    """Close the idle connections of all databases, when a node or a worker ends."""
    for budget in list(_BUDGETS.values()):
        budget.spares.close()
    forget_spare_caches()


def connection_waits() -> list[float]:
    """For each step that waits for a connection, here or in a worker process, how many seconds it
    has waited. For any thread.
    """
    queues = [queue for each in list(_BUDGETS.values()) for queue in list(each.waiters.values())]
    times = [each.since for queue in queues for each in list(queue) if not each.is_cancelled]
    now = monotonic()
    return [now - since for since in times + waiting_processes()]


def _waiting(connect: Callable[[Any], None]) -> Callable[[Any], None]:
    """Wrap Django's ``connect``, so that a step first waits for room in the database's budget."""

    @wraps(connect)
    def connect_in_turn(connection: Any) -> None:
        attempt = current_attempt()  # the thread of a pool may have nothing else of the context
        job = user_of(current_step() or (attempt.info if attempt else None))
        if job is None or connection.vendor == "sqlite":
            connect(connection)
            return
        name = connection.alias
        if job.info.is_housekeeping:
            name += " for the relay"
        if job.info.is_housekeeping or is_child_process():
            _bypass_pool(connection)
        budget = _BUDGETS.get(name) or _BUDGETS.setdefault(name, _Budget(name))
        if not hasattr(connection, "flowactor_was_starved"):  # then only this object has no pool
            budget.pool_size = getattr(getattr(connection, "pool", None), "max_size", 0)
        connection.flowactor_budget = budget
        watch_errors(connection)
        budget.connect(connection, job, connect, may_wait=_may_wait(job))

    return connect_in_turn


def _may_wait(job: ConnectionUser) -> bool:
    """False if a wait in this thread could block the steps that have to free the room."""
    if job.info.is_housekeeping or is_in_event_loop():
        return False
    # Other steps may be queuing for this thread. It has at most one connection that it can hand
    # over, so the size of its pool is a limit too.
    if is_in_shared_thread() or current_step() is None:
        return all(each.job() is job for each in _all_holders() if not each.is_of_relay)
    return True


def _bypass_pool(connection: Any) -> None:
    """Let this connection object use spares instead of Django's pool.

    The relay must not wait for a pool that users' work has exhausted. In worker processes, the idle
    connections of all their pools together would exceed the node's share.
    """
    options = dict(connection.settings_dict["OPTIONS"])
    if connection.vendor == "postgresql" and (pool := options.pop("pool", None)):
        age = (pool if isinstance(pool, dict) else {}).get("max_lifetime", _POOL_LIFETIME_SECONDS)
        changes = {"OPTIONS": options, "CONN_MAX_AGE": age}
        connection.settings_dict = {**connection.settings_dict, **changes}


def _releasing(close: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(close)
    def close_and_release(connection: Any) -> None:
        try:
            close(connection)
        finally:
            if (budget := connection.flowactor_budget) and id(connection) in budget.holders:
                budget.release(connection)

    return close_and_release
