"""Gets a ``once`` step past a lost process, a lost connection and a database that is down.

**A lost process.** An attempt locks its step's row until its transaction ends. If its machine goes
silent, the server keeps that lock, and the next attempt would wait for hours. But an attempt that
is only slow must be left alone, even if it has timed out. To tell the two apart:

1. Each attempt first takes the mark of its step (see ``server_sessions``).
2. If another session has the mark, the attempt leaves a question in the database
   (``outbox.questions``), and tries again shortly. It waits outside a transaction.
3. A process with a transaction that lasts for some seconds answers its questions, from another
   thread and connection (``_Watcher``).
4. If a question stays unanswered, the waiting attempt ends that session. If the server denies that,
   the relay reports the session.

A wrong verdict cannot write anything twice: the step's row still admits one commit, and the ended
transaction is rolled back.

**A lost connection.** The watcher also looks up the sessions of its own process. If one has
disappeared, or is idle although the attempt waits for an answer, it shuts that connection down.
This ends with the transaction, because a pooler may then close the session while the connection
stays healthy.

**A database that is down.** If one of flowactor's own statements fails before the function is
called, or loses the connection afterwards, the attempt says so (``machine.attempts``). An error
inside the function is the function's own.

**Rejected alternatives.** A timeout for idle transactions would end a step that waits for an API.
Keeping the transaction busy from another thread is unsafe with most drivers. The cluster cannot say
which processes are alive, because it does not know the processes of executors.
"""

import hashlib
import logging
import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context
from functools import partial
from threading import Lock, Thread
from typing import Any, Final, Self

import flowactor as fa
from flowactor._support.fork_safety import after_fork
from flowactor._support.silent_sockets import DriverSocket
from flowactor._support.thread_errors import keep_running
from flowactor._support.timed_queue import sleep
from flowactor.ext import time_limits
from flowactor.ext.once import OnceCall
from flowactor.ext.outbox import Tables, questions
from flowactor.ext.server_sessions import Sessions
from flowactor.extending import Reason, give_reason

LOOK_SECONDS: Final = 3.0
"""How often a watcher looks. It connects only for transactions that it has seen before."""
_PAUSE_SECONDS_MIN: Final = 0.05
_PAUSE_SECONDS_MAX: Final = 1.0
"""The pause between two tries to take a mark doubles within these limits."""
_RETRY_SECONDS_MAX: Final = 10
"""While the database is down, the wait before the next attempt grows to this length."""

OnNewConnection = Callable[[Callable[[Tables], Any]], Any]
"""Calls a function in a transaction, on a connection that belongs to no pool. It blocks."""


class WatchedAttempt:
    """One attempt of a ``once`` step. Enter it around all of the attempt's work with the database.

    Call ``begin`` and ``take_mark``. Until that succeeds, end the transaction, call ``ask``, pause,
    and begin again. Then call the function inside ``running``, put the later statements between
    ``expect_answer`` and ``stop_expecting``, call ``note_commit`` as soon as the transaction has
    committed, and always call ``release_mark``.

    Args:
        call: the call of the step.
        database: identifies the database within this process.
        on_new_connection: the watcher's access to it.

    Attributes:
        mark, session: the step's mark, and the session that has taken it, or None.
        has_time_limits: False for an at-most-once step, which cannot be given back. It waits for
            its connection as long as necessary, for example in the queue of a busy PgBouncer.
    """

    def __init__(
        self, call: OnceCall, database: Hashable, on_new_connection: OnNewConnection
    ) -> None:
        self.mark = ""
        self.session: int | None = None
        info = fa.step_info()
        self.has_time_limits: Final = not info.is_at_most_once or bool(info.task)
        self._call: Final = call
        self._watcher: Final = _WATCHERS.get(database) or _WATCHERS.setdefault(database, _Watcher())
        self._on_new_connection: Final = on_new_connection
        self._socket = DriverSocket(None)
        self._cleanup: Final = ExitStack()
        self._pause_seconds = _PAUSE_SECONDS_MIN / 2
        self._has_warned = False
        self._is_called = False
        self._has_returned = False
        self._is_committed = False
        self._function_error: BaseException | None = None
        self._wait: _Wait | None = None  # None while the application's code is running

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self._cleanup.close()
        original, self._function_error = self._function_error, None
        # The rollback was cut short, which must not replace the function's own error.
        if self._socket.is_shut_down and original is not None and error is not original:
            raise original

    def begin(self, driver: Any) -> None:
        """Call this with the driver's connection, before its first statement."""
        self._cleanup.close()
        seconds = time_limits.ANSWER_SECONDS if self.has_time_limits else math.inf
        self._socket = self._cleanup.enter_context(DriverSocket(driver, seconds))

    def take_mark(self, sessions: Sessions, home: str) -> bool:
        """Call this in the transaction. Returns False if an earlier attempt is in the way.

        ``home`` is the schema of flowactor's tables. A copy of them may be on the same server.
        """
        if sessions.server.has_marks:
            self.mark = hashlib.sha256(repr((home, self._call.key)).encode()).hexdigest()[:32]
            self.session = sessions.take(self.mark)
            if self.session is None:
                return False
            self._watcher.add(self, self._on_new_connection)
            self._cleanup.callback(self._watcher.remove, self)
        # From here on, a statement may be slow for good reasons, so the watcher decides.
        self._socket.limit(math.inf)
        self._wait = _Wait()
        return True

    def ask(self, tables: Tables) -> None:
        """Ask the attempt that has the mark whether it is alive, and end its session if not."""
        if self._watcher.has(self.mark):
            return  # it runs in this very process
        step = f"the step {self._call.step} of {self._call.workflow_id}"
        if (session := questions.ask(tables, self.mark, step)) is not None:
            tables.sessions.end(session, self.mark)
            fa.logger.warning(
                "ended the database session %d, in which a lost process has blocked %s",
                session,
                step,
            )

    @contextmanager
    def asking(self) -> Iterator[None]:
        """Enter this around the transaction of ``ask``. If that fails, the attempt just waits."""
        self._cleanup.close()  # that transaction has its own time limits
        try:
            yield
        except Exception as error:  # noqa: BLE001  # each library has its own errors
            if not self._has_warned:
                self._has_warned = True
                fa.logger.warning(
                    "step %s waits for an earlier attempt, and could not check or end that"
                    " attempt's database session: %s",
                    self._call.step,
                    error,
                )

    def next_pause_seconds(self) -> float:
        """How long to pause before beginning again."""
        self._pause_seconds = min(2 * self._pause_seconds, _PAUSE_SECONDS_MAX)
        return self._pause_seconds

    @contextmanager
    def running(self) -> Iterator[None]:
        """Enter this around the function."""
        self._is_called = True
        self._wait = None
        try:
            yield
        except BaseException as error:
            self._function_error = error
            self.limit_cleanup()
            raise
        self._has_returned = True

    def expect_answer(self) -> None:
        """Until ``stop_expecting``, the attempt does nothing but wait for the server."""
        self._wait = _Wait()

    def stop_expecting(self) -> None:
        """The application's code may follow, which can leave the session idle for any time."""
        self._wait = None

    def note_commit(self) -> None:
        """The transaction has committed, so the connection is no longer checked. The application's
        callbacks follow. Questions are still answered, because on MySQL the mark is still taken.
        """
        self._is_committed = True
        self._wait = None
        self._socket.limit(math.inf)

    def limit_cleanup(self) -> None:
        """Only a rollback and the like follow, which lose nothing if they are cut short."""
        self._socket.limit(time_limits.ANSWER_SECONDS)

    def release_mark(self, sessions: Sessions) -> None:
        """Call this after the transaction, if its connection is still open."""
        if self.session is not None:
            self.limit_cleanup()
            sessions.release(self.mark)

    def explain(self, error: Exception, *, is_lost: bool) -> None:
        """Give the reason for an error of the database that is about to be raised, unless it came
        from the function or its writes. ``is_lost`` says that the connection has ended.
        """
        info = fa.step_info()
        delay = min(info.attempt, _RETRY_SECONDS_MAX)
        if not self._is_called:
            # A step that only calls the function may have done other work first. A permanent error,
            # such as a missing table, must not repeat that work forever. Tasks check this later.
            if is_lost or info.is_transactional or info.task:
                give_reason(error, Reason.DATABASE_LOST, delay)
        elif is_lost and self._has_returned and not give_reason(error, Reason.COMMIT_LOST, delay):
            give_reason(error, Reason.RAISED)  # it is an ordinary failure, with the usual backoff

    def check_connection(self, sessions: Sessions) -> None:
        """In the watcher's thread: shut the connection down if the server will never answer it."""
        assert self.session is not None, "only attempts with a mark are watched"
        wait = self._wait
        if self._is_committed:
            return
        state = sessions.state_of(self.session, self.mark, time_limits.ANSWER_SECONDS)
        if wait is not self._wait or self._is_committed:
            return  # the attempt has continued while the server was asked
        if wait is None:
            is_lost = state == "gone"
        else:
            wait.looks += 1
            is_overdue = wait.looks * LOOK_SECONDS > time_limits.ANSWER_SECONDS
            # At the first look, the answer to a commit may still be on its way.
            is_lost = (state == "gone" and wait.looks > 1) or (state == "idle" and is_overdue)
        if is_lost:
            self._socket.limit(0)


class _Wait:
    """A stretch of flowactor's own statements, between which no code of the application runs.

    Attributes:
        looks: how often the watcher has seen it.
    """

    def __init__(self) -> None:
        self.looks = 0


class _Watcher:
    """The attempts of this process that have a mark in one database, and the thread that answers
    the questions to them. The thread ends when there are no attempts.
    """

    def __init__(self) -> None:
        self._lock: Final = Lock()
        self._attempts: Final[set[WatchedAttempt]] = set()
        self._is_running = False

    def add(self, attempt: WatchedAttempt, on_new_connection: OnNewConnection) -> None:
        """Watch an attempt from now on."""
        with self._lock:
            self._attempts.add(attempt)
            if not self._is_running:
                # In an empty context, the thread is neither a step nor a tenant.
                run = partial(Context().run, keep_running, partial(self._run, on_new_connection))
                with suppress(RuntimeError):  # no more threads, so the next attempt tries again
                    Thread(target=run, name="flowactor once", daemon=True).start()
                    self._is_running = True

    def remove(self, attempt: WatchedAttempt) -> None:
        """Stop answering for an attempt. If the server still has its session, that is lost."""
        with self._lock:
            self._attempts.discard(attempt)

    def has(self, mark: str) -> bool:
        """True if an attempt of this process has this mark."""
        with self._lock:
            return any(each.mark == mark for each in self._attempts)

    def _run(self, on_new_connection: OnNewConnection) -> None:
        has_warned = False
        while True:
            with self._lock:
                seen = set(self._attempts)
                if not seen:
                    self._is_running = False
                    return
            sleep(LOOK_SECONDS)
            with self._lock:
                lasting = list(seen & self._attempts)
            try:
                if lasting:
                    on_new_connection(partial(_look, lasting))
            except Exception as error:  # noqa: BLE001  # each library has its own errors
                if not has_warned:
                    has_warned = True
                    logging.getLogger("flowactor").warning(
                        "this process cannot tell the database that its once steps are alive, so"
                        " a retry of such a step may end their transactions: %s",
                        error,
                    )


def _look(attempts: list[WatchedAttempt], tables: Tables) -> None:
    # The write comes first, so that a proxy does not send the other statements to a replica.
    questions.answer(tables, [each.mark for each in attempts])
    for each in attempts:
        each.check_connection(tables.sessions)


_WATCHERS: Final[dict[Hashable, _Watcher]] = {}
after_fork(_WATCHERS.clear)
