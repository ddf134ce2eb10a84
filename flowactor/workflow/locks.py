"""Semaphores and locks for the branches of a run.

They belong to one run and are part of its code: nothing is recorded. Branches get their turn in the
order in which they asked, which is the same on every node and in every replay.

An ``acquire`` that need not wait calls ``count_turn``, so that the scheduler can detect an endless
loop around it. That call may let other tasks run, so the lock or semaphore is taken first.
"""

from abc import ABC, abstractmethod
from types import TracebackType
from typing import Final, Self

from flowactor.codec.old_wording import worded
from flowactor.errors import WorkflowMisuse
from flowactor.workflow.cleanup import CleanupCall
from flowactor.workflow.engine.context import current
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.tasks import Task, Wait, suspend
from flowactor.workflow.guards.awaits import must_await


class _Guard(ABC):
    """Base class for blocks that the branches of one run take turns to enter.

    Args:
        name: the name of the public class.
    """

    def __init__(self, name: str) -> None:
        # The seed of the run's random generator serves to identify the run.
        self._run: Final = current(name).seed
        # An ordered set, with the longest-waiting task first.
        self._waiting: Final[dict[_Turn, None]] = {}

    @abstractmethod
    async def acquire(self) -> None:
        """Enter, or wait for a turn."""

    @abstractmethod
    def release(self) -> None:
        """Leave, and let the next branch enter."""

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.release()

    def _scheduler(self, what: str) -> Scheduler:
        """Return the caller's scheduler, or raise if this object belongs to another run."""
        scheduler = current(what)
        if scheduler.seed != self._run:
            raise WorkflowMisuse(
                f"{what}: it belongs to another run; create one in __init__ or run"
            )
        return scheduler

    async def _wait(self, task: Task) -> None:
        turn = _Turn(self._waiting, task)
        self._waiting[turn] = None
        await suspend(turn)


class Semaphore(_Guard):
    """Limits how many branches of a run can be inside a block at once.

    Use it as ``async with semaphore:``. At most ``value`` branches enter, and the others wait in
    first-come, first-served order. Create the semaphore in ``__init__`` or ``run``.

    Raises:
        WorkflowMisuse: ``value`` is not a non-negative integer, or this is not workflow code.
    """

    def __init__(self, value: int) -> None:
        if type(value) is not int or value < 0:
            raise WorkflowMisuse(
                f"the value of a Semaphore is {value!r},"
                f" {worded('but it must be a non-negative integer')}"
            )
        super().__init__("Semaphore")
        self._value = value

    def __repr__(self) -> str:
        return f"<Semaphore value {self._value}, {len(self._waiting)} waiting>"

    @property
    def value(self) -> int:
        """How many branches could enter now."""
        return self._value

    @must_await
    async def acquire(self) -> None:
        """Acquire the semaphore, waiting if necessary.

        Raises:
            Cancelled: the innermost scope is cancelled. The semaphore was not acquired.
        """
        scheduler = self._scheduler("Semaphore.acquire")
        async with CleanupCall("Semaphore.acquire"):
            task = await scheduler.blocking_task("Semaphore.acquire")
            if self._value:
                self._value -= 1
                await scheduler.count_turn()
                return
            await self._wait(task)

    def release(self) -> None:
        """Release the semaphore. The branch that has waited longest acquires it immediately."""
        scheduler = self._scheduler("Semaphore.release")
        scheduler.check_writable("Semaphore.release")
        if not _wake_next(scheduler, self._waiting):
            self._value += 1


class Lock(_Guard):
    """Allows only one branch of a run inside a block at a time.

    Use it as ``async with lock:``. The other branches wait in first-come, first-served order.
    Create the lock in ``__init__`` or ``run``.

    Raises:
        WorkflowMisuse: this is not workflow code.
    """

    def __init__(self) -> None:
        super().__init__("Lock")
        self._owner: Task | None = None

    def __repr__(self) -> str:
        return f"<Lock {'locked' if self._owner else 'unlocked'}, {len(self._waiting)} waiting>"

    def locked(self) -> bool:
        """Return True if a branch holds the lock."""
        return self._owner is not None

    @must_await
    async def acquire(self) -> None:
        """Acquire the lock, waiting if necessary.

        Raises:
            Cancelled: the innermost scope is cancelled. The lock was not acquired.
            WorkflowMisuse: this branch already holds the lock, so it would deadlock.
        """
        scheduler = self._scheduler("Lock.acquire")
        async with CleanupCall("Lock.acquire"):
            task = await scheduler.blocking_task("Lock.acquire")
            if self._owner is task:
                raise WorkflowMisuse(
                    f"this branch {worded('already holds the lock')}, and would wait for itself"
                )
            if self._owner is None:
                self._owner = task
                await scheduler.count_turn()
                return
            await self._wait(task)

    def release(self) -> None:
        """Release the lock. The branch that has waited longest acquires it.

        Raises:
            WorkflowMisuse: this branch does not hold the lock.
        """
        scheduler = self._scheduler("Lock.release")
        if scheduler.acting_task("Lock.release") is not self._owner:
            raise WorkflowMisuse("only the branch that has a lock can release it")
        self._owner = _wake_next(scheduler, self._waiting)


class _Turn(Wait):
    """A task that waits for its turn."""

    __slots__ = ("_waiting", "task")
    is_turn = True

    def __init__(self, waiting: "dict[_Turn, None]", task: Task) -> None:
        self._waiting = waiting
        self.task = task

    def abort(self) -> bool:
        del self._waiting[self]
        return True


def _wake_next(scheduler: Scheduler, waiting: dict[_Turn, None]) -> Task | None:
    """Wake the task that has waited longest. Its turn can no longer be cancelled."""
    turn = next(iter(waiting), None)
    if turn is None:
        return None
    del waiting[turn]
    scheduler.wake(turn.task)
    return turn.task
