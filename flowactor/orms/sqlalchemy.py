"""Makes steps wait for a connection of a SQLAlchemy engine, so that they cannot exhaust its pool.

A node may start a thousand steps at once, and often shares its engine with a web server. So steps
leave a part of the pool to the rest of the program. A step that finds their share used up waits
here, before it asks the pool. Unlike the pool, this has no timeout while the steps make progress,
and the clock of the step's own timeout stands still.

The rules follow those for Django (``orms.django.budget``). Steps of different names take
turns. A step that holds a connection and needs another goes first, and one such step at a time may
exceed the share. The relay of an outbox never waits.

Steps may hold their connections while they wait for other steps. So a step that has waited long,
and whose name no holder has, may exceed the share too, unless it would take the last connection.

The holders may also be waiting for a lock of a step that has had a connection, and needs one again,
as after a commit. So such steps exceed the share once no connection is being returned. They take
the last connection only if the pool has no other beyond the share.

These rules can guess wrong, and slow steps look exactly like deadlocked ones. So if the share stays
full, the waiting steps get what they would get from the pool alone, only later. If it has room for
them all, they are admitted. Otherwise those that will be retried get the pool's ``TimeoutError``,
which makes them release their locks. The others keep waiting, because the error would be final.

SQLAlchemy has no event before a checkout, so ``Engine.raw_connection`` is wrapped. Nothing here
imports SQLAlchemy.
"""

import asyncio
import math
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial, wraps
from threading import Lock
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

from attrs import define, field

from flowactor._support.database_facts import pool_capacity
from flowactor._support.fork_safety import after_fork
from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor._support.weak_registry import items_of
from flowactor.concurrency.gil.system import monotonic
from flowactor.limits import CONNECTIONS_RESERVED_SHARE
from flowactor.orms.connection_users import ConnectionUser, is_in_asyncio, is_in_event_loop, user_of
from flowactor.orms.interface import Orm
from flowactor.workflow import Cancelled
from flowactor.workflow.steps.calls import current_step

_UNLIMITED_POOL_SHARE: Final = 40
"""For a pool without a limit. Django's steps get as many on an idle server with the usual limit."""
_UNLIMITED_POOL_RESERVE: Final = 10
_STALLED_SECONDS: Final = 1.0
"""If no connection is returned for this long, one step that has had one may exceed the share."""
_STARVED_SECONDS: Final = 10.0
"""A step that has waited this long may be what the holders of the connections are waiting for."""
_STUCK_SECONDS: Final = 60.0
"""Once the share has been full for this long, steps may take the pool's last connection."""
_POLL_SECONDS: Final = 0.5
_POLLS_PER_SECOND_MAX: Final = 200
"""For all waiting steps together, since each poll takes the GIL."""
_FURTHER: Final = ""
"""The line of the waiting steps that already hold a connection, from any engine."""
_RELEASE: Final = "flowactor_release"
"""The key in a pooled connection's ``record_info`` of the function that frees its room."""


@define(eq=False)
class _Claim:
    """A step wants a connection, or has one.

    Attributes:
        wake: tells the step that it has been admitted.
        may_cancel: False for the cleanup of an attempt that was over before it asked.
        is_repeated: its step holds a connection, or has had one from this pool.
        is_extra: it was admitted without room, because other steps may be waiting for its step.
    """

    job: ConnectionUser
    wake: Callable[[], object]
    may_cancel: bool
    since: float = field(factory=monotonic)
    is_admitted: bool = False
    is_repeated: bool = False
    is_extra: bool = False

    @property
    def is_cancelled(self) -> bool:
        """True if the step should stop waiting, because its attempt has ended."""
        return self.may_cancel and self.job.is_given_up

    @property
    def name(self) -> str:
        """The name of the step or task. All tasks share one step."""
        return self.job.info.task or self.job.info.step[1]

    @property
    def is_retried(self) -> bool:
        """True if another attempt follows an error. For a task, that is not known here."""
        info = self.job.info
        return not (info.is_last_attempt or info.is_at_most_once or info.task)


class _Share:
    """The connections that steps hold from one pool.

    Attributes:
        size: how many they may hold.
        reserve: how many more the pool has.
        returned_at: when a step last returned one.
        full_since: when it last had room.
        crowded_at: when the whole pool was last too small for the holders and the waiting claims.
        lines: the waiting claims, by the name of their step or ``_FURTHER``. None is empty.
    """

    def __init__(self, size: int, reserve: int) -> None:
        self.size: Final = size
        self.reserve: Final = reserve
        self.returned_at = self.full_since = self.crowded_at = -math.inf
        self.holders: Final[set[_Claim]] = set()
        self.lines: Final[dict[str, deque[_Claim]]] = {}
        self._served: Final = WeakSet[ConnectionUser]()
        self._returned: Final[deque[_Claim]] = deque()
        self._lock: Final = Lock()

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Lock the share for the block, and then admit the claims that fit."""
        with self._lock:
            yield
            self._admit()
        self._settle_returned()

    def add(self, claim: _Claim) -> None:
        """Queue a claim, which may be admitted at once."""
        with self._changing():
            holders = [each for share in _all_shares() for each in list(share.holders)]
            has_connection = any(each.job is claim.job for each in holders)
            claim.is_repeated = has_connection or claim.job in self._served
            line = _FURTHER if has_connection else claim.name
            self.lines.setdefault(line, deque()).append(claim)

    def admit_now(self, claim: _Claim) -> None:
        """Let a claim pass although there may be no room."""
        with self._changing():
            self._leave_line(claim)
            claim.is_admitted = True
            self.holders.add(claim)

    def poll(self) -> None:
        """Use the room of connections that finished attempts have failed to return."""
        with self._changing():
            pass

    def release(self, claim: _Claim) -> None:
        """Withdraw a claim, whether or not it was admitted. This never waits for the lock, because
        the garbage collector may return a connection in a thread that holds it.
        """
        self._returned.append(claim)
        self._settle_returned()

    def _settle_returned(self) -> None:
        # Whoever holds the lock comes here afterwards, so no claim is left behind.
        while self._returned and self._lock.acquire(blocking=False):
            try:
                while self._returned:
                    claim = self._returned.popleft()
                    if claim.is_admitted:
                        self.holders.discard(claim)
                        self._served.add(claim.job)
                        self.returned_at = monotonic()
                    else:
                        self._leave_line(claim)
                self._admit()
            finally:
                self._lock.release()

    def _leave_line(self, claim: _Claim) -> None:
        for name, line in list(self.lines.items()):
            if claim in line:
                line.remove(claim)
                if not line:
                    del self.lines[name]

    def _admit(self) -> None:
        if not self.lines:
            return
        # A connection that has outlived its attempt counts as the program's own.
        self.holders.difference_update([each for each in self.holders if each.job.has_outcome])
        if len(self.holders) < self.size:
            self.full_since = monotonic()
        for claim in list(self.lines.get(_FURTHER, ())):
            has_room = len(self.holders) < self.size
            if has_room or all(each.job is claim.job for each in self.holders if each.is_extra):
                self._leave_line(claim)
                self._grant(claim, is_extra=not has_room)
        while self.lines and len(self.holders) < self.size:
            # Reinserting the line moves it to the end, so that the lines take turns.
            name = next(iter(self.lines))
            line = self.lines.pop(name)
            self._grant(line.popleft(), is_extra=False)
            if line:
                self.lines[name] = line
        self._admit_stalled()
        if self.reserve > 1 and len(self.holders) == self.size:
            self._admit_starved()
        self._admit_all()

    def _admit_all(self) -> None:
        spare = self.size + self.reserve - len(self.holders) - sum(map(len, self.lines.values()))
        if spare < 0:
            self.crowded_at = monotonic()
            return
        due = monotonic() - (_STARVED_SECONDS if spare else _STUCK_SECONDS)
        if max(self.full_since, self.crowded_at) < due:
            for claim in [each for line in self.lines.values() for each in line]:
                if claim.since < due:
                    self._leave_line(claim)
                    self._grant(claim, is_extra=True)

    def is_hopeless(self, claim: _Claim) -> bool:
        """True if the claim has waited long in vain, while the whole pool was too small."""
        since = max(claim.since, self.full_since)
        return self.crowded_at > since and monotonic() - since > _STUCK_SECONDS

    def _admit_stalled(self) -> None:
        extra = len(self.holders) - self.size
        patience = _STALLED_SECONDS if extra == 0 and self.reserve > 1 else _STARVED_SECONDS
        due = monotonic() - patience
        if self.returned_at > due or extra >= max(self.reserve - 1, min(self.reserve, 1)):
            return
        claims = [each for line in self.lines.values() for each in line if each.is_repeated]
        claim = min(claims, key=lambda each: each.since, default=None)
        if claim is not None and claim.since < due:
            self._leave_line(claim)
            self._grant(claim, is_extra=True)

    def _admit_starved(self) -> None:
        holding = {each.name for each in self.holders}
        claims = [line[0] for name, line in self.lines.items() if name not in holding]
        claim = min(claims, key=lambda each: each.since, default=None)
        if claim is not None and monotonic() - claim.since > _STARVED_SECONDS:
            self._leave_line(claim)
            self._grant(claim, is_extra=True)

    def _grant(self, claim: _Claim, *, is_extra: bool) -> None:
        if not claim.is_cancelled:
            claim.is_admitted = True
            claim.is_extra = is_extra
            self.holders.add(claim)
        with suppress(RuntimeError):  # its event loop has closed
            claim.wake()

    def poll_seconds(self) -> float:
        """How long a waiting step sleeps. Nothing wakes it if its attempt ends."""
        waiting = sum(map(len, list(self.lines.values())))
        return max(_POLL_SECONDS, waiting / _POLLS_PER_SECOND_MAX)


_SHARES: Final = WeakKeyDictionary[Any, _Share | None]()
"""By their pool."""
after_fork(_SHARES.clear)


def _share_engines(attempt: ConnectionUser) -> None:
    """Make steps wait for the connections of all engines. A worker process shares no pool."""
    if attempt.has_own_process:
        return
    sql = sys.modules.get("sqlalchemy")
    if sql is None or hasattr(getattr(sql, "Engine", None), "flowactor_shares"):
        return
    # These are missing while another thread is importing the package.
    if all(hasattr(sql, name) for name in ("Engine", "Pool", "event")):
        sql.Engine.flowactor_shares = _SHARES
        for event in ("checkin", "detach"):
            sql.event.listen(sql.Pool, event, _release)
        sql.Engine.raw_connection = _waiting(sql.Engine.raw_connection)


def engine_waits() -> list[float]:
    """For each step that waits for a connection, how many seconds it has waited. For any thread."""
    lines = [list(line) for each in _all_shares() for line in list(each.lines.values())]
    now = monotonic()
    return [now - claim.since for line in lines for claim in line if not claim.is_cancelled]


def _all_shares() -> list[_Share]:
    return [share for _, share in items_of(_SHARES) if share is not None]


def _share_of(engine: Any) -> _Share | None:
    pool = engine.pool
    if pool not in _SHARES:
        share = None
        if (capacity := pool_capacity(pool)) is not None:
            size = max(1, capacity - math.ceil(capacity * CONNECTIONS_RESERVED_SHARE))
            share = _Share(size, reserve=capacity - size)
        elif engine.dialect.name != "sqlite":
            share = _Share(_UNLIMITED_POOL_SHARE, _UNLIMITED_POOL_RESERVE)
        _SHARES.setdefault(pool, share)
    return _SHARES[pool]


def _waiting(connect: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``Engine.raw_connection``, so that a step first waits for room in the share."""

    @wraps(connect)
    def connect_in_turn(engine: Any, *args: Any, **kwargs: Any) -> Any:
        job = user_of(current_step())
        if job is None or job.has_own_process or job.info.is_housekeeping:
            return connect(engine, *args, **kwargs)
        if (share := _share_of(engine)) is None:
            return connect(engine, *args, **kwargs)
        claim = _Claim(job, wake=lambda: None, may_cancel=not job.is_given_up)
        try:
            _wait(engine, share, claim)
            pooled = connect(engine, *args, **kwargs)
        except BaseException:
            share.release(claim)
            raise
        _release(None, pooled)  # some pools lend one connection several times
        pooled.record_info[_RELEASE] = partial(share.release, claim)
        return pooled

    return connect_in_turn


def _release(_driver: object, record: Any) -> None:
    """Listens for connections that return to their pool, or leave it for good."""
    if release := (record.record_info or {}).pop(_RELEASE, None):
        release()


def _wait(engine: Any, share: _Share, claim: _Claim) -> None:
    """Return once the claim is admitted.

    Raises:
        Cancelled: the attempt has ended meanwhile.
        sqlalchemy.exc.TimeoutError: the steps may be deadlocked, and this one will be retried.
    """
    patience = math.inf
    if engine.dialect.is_async and is_in_asyncio():
        claim.wake, sleep = _asyncio_alarm()
    elif is_in_event_loop():
        share.admit_now(claim)
        return
    else:
        claim.wake, sleep = _thread_alarm()
        # An async step has borrowed this thread from a pool. The steps that hold the connections
        # may need such a thread to return them, so it must not be occupied forever.
        if not claim.job.is_plain:
            has_limit = pool_capacity(engine.pool) is not None
            patience = engine.pool.timeout() if has_limit else _STARVED_SECONDS
    share.add(claim)
    try:
        while not (claim.is_admitted or claim.is_cancelled):
            claim.job.set_waiting(True)
            if monotonic() - max(claim.since, share.returned_at) > patience:
                share.admit_now(claim)
            elif claim.is_retried and share.is_hopeless(claim):
                raise sys.modules["sqlalchemy.exc"].TimeoutError(
                    f"the {share.size} connections that steps may take from this pool have been in"
                    f" use for {_STUCK_SECONDS:g} s, and their steps may be waiting for this one."
                    " Raise pool_size, or do not hold a connection during long waits"
                )
            elif not sleep(share.poll_seconds()):
                share.poll()
    finally:
        claim.job.set_waiting(False)
    if not claim.is_admitted:
        raise Cancelled("the attempt ended while it waited for a database connection")


_Alarm = tuple[Callable[[], object], Callable[[float], bool]]
"""A function that wakes a step from any thread, and one with which the step sleeps for at most so
many seconds. The latter returns whether the step was woken.
"""


def _thread_alarm() -> _Alarm:
    news = TimedQueue[None]()

    def sleep(seconds: float) -> bool:
        with suppress(Empty):
            news.get(seconds)
            return True
        return False

    return partial(news.put, None), sleep


def _asyncio_alarm() -> _Alarm:
    """An async engine runs in a greenlet, from which SQLAlchemy can await a coroutine."""
    is_woken = asyncio.Event()

    async def wait(seconds: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await is_woken.wait()
        return is_woken.is_set()

    def sleep(seconds: float) -> bool:
        return bool(sys.modules["sqlalchemy.util"].await_only(wait(seconds)))

    return partial(asyncio.get_running_loop().call_soon_threadsafe, is_woken.set), sleep


SQLALCHEMY: Final = Orm("sqlalchemy", engine_waits, prepare=_share_engines)
