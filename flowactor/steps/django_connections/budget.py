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

The steps of a process take at most half of the connections that are still available, and leave a
fifth of the server's limit alone. Both numbers come from the server, so the rule holds for any
number of nodes, workers and web servers. With Django's pool, steps leave one connection to the rest
of the program. A connection that has been held for a few seconds counts as another client's,
because its step may be waiting for steps that have not connected yet. Spare connections
(``spares``) count like those in use.

A step that holds a connection and needs another one goes first. If there is no room, one such step
at a time may exceed the limit, or else steps could each hold a connection that the other needs.

Django has no hook before it connects, so ``connect`` and ``close`` of its base class are wrapped.
Nothing here imports Django.

**Rejected alternatives.** A fixed number for each process is too small for one node, or too large
for ten. Closing the idle connection of a waiting step would lose its session settings and locks.
"""

import asyncio
import math
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from itertools import islice
from threading import Lock
from typing import Any, Final, NamedTuple, Protocol
from weakref import WeakValueDictionary, ref

from attrs import define, field

from flowactor._support.fork_safety import after_fork
from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor.concurrency.gil.system import monotonic
from flowactor.limits import CONNECTIONS_LONG_SECONDS, CONNECTIONS_MIN, CONNECTIONS_RESERVED_SHARE
from flowactor.steps.django_connections.spares import Session, Spares
from flowactor.steps.django_connections.surroundings import forget_spare_caches
from flowactor.workflow import Cancelled, StepInfo
from flowactor.workflow.steps.calls import current_step

_POLL_SECONDS: Final = 0.5
_READING_SECONDS: Final = 1.0
"""The server is asked again after this long, or as soon as steps need more connections."""
_FURTHER: Final = ""
"""The line of the waiting steps that already hold a connection."""
_PROBE_SECONDS: Final = 2.0
"""If no step has connected for this long while others wait, one of them connects just to ask."""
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


class ConnectionUser(Protocol):
    """What a budget needs of a ``Job``, or of an attempt inside a worker process."""

    info: StepInfo

    @property
    def is_given_up(self) -> bool:
        """True once nobody waits for the attempt any more."""

    def set_waiting(self, is_waiting: bool) -> None:
        """Called when the attempt begins or ends a wait for a connection."""


class Usage(NamedTuple):
    """A server allows ``limit`` connections and has ``used``, of which steps here hold ``own``."""

    limit: int
    used: int
    own: int


def allowed_connections(usage: Usage, long_held: int) -> int:
    """Return how many connections the steps of this process may hold until the next reading.
    ``long_held`` of them are counted as if other clients held them.

    Other processes may have the same reading, so the number rises by only a quarter of the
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
        is_probe: it was admitted without room, only to get a new reading.
        is_extra: it was admitted without room, because its step holds another connection.
        session: None if the connection cannot be passed on.
        news: wakes the step's thread.
    """

    connection: "ref[Any]"
    job: "ref[ConnectionUser]"
    step: str
    since: float
    may_cancel: bool
    is_admitted: bool = False
    is_probe: bool = False
    is_extra: bool = False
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

    def __init__(self) -> None:
        self.pool_size = 0
        self.spares: Final = Spares()
        self.holders: Final[dict[int, _Claim]] = {}
        self.waiters: Final[dict[str, deque[_Claim]]] = {}
        # The last reading, and when the latest reading or probe began. With no connections of our
        # own, as in this initial value, the allowance is ``CONNECTIONS_MIN``.
        self._usage = Usage(_USUAL_LIMIT, 0, 0)
        self._read_at = -math.inf
        # Held by the one waiter that is in ``_poll``. The others wait without a timeout.
        self._polling: Final = Lock()
        self._lock: Final = Lock()

    def connect(self, connection: Any, job: ConnectionUser, connect: Callable[[Any], None]) -> None:
        """Wait until the step may connect, and connect.

        Raises:
            Cancelled: the attempt has ended meanwhile.
        """
        key = id(connection)
        # The callback may run in a thread that holds the lock, so it must not take it. The polling
        # waiter finds the room that it frees.
        weak = ref(connection, lambda _: self.holders.pop(key, None))
        claim = _Claim(
            weak, ref(job), job.info.step[1], since=monotonic(), may_cancel=not job.is_given_up
        )
        while True:
            try:
                self._wait(claim, job)
                claim.session = self.spares.connect(connection, connect)
            except BaseException:
                self.release(connection)
                raise
            self._read_if_due(connection, claim)
            if not claim.is_probe or len(self.holders) <= self._allowed():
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
            is_idle = not (self.holders or self.waiters)
            if is_idle and self._reading_age() > _READING_SECONDS:
                # The reading is stale, so start again from the smallest allowance.
                self._usage = Usage(_USUAL_LIMIT, 0, 0)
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
                claim.news.get(timeout=_POLL_SECONDS)
                return
            with self._lock:
                self._drop_cancelled()
                self._admit()
                self._probe_if_due()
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
            self._read_at = monotonic()
            line = _FURTHER if _FURTHER in self.waiters else next(iter(self.waiters))
            self._grant(line, self.waiters[line][0], is_probe=True)

    def _reading_age(self) -> float:
        return monotonic() - self._read_at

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
        if claim.session.reset(connection):
            # The caller's ``close`` then releases the claim, but leaves the session open.
            connection.connection = None
            self.spares.add(claim.session)
            if (job := claim.job()) is None or job.is_given_up:  # its node may have ended
                self.spares.close()

    def _count_open(self) -> int:
        """Count the open connections, including spares. A holder may not have connected yet."""
        # Django's object has the driver's connection in its attribute ``connection``.
        drivers = [
            getattr(claim.connection(), "connection", None) for claim in list(self.holders.values())
        ]
        return len(drivers) - drivers.count(None) + len(self.spares.idle)

    def _read_if_due(self, connection: Any, claim: _Claim) -> None:
        """Ask the server for its usage over the connection that a step has just got."""
        is_new = claim.session is None or claim.session.idle_since is None  # not a reused spare
        with self._lock:
            count = len(self.holders)
            now = monotonic()
            # The last reading allowed more connections, and the steps have now taken them all.
            may_rise = is_new and count >= self._allowed() > self._usage.own
            is_due = claim.is_probe or may_rise or now - self._read_at > _READING_SECONDS
            # A pool has a fixed size, and ``CONNECTIONS_MIN`` connections are always allowed.
            if self.pool_size or count < CONNECTIONS_MIN or not is_due:
                return
            own = self._count_open()
            self._read_at = now
        usage = Usage(*_read_usage(connection), own)
        with self._lock:
            if self._read_at == now:  # otherwise a later reading counts
                self._usage = usage
            self._admit()

    def _allowed(self) -> int:
        """Return how many connections the steps may hold right now."""
        holders = list(self.holders.values())
        long_ago = monotonic() - CONNECTIONS_LONG_SECONDS
        long_held = sum([each.since < long_ago for each in holders])
        if self.pool_size:
            # Leave one connection to the rest of the program, unless all holders have had theirs
            # for long. They may be waiting for a step that needs the last one.
            return self.pool_size if long_held == len(holders) else max(1, self.pool_size - 1)
        return allowed_connections(self._usage, long_held)

    def _admit(self) -> None:
        """Admit waiting claims, beginning with steps that already hold a connection."""
        for claim in list(self.waiters.get(_FURTHER, ())):
            has_room = len(self.holders) < self._allowed()
            # To prevent a deadlock, one job at a time may exceed the limit, across all databases.
            jobs_over_limit = [each.job() for each in _all_holders() if each.is_extra]
            if has_room or not jobs_over_limit or claim.job() in jobs_over_limit:
                self._grant(_FURTHER, claim, is_extra=not has_room)
        while self.waiters and len(self.holders) < self._allowed():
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
            claim.since = monotonic()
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
"""By the alias of the database."""
_JOBS: Final = WeakValueDictionary[int, ConnectionUser]()
"""By the id of their reporter, which all parts of an attempt share."""
after_fork(_BUDGETS.clear)
after_fork(_JOBS.clear)


def limit_connections(job: ConnectionUser) -> None:
    """If the program uses Django, make the job's body wait for its connections."""
    wrapper = getattr(sys.modules.get("django.db.backends.base.base"), "BaseDatabaseWrapper", None)
    if wrapper is not None and job.info.reporter is not None:
        _JOBS[id(job.info.reporter)] = job
        if not hasattr(wrapper, "flowactor_budgets"):
            wrapper.flowactor_budgets = _BUDGETS
            wrapper.connect, wrapper.close = _waiting(wrapper.connect), _releasing(wrapper.close)


def pass_on(connection: Any) -> None:
    """A step has ended, and is about to close this connection. Keep it for the next if possible."""
    if connection.connection is not None and (budget := _BUDGETS.get(connection.alias)):
        budget.keep(connection)


def close_spare_connections() -> None:
    """Close the idle connections of all databases, when a node or a worker ends."""
    for budget in list(_BUDGETS.values()):
        budget.spares.close()
    forget_spare_caches()


def connection_waits() -> list[float]:
    """For each step that waits for a connection, how many seconds it has waited. For any thread."""
    queues = [queue for each in list(_BUDGETS.values()) for queue in list(each.waiters.values())]
    now = monotonic()
    return [now - each.since for queue in queues for each in list(queue) if not each.is_cancelled]


def _waiting(connect: Callable[[Any], None]) -> Callable[[Any], None]:
    """Wrap Django's ``connect``, so that a step first waits for room in the database's budget."""

    @wraps(connect)
    def connect_in_turn(connection: Any) -> None:
        info = current_step()
        job = info and _JOBS.get(id(info.reporter))
        if not job or connection.vendor == "sqlite" or _is_in_event_loop():
            connect(connection)
            return
        budget = _BUDGETS.get(connection.alias) or _BUDGETS.setdefault(connection.alias, _Budget())
        budget.pool_size = getattr(getattr(connection, "pool", None), "max_size", 0)
        budget.connect(connection, job, connect)

    return connect_in_turn


def _releasing(close: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(close)
    def close_and_release(connection: Any) -> None:
        try:
            close(connection)
        finally:
            if (budget := _BUDGETS.get(connection.alias)) and id(connection) in budget.holders:
                budget.release(connection)

    return close_and_release


def _is_in_event_loop() -> bool:
    """Waiting there would block the very steps that could close a connection."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
