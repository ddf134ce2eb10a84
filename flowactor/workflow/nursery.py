"""Nurseries: the only way to run branches concurrently. No branch outlives its nursery."""

from collections.abc import Awaitable, Callable, Coroutine
from types import TracebackType
from typing import Any, Literal, Self, TypeVar, TypeVarTuple, overload

from flowactor.codec.old_wording import worded
from flowactor.errors import WorkflowMisuse
from flowactor.workflow.cancellation import Cancelled, ContinuedAsNew
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import current
from flowactor.workflow.engine.tasks import Task, Wait, suspend
from flowactor.workflow.engine.unwinding import as_cancellation
from flowactor.workflow.guards.awaits import must_await
from flowactor.workflow.locks import Semaphore
from flowactor.workflow.scopes import CancelScope

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Nursery:
    """Runs branches concurrently. The first exception in a branch cancels the other branches. Once
    all have finished, the block raises their exceptions as one exception group, which you can catch
    with ``except*``.

    Attributes:
        cancel_scope: cancels all branches.
    """

    def __init__(self) -> None:
        self.cancel_scope = CancelScope()
        self._children = 0  # branches that have not ended
        self._errors: list[BaseException] = []  # from the branches and the block itself
        self._closed = True  # also before the block is entered
        self._parent: Task | None = None  # the task that has entered the block

    def start_soon(self, function: Callable[[*Ts], Awaitable[Any]], *args: *Ts) -> None:
        """Start ``function(*args)`` as a branch. It first runs when the current task waits.

        Raises:
            WorkflowMisuse: the nursery is closed, or ``function`` is not an async function.
        """
        scheduler = current("start_soon")
        spawner = scheduler.acting_task("start_soon")
        status = self.cancel_scope._status  # noqa: SLF001  # a nursery is its scope's other half
        if self._closed or status is None:
            raise WorkflowMisuse(
                "this nursery is closed: start_soon works inside its async with block"
            )
        coroutine: object = function
        if isinstance(coroutine, Coroutine):
            coroutine.close()
            raise WorkflowMisuse(
                "start_soon takes a function and its arguments: start_soon(f, x), not f(x)"
            )
        body = function(*args)
        if not isinstance(body, Coroutine):
            name = getattr(function, "__qualname__", function)
            raise WorkflowMisuse(
                f"start_soon needs an async function; {name} returned {body!r:.80}"
            )
        # The path is part of the recorded key of each call in the branch. So starting more or fewer
        # branches, for example in ``gather``, would break the replay of open runs.
        path = (*spawner.path, spawner.spawned)
        spawner.spawned += 1
        self._children += 1
        scheduler.spawn(body, path, self, status, call_sites.here(spawner.site))

    def child_finished(self, _task: Task, _value: Any, error: BaseException | None) -> None:
        self._children -= 1
        if error is not None:
            self.fail(error)
        parent = self._parent
        if not self._children and parent is not None and isinstance(parent.wait, _NurseryWait):
            current("a nursery").wake(parent)

    def fail(self, error: BaseException) -> None:
        """Record the error of a branch or of the block itself, and cancel the others."""
        self._errors.append(error)
        status = self.cancel_scope._status  # noqa: SLF001  # a nursery is its scope's other half
        if isinstance(error, Cancelled) and status is not None and status.cleanup:
            return  # a wait in cleanup code was cancelled, which must not stop the other calls
        self.cancel_scope.cancel("another branch of the nursery failed")

    async def __aenter__(self) -> Self:
        self.cancel_scope.__enter__()
        self._parent = current("open_nursery").task
        self._closed = False
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        # Continue-as-new cancels the branches and waits for them. It must not end up in a group.
        if isinstance(error, ContinuedAsNew):
            self.cancel_scope.cancel()
            await self.__aexit__(None, None, None)
            return False
        own_error = None if error is None else as_cancellation(error)
        if not isinstance(own_error, Exception | Cancelled | BaseExceptionGroup | None):
            # The run is being removed from memory, or the process is stopping: do not wait for
            # branches.
            return False
        if own_error is not None:
            self.fail(own_error)
        if forgotten := current("a nursery").forgotten.error():  # a call lacks its ``await``
            self.fail(forgotten)
        if self._children:
            await suspend(_NurseryWait(self))
        else:
            await current("a nursery").count_turn()  # so that an endless loop is detected
        self._closed = True
        combined = self._combined()
        if combined is None:
            self.cancel_scope.leave(None)
            return error is not None
        return self._raise(combined, error)

    def _raise(self, combined: BaseException, error: BaseException | None) -> bool:
        """Leave the cancel scope, and raise the part of ``combined`` that it does not absorb.

        ``error`` is the exception of the block itself. If there is nothing new to raise, this
        returns the result for ``__aexit__``, where True suppresses ``error``.
        """
        remaining = self.cancel_scope.leave(combined)
        if remaining is None:
            return error is not None
        if remaining is error:
            return False
        # Raising here would overwrite the context. The ``del`` avoids a cycle through this frame.
        context = remaining.__context__
        try:
            raise remaining
        finally:
            remaining.__context__ = context
            self._errors.clear()
            del remaining, combined, error, context

    def _combined(self) -> BaseException | None:
        """Return all errors as a group, or a single ``Cancelled`` if there is no other error."""
        if not self._errors:
            return None
        if all(isinstance(error, Cancelled) for error in self._errors):
            return self._errors[0]
        group = BaseExceptionGroup("errors in a nursery", self._errors)
        assert self._parent is not None, "the block was entered"
        # In cleanup code, the context tells the enclosing blocks that they are cleanup too.
        group.__context__ = self._parent.status.handling
        return group


class _NurseryWait(Wait):
    """The wait of a finished block for its branches."""

    __slots__ = ("_aborted", "_nursery", "_scheduler")

    def __init__(self, nursery: Nursery) -> None:
        self._scheduler = current("a nursery")
        self._nursery = nursery
        self._aborted = False

    def abort(self) -> bool:
        # The branches are cancelled by the same call. The block ends once they have ended.
        if not self._aborted:
            self._aborted = True
            parent = self._nursery._parent  # noqa: SLF001  # the wait is the nursery's own
            assert parent is not None
            self._nursery._errors.append(self._scheduler.cancellation(parent))  # noqa: SLF001
        return False


def open_nursery() -> Nursery:
    """Open a nursery with ``async with``. The block exits when all of its branches have
    finished.
    """
    return Nursery()


@overload
async def gather(
    *awaitables: Awaitable[T], return_exceptions: Literal[False] = ..., limit: int | None = ...
) -> list[T]: ...
@overload
async def gather(
    *awaitables: Awaitable[T], return_exceptions: bool, limit: int | None = ...
) -> list[T | Exception]: ...
@must_await
async def gather(
    *awaitables: Awaitable[T], return_exceptions: bool = False, limit: int | None = None
) -> list[T] | list[T | Exception]:
    """Run all awaitables concurrently and return their results in the order given.

    The first exception cancels the rest and is raised in an exception group. With
    ``return_exceptions``, all awaitables run to completion and exceptions are returned in the list.
    With ``limit``, at most that many run at once, and the rest start in the order given.

    Raises:
        WorkflowMisuse: ``limit`` is not a positive integer.
    """
    results: list[Any] = [None] * len(awaitables)
    slots = None if limit is None else _slots(limit)

    async def branch(index: int, awaitable: Awaitable[T]) -> None:
        try:
            results[index] = await (awaitable if slots is None else _in_turn(slots, awaitable))
        except Exception as error:
            if not return_exceptions:
                raise
            results[index] = error

    async with open_nursery() as nursery:
        for index, awaitable in enumerate(awaitables):
            nursery.start_soon(branch, index, awaitable)
    return results


def _slots(limit: int) -> Semaphore:
    if type(limit) is not int or limit < 1:
        raise WorkflowMisuse(
            f"gather: limit is {limit!r}, {worded('but it must be a positive integer')}"
        )
    return Semaphore(limit)


async def _in_turn(slots: Semaphore, awaitable: Awaitable[T]) -> T:
    try:
        await slots.acquire()
    except BaseException:
        if isinstance(awaitable, Coroutine):
            awaitable.close()  # it was never awaited
        raise
    try:
        return await awaitable
    finally:
        slots.release()


@must_await
async def race(*awaitables: Awaitable[T]) -> T:
    """Run all awaitables concurrently, return the first result and cancel the others. If the first
    one to finish raises, its exception is raised in an exception group.

    Raises:
        ValueError: there are no awaitables.
    """
    if not awaitables:
        raise ValueError(f"race {worded('needs at least one awaitable')}")
    winner: list[T] = []

    async def branch(nursery: Nursery, awaitable: Awaitable[T]) -> None:
        result = await awaitable
        if not winner:
            winner.append(result)
            nursery.cancel_scope.cancel("another one was first")

    async with open_nursery() as nursery:
        for awaitable in awaitables:
            nursery.start_soon(branch, nursery, awaitable)
    return winner[0]
