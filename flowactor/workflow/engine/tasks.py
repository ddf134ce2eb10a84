"""A task of a run, how it tells the scheduler what it waits for, and whether it is cancelled.

Cancellation is a tree of statuses. The rules are Trio's, with a defined order of delivery. Each
task has exactly one status: the status of the innermost scope it has entered. A status is cancelled
if it was cancelled itself, or if its parent is cancelled and it is not shielded. Cancellation is
level-triggered: every blocking call in a cancelled scope raises ``Cancelled`` until the scope is
left. Only the calls of cleanup code are an exception (``unwinding``).
"""

import contextvars
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import AbstractContextManager
from random import Random
from types import coroutine
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

from flowactor.codec.payloads.context_envelope import NO_CONTEXT, Context
from flowactor.identity import StepKey
from flowactor.workflow.cancellation import Cancelled
from flowactor.workflow.engine.causes import HandlerCause
from flowactor.workflow.engine.cleanup_time import CleanupTime
from flowactor.workflow.guards.skipped_cleanup import warn_if_interrupted

if TYPE_CHECKING:
    from flowactor.workflow.steps.stopped_calls import StoppedCalls


class Wait:
    """The reason why a task is blocked; yielded by its coroutine.

    Attributes:
        is_work: the task waits for a step, or for the delivery of its message.
        is_turn: it waits for a lock or a semaphore, which only another task can release.
    """

    __slots__ = ()
    is_work: ClassVar[bool] = False
    is_turn: ClassVar[bool] = False

    def abort(self) -> bool:
        """Undo the wait because the task was cancelled. Returns False if the task must keep
        waiting.
        """
        raise NotImplementedError


class Yielded(Wait):
    """The task is already queued: it lets others run, or the activation reached its limit."""

    __slots__ = ()

    def abort(self) -> bool:
        return False


@coroutine
def suspend(wait: Wait) -> Generator[Wait, Any, Any]:
    """Return control to the scheduler until it resumes this task."""
    value = yield wait
    # While an exception is thrown into a coroutine, ``sys.exception`` does not see the exceptions
    # that its callers are handling. So newer runs get their cancellations as values.
    if isinstance(value, Cancelled):
        warn_if_interrupted()
        try:
            raise value
        finally:
            del value  # avoids a cycle through this frame
    return value


class Parent(Protocol):
    """Receives the outcome of a task: a nursery, or the run."""

    def child_finished(self, task: "Task", value: Any, error: BaseException | None, /) -> None: ...


class CancelStatus:
    """A node of the cancellation tree. Dicts keep ``tasks`` and ``children`` in order.

    Attributes:
        called: this scope itself was cancelled.
        cancelled: a cancellation is in effect here, from this scope or an enclosing one.
        shield: cancellations of enclosing scopes have no effect here.
        is_exempt: the same, because cleanup code has entered this scope.
        handling: the cancellation whose cleanup code has entered this scope or one around it.
        cleanup: the time for that code, unless it is shielded.
        pause_deadline: in such a scope, returns a block during which its deadline does not pass.
        time, stopped: the time for the cleanup of this scope's own cancellation, and the calls that
            it has stopped. Both are created on first use.
        exit_depth: the number of exit blocks around the scope (``guards.cleanup_blocks``).
        has_absorbed: the scope was left, and its cancellation has ended there.
    """

    __slots__ = (
        "called",
        "cancelled",
        "children",
        "cleanup",
        "exit_depth",
        "handling",
        "has_absorbed",
        "is_exempt",
        "parent",
        "pause_deadline",
        "reason",
        "shield",
        "stopped",
        "tasks",
        "time",
    )

    def __init__(self, parent: "CancelStatus | None", *, shield: bool = False) -> None:
        self.parent = parent
        self.shield = shield
        self.called = False
        self.reason = ""
        self.tasks: dict[Task, None] = {}
        self.children: dict[CancelStatus, None] = {}
        self.cancelled: bool = parent is not None and parent.cancelled and not shield
        self.is_exempt = self.has_absorbed = False
        self.exit_depth = 0
        self.handling: Cancelled | None = None if parent is None else parent.handling
        self.cleanup: CleanupTime | None = None if parent is None or shield else parent.cleanup
        self.pause_deadline: Callable[[], AbstractContextManager[None]] | None = None
        self.time: CleanupTime | None = None
        self.stopped: StoppedCalls | None = None
        if parent is not None:
            parent.children[self] = None

    def close(self) -> None:
        """Remove this node from the tree."""
        self.handling = self.pause_deadline = None
        if self.parent is not None:
            del self.parent.children[self]

    def release(self) -> None:
        """Drop the references to tasks and children, here and further up. No task runs any more."""
        self.tasks.clear()
        self.children.clear()
        self.handling = self.pause_deadline = self.stopped = None
        if self.parent is not None:
            self.parent.release()

    def parent_is_visible(self) -> bool:
        """True if the parent is cancelled and no shield stops that here."""
        is_protected = self.shield or self.is_exempt
        return self.parent is not None and self.parent.cancelled and not is_protected

    def outwards(self) -> "Iterator[CancelStatus]":
        """This status and all that enclose it."""
        status: CancelStatus | None = self
        while status is not None:
            yield status
            status = status.parent

    def source(self) -> "CancelStatus":
        """The outermost status whose cancellation is in effect here. It is going to absorb it."""
        return next(status for status in self.outwards() if not status.parent_is_visible())

    def why(self) -> str:
        """The reason of the innermost cancellation in force."""
        status: CancelStatus | None = self
        while status is not None and not status.called:
            status = status.parent
        return status.reason if status is not None else ""

    def recalculate(self) -> "Iterator[Task]":
        """Update ``cancelled`` in the subtree. Yields the tasks that are newly cancelled: outer
        ones first, then in the order in which they entered their scopes.

        The update happens during iteration, so the caller must exhaust the iterator.
        """
        cancelled = self.called or self.parent_is_visible()
        if cancelled == self.cancelled:
            return
        self.cancelled = cancelled
        if cancelled:
            yield from list(self.tasks)
        for child in list(self.children):
            yield from child.recalculate()


class Task:
    """A coroutine of the run.

    ``path`` identifies it permanently: the path of the task that spawned it, plus the number of
    tasks that the parent had spawned before. It does not depend on the relative speed of branches.
    ``values`` is its ``fa.context``, and ``cause`` the message that it serves, if any.
    ``exit_depth`` is the number of exit blocks around its nursery.
    """

    __slots__ = (
        "cause",
        "context",
        "coroutine",
        "error",
        "exit_depth",
        "is_held_back",
        "keys",
        "parent",
        "path",
        "random",
        "site",
        "spawned",
        "status",
        "value",
        "values",
        "wait",
    )

    def __init__(
        self,
        body: Coroutine[Any, Any, Any],
        path: tuple[int, ...],
        parent: Parent,
        status: CancelStatus,
        context: contextvars.Context,
        site: str = "",
        values: Context = NO_CONTEXT,
        cause: HandlerCause | None = None,
    ) -> None:
        self.cause = cause
        self.coroutine = body
        self.path = path
        self.parent = parent
        self.status = status
        self.exit_depth = status.exit_depth
        self.is_held_back = False  # its cleanup call waits for stopped calls, and has not begun
        self.context = context  # Python's context variables, as opposed to ``values``
        self.site = site  # the source line to record for a command whose own line is unknown
        self.values = values
        self.spawned = 0  # how many branches it has started
        self.random: Random | None = None  # see ``Scheduler.random_of``
        self.keys: dict[str, int] = {}  # the counts of ``next_key``
        self.wait: Wait | None = None  # None before it starts, once it is woken, and while it runs
        # When it resumes, ``error`` is raised in it if that is set. Otherwise it gets ``value``.
        self.value: Any = None
        self.error: BaseException | None = None
        status.tasks[self] = None

    def next_key(self, name: str, kind: str = "") -> StepKey:
        """The key (path, name, number of earlier uses of the name by this task). ``kind`` separates
        timer counts from step counts.
        """
        count = self.keys.get(kind + name, 0)
        self.keys[kind + name] = count + 1
        return (self.path, name, count)

    def enter(self, status: CancelStatus) -> None:
        """Make ``status`` the innermost one of this task."""
        del self.status.tasks[self]
        self.status = status
        status.tasks[self] = None
