"""Follows what one attempt of a step does to the outside world, and simulates its crash.

When a step sends a request:

1. The observer gets the step's ``ObservedAttempt`` from ``current_attempt``.
2. It describes the request as an ``Effect``, and sends it inside ``attempt.happening(effect)``.
3. The ``Recorder``, which is the current execution of the test, notes the effect and decides
   whether this is the point at which to crash.
4. While the request is sent, the code is *covered*: lower observers, such as the one for sockets,
   do not report it a second time.
5. If this was the crash point, the attempt is now dead.

A dead attempt is not interrupted in the middle of a library, so tests see no half-sent requests.
``stopping`` raises ``Crash`` at each further call of its own code, and each further effect raises
it too. Its result is discarded. For the outside world that is the same as ``kill -9``.
"""

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final, Protocol, TypeVar

from attrs import field, frozen

from flowactor.testing.crashes.sources import is_users_file

T = TypeVar("T")


class Crash(BaseException):
    """The process would have died before it got here."""


@frozen
class Store:
    """Something that steps write to, such as a database.

    Attributes:
        identity: equal for all effects on this store.
        read: returns its tables by name, each as a list of dicts. It is called at the end of the
            test, before the fixtures are torn down. None stands for a table that it cannot read,
            and a ``range`` for a sequence that has handed out those numbers.
    """

    identity: Hashable
    read: Callable[[], Mapping[str, Any]]


@frozen
class Effect:
    """Something that a step does to the outside world. The crash test crashes the step after it.

    Attributes:
        what: describes it in reports and for ``may_repeat``, such as ``"POST /charges"``. It must
            be the same each time the test runs.
        is_message: it must happen as often as without a crash.
        key: the receiver ignores a message that repeats this key.
        store: what it writes to, which must end up as it does without a crash.
        content: the fields of a message, which must be the same as without a crash.
        unchecked: what the summary says that the step does, if the effect cannot be judged.
        tables: the tables of the store that it is known to write to.
    """

    what: str
    is_message: bool = False
    key: Hashable = None
    store: Store | None = None
    content: Mapping[str, Any] | None = None
    unchecked: str = ""
    tables: tuple[str, ...] = field(default=(), kw_only=True)


@frozen
class Uncertain(Effect):
    """A call that may be harmless to repeat. Only if it ``is_write`` is its loss a fault."""

    is_write: bool = False


@frozen
class Patch(Effect):
    """A request that either sets values or appends them, so an identical one may be harmless."""

    request: Hashable = None  # the URL and the body, by which identical requests are recognized


class Recorder(Protocol):
    """The trial that an attempt belongs to.

    A stand-in is *live* if it runs code.

    Attributes:
        real_code: the names of supposed stand-ins that have turned out to have effects inside.
        answers_reads: repeated reads get their earlier answers, even from live stand-ins.
        real_savepoints: the calls whose savepoints have turned out to be followed by a commit.
        store_notes: what observers remember about each store, for all trials of the test.
    """

    real_code: set[str]
    real_savepoints: set[Hashable]
    store_notes: dict[Hashable, Any]
    answers_reads: bool

    def earlier_calls(self, attempt: "ObservedAttempt") -> Sequence[Any]:
        """The ``answers.StandInCall`` objects of the attempt that this one replaces or overlaps."""

    def is_harmless(self, what: str) -> bool:
        """True if the test allows this effect to be repeated."""

    def record(self, attempt: "ObservedAttempt", effect: Effect, line: str) -> bool:
        """Note an effect that is about to happen. True if the attempt must die after it."""

    def before_write(self, attempt: "ObservedAttempt", what: str, line: str) -> None:
        """Hold the attempt here, if a second attempt is meant to overtake it."""

    def watch(self, attempt: "ObservedAttempt", store: Store) -> None:
        """Compare this store, which the attempt may change without an observed effect."""

    def note(self, text: str) -> None:
        """Report something that the crash test cannot judge."""


class ObservedAttempt:
    """One attempt of a step in this process. Its methods are called by the step's own code.

    Attributes:
        step: the name of the step.
        attempt_key: identifies the attempt in every trial of a test.
        line: the user's line of the latest write.
        may_repeat: a fault is going to strike it, or an attempt that it overlaps. This is
            unrelated to the marker's ``may_repeat`` option.
        is_direct, is_awaited: a test has called it without a node, and awaits that call.
        parent: the attempt that has enqueued it, if it is a task that runs eagerly.
        calls: its ``answers.StandInCall`` objects.
        has_ended: its body has returned. Threads that it has left behind are no longer observed.
        on_death, after_death, at_end: observers add functions to call when it dies, when the body
            of a dead attempt returns, and when any body returns. Each list runs from its end, and
            ``at_end`` runs before ``after_death``. The SQL observers depend on this order.
        locks: functions that release the locks which outlive a process. With a true argument, they
            release only a lock that expires. They return whether it is gone.
        before_body, before_retry: async functions, for an attempt that ``is_awaited``. It may
            share connections and sessions with the test.
    """

    def __init__(self, recorder: Recorder, step: str, attempt_key: Any) -> None:
        self.recorder: Final = recorder
        self.step: Final = step
        self.attempt_key: Final = attempt_key
        self.line = ""
        self.parent: ObservedAttempt | None = None
        self.is_dead = self.has_ended = self.may_repeat = self.is_direct = self.is_awaited = False
        # The trial sets this again when the body begins, to the body's thread.
        self.thread = threading.get_ident()
        self.calls: Final[list[Any]] = []
        self.on_death: Final[list[Callable[[], object]]] = []
        self.after_death: Final[list[Callable[[], object]]] = []
        self.at_end: Final[list[Callable[[], object]]] = []
        self.locks: Final[list[Callable[[bool], bool]]] = []
        self.before_body: Final[list[Callable[[], Awaitable[object]]]] = []
        self.before_retry: Final[list[Callable[[], Awaitable[object]]]] = []
        # The effect of ``lasts_until_next`` and its source line, until the effect is recorded.
        self._unfinished: tuple[Effect, str] | None = None
        self._kept: Final[dict[Hashable, Any]] = {}

    @property
    def keeps_answers(self) -> bool:
        """True if its calls may be repeated, either by its own retry or by its parent's."""
        return self.may_repeat or (self.parent is not None and self.parent.keeps_answers)

    def kept(self, key: Hashable, create: Callable[[], T]) -> T:
        """Return the state that an observer stores on this attempt under ``key``, creating it if
        needed.
        """
        if key not in self._kept:
            self._kept[key] = create()
        state: T = self._kept[key]
        return state

    def here(self) -> str:
        """Return the user's line that is executing, or else the line of the latest write.

        Call this only for a write. It also marks the enclosing calls of mocks and fakes as having
        real effects, so that a retry executes them again.
        """
        for call in ENCLOSING.get():
            if call.attempt is self:
                call.has_effects = True
        self.line = user_line() or LINE.get() or self.line
        return self.line or f"in step {self.step}"

    def check(self) -> None:
        """Raise ``Crash`` if the attempt is dead. This first records any pending effect of
        ``lasts_until_next``, which may kill it.
        """
        self._finish_earlier()
        if self.is_dead:
            raise Crash

    def before_write(self, what: str) -> None:
        """Call this before something changes, even if the change is not committed yet."""
        self.check()
        self.recorder.before_write(self, what, self.here())

    @contextmanager
    def happening(self, effect: Effect) -> Iterator[None]:
        """Surround an effect. What the block does is part of it, and is not observed separately."""
        self.check()
        dies = self.recorder.record(self, effect, self.here())
        try:
            with covered():
                yield
        finally:
            if dies:
                self.die()

    def happens(self, effect: Effect) -> None:
        """Announce an effect that follows this call. At the crash point, the attempt dies without
        raising, so the effect still takes place.
        """
        self.before_write(effect.what)
        with self.happening(effect):
            pass

    def lasts_until_next(self, effect: Effect) -> None:
        """Announce an effect whose end cannot be observed, such as the writing of a file."""
        self._unfinished = effect, self.here()

    def _finish_earlier(self) -> None:
        """Record the pending effect of ``lasts_until_next``, which may be the crash point."""
        unfinished = self._unfinished
        self._unfinished = None
        if unfinished and not self.is_dead and self.recorder.record(self, *unfinished):
            self.die()

    def die(self) -> None:
        """Mark the attempt as dead, without raising. Another call runs only the functions that have
        been added to ``on_death`` since.
        """
        self.is_dead = True
        _call_all(self.on_death)

    def end(self) -> None:
        """The body has returned. Release what the death of a process would have released."""
        self._finish_earlier()
        _call_all(self.at_end)
        if self.is_dead:
            _call_all(self.after_death)
        self.has_ended = True


def _call_all(functions: list[Callable[[], object]]) -> None:
    """Remove and call the functions, last one first, without observing what they do."""
    with covered():
        while functions:
            with suppress(Exception):  # the step may have closed the resource itself
                functions.pop()()


async def await_all(functions: list[Callable[[], Awaitable[object]]]) -> None:
    """Await the functions in ``before_body`` or ``before_retry`` of an ``ObservedAttempt``."""
    with covered():
        while functions:
            with suppress(Exception):  # as above
                await functions.pop()()


ATTEMPT: Final[ContextVar[ObservedAttempt | None]] = ContextVar("observed attempt", default=None)
IS_COVERED: Final = ContextVar("covered by an observer", default=False)
ENCLOSING: Final[ContextVar[tuple[Any, ...]]] = ContextVar("open calls", default=())
"""The ``answers.StandInCall`` objects within which this code is executing."""
LINE: Final = ContextVar("user's line", default="")
"""Set by an observer that hands work to a thread, whose stack does not have the user's code."""
UNOBSERVED: Final[dict[str, None]] = {}
"""Notes about ways in which any step of this process may have effects that nobody observes. The
dict serves as an ordered set.
"""
ON_BEGIN: Final[list[Callable[[ObservedAttempt], None]]] = []
"""Observers add functions to call before the body of each attempt."""


def current_attempt() -> ObservedAttempt | None:
    """The attempt whose code is executing, unless an observer already accounts for that code."""
    attempt = ATTEMPT.get()
    if attempt is None or not attempt.has_ended:
        return attempt
    # This code has outlived the body. Only the user's tasks of a dead attempt are still observed,
    # so that they crash at their next effect.
    try:
        return attempt if attempt.is_dead and is_users_task(asyncio.current_task()) else None
    except RuntimeError:  # there is no event loop
        return None


def is_users_task(task: "asyncio.Task[Any] | None") -> bool:
    """True if an asyncio task runs the user's own code.

    ``asyncio.gather`` leaves its other tasks running when one of them crashes, and they must die
    too. The background tasks of libraries must not, because the next attempt may depend on them.
    """
    code = getattr(task and task.get_coro(), "cr_code", None)
    return code is not None and is_users_file(code.co_filename)


@contextmanager
def observing(attempt: ObservedAttempt | None) -> Iterator[None]:
    """Attribute what the block does to this attempt."""
    token = ATTEMPT.set(attempt)
    try:
        yield
    finally:
        ATTEMPT.reset(token)


@contextmanager
def covered() -> Iterator[None]:
    """A block that is not observed, such as the traffic of a query that only reads."""
    token = IS_COVERED.set(True)
    try:
        with observing(None):
            yield
    finally:
        IS_COVERED.reset(token)


def callers() -> Iterator[FrameType]:
    """The stack, innermost first. SQLAlchemy's async code continues in the parent greenlet."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001  # documented
    greenlet = sys.modules["greenlet"].getcurrent() if "greenlet" in sys.modules else None
    while frame is not None:
        yield frame
        frame = frame.f_back
        if frame is None and greenlet is not None and (greenlet := greenlet.parent) is not None:
            frame = greenlet.gr_frame


def begins_step(frame: FrameType) -> bool:
    """True for a frame of flowactor that calls the body of a step."""
    module = frame.f_globals.get("__name__")
    # The wrappers in ``direct.repeatable`` are the functions that use the name ``_DirectCall``.
    return module == "flowactor.workflow.steps.calls" or "_DirectCall" in frame.f_code.co_names


def user_line() -> str:
    """The innermost line on the stack that belongs to no library, and the step's own line if that
    is another one. Empty if there is no such line.
    """
    lines = []
    for frame in callers():
        name = frame.f_code.co_filename
        if is_users_file(name):
            lines.append(f"{name}:{frame.f_lineno}")
        if begins_step(frame) or frame.f_globals.get("__name__") == "_pytest.runner":
            break  # further out is the test that has called the step, or the script of pytest
    return ", called from ".join(dict.fromkeys(lines[:1] + lines[-1:]))
