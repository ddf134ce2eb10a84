"""Lets a call of ``fa.compute`` finish and be recorded although a parallel call has failed.

``asyncio.gather`` leaves the other tasks running when one fails, so it is enough that the attempt
waits for their calls (``RunningCalls``).

Agent libraries cancel the other tasks instead. Such a cancellation looks like any other, and only
the code around the library learns the reason. So inside ``finishing_calls``, a call runs in a task
of its own. Its caller leaves at once when it is cancelled, and the call is *left behind* until the
reason is known:

- If the block ends with an error, it waits for the call, which is then recorded.
- If the block is cancelled or returns, the call is cancelled too. The same happens if the caller's
  task survives, as it does after ``asyncio.timeout``.

All of this is for asyncio. In Trio, no task outlives the body that has started it.
"""

# ruff: noqa: SLF001  # blocks are handed to integrations, so their other methods are private

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from contextvars import ContextVar, copy_context
from typing import Any, Final, NamedTuple, TypeVar

from flowactor.errors import WorkflowMisuse
from flowactor.workflow.steps.calls import step_info
from flowactor.workflow.steps.graph_tasks import GraphTask, graph_task

T = TypeVar("T")
_Task = asyncio.Task[Any]
_LOGGER: Final = logging.getLogger("flowactor")

FINISH_SECONDS_MAX: Final = 60.0
"""How long an error waits for other calls. A call may be waiting for the task that has failed."""
_POLL_SECONDS: Final = 0.02
"""``RunningCalls`` polls, because calls may end in any thread, and it waits only after an error."""


def _current_task() -> _Task | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # this is not an asyncio loop
        return None


def _hides_cancellation(task: _Task) -> bool:
    """True if a library has turned the task's cancellation into the error that is being handled."""
    # Before Python 3.13, a ``TaskGroup`` that fails may leave its own cancellation in the count.
    return task.cancelling() > isinstance(sys.exception(), ExceptionGroup)


def _report_unfinished(names: Iterable[str]) -> None:
    info = step_info()
    _LOGGER.warning(
        "Step %s of %r has waited %g seconds after an error for these calls of fa.compute: %s. They"
        " are now cancelled, and a retry makes them again with the same idempotency keys",
        info.name,
        info.workflow_id,
        FINISH_SECONDS_MAX,
        ", ".join(names),
    )


class RunningCalls:
    """The calls of one attempt that have begun and are not recorded yet, by their keys."""

    def __init__(self) -> None:
        self._tasks: Final[dict[str, _Task | None]] = {}
        self._failed_body: _Task | None = None

    async def begin(self, key: str, enclosing_key: str) -> None:
        """Register a call. If the body has failed, cancel the caller instead, because nothing would
        record the result. The calls inside a running call are still allowed.
        """
        task = _current_task()
        if task and self._failed_body not in (None, task) and enclosing_key not in self._tasks:
            # Cancelling this task any sooner could make it cancel the calls beside it.
            await self._until(lambda: not self._tasks)
            raise asyncio.CancelledError(f"compute {key}: the attempt has already failed")
        if task and key in self._tasks:  # an earlier try of the same code has left it running
            await self._until(lambda: key not in self._tasks)
        self._tasks[key] = task

    def end(self, key: str) -> None:
        """The call was recorded, or has failed."""
        self._tasks.pop(key, None)

    async def finish(self) -> None:
        """The body has failed. Wait for the calls that it has left running."""
        body = self._failed_body = _current_task()
        if body is None or not self._tasks:
            return
        try:
            if not _hides_cancellation(body):
                async with asyncio.timeout(FINISH_SECONDS_MAX):
                    await self._until(lambda: not self._tasks)
        except TimeoutError:
            _report_unfinished(list(self._tasks))
        finally:
            for task in set(self._tasks.values()):
                if task and task.get_loop() is body.get_loop() and not task.cancelling():
                    task.cancel()

    @staticmethod
    async def _until(condition: Callable[[], bool]) -> None:
        while not condition():  # noqa: ASYNC110  # see ``_POLL_SECONDS``
            await asyncio.sleep(_POLL_SECONDS)


class _Call(NamedTuple):
    """A call that runs in a task of its own. ``name`` is counted within ``scope``."""

    task: _Task
    caller: _Task
    scope: object
    name: str


class FinishingCalls:
    """A block of ``finishing_calls``."""

    def __init__(self, opener: _Task, covers: Callable[[str], bool]) -> None:
        outer = _BLOCK.get()
        self._outer: Final = outer if outer and outer._accepts(opener) else None
        self._opener: Final = opener
        self._covers: Final = covers
        self._graph_task: Final = graph_task()
        self._earlier_error: Final = sys.exception()  # the block may be in an ``except`` clause
        # The calls that have not ended, including the calls in nested blocks.
        self._running: Final[set[_Call]] = set()
        self._left: Final[list[_Call]] = []
        # The enclosing block, if this block was cancelled. Only that block learns the reason.
        self._heir: FinishingCalls | None = None
        self._is_open = True

    async def finish(self) -> list[BaseException]:
        """Wait for the running calls now. Return the errors that their callers have missed."""
        await _wait_for(self._running)
        if late := [x for x in self._running if not (x.task.done() or x.task.cancelling())]:
            _report_unfinished(call.name for call in late)
            await _cancel(late)
        ended = (x.task for x in self._left if x.task.done() and not x.task.cancelled())
        return [error for task in ended if (error := task.exception())]

    async def cancel(self) -> None:
        """Cancel the running calls, because the block's error is a timeout for all of them."""
        await _cancel(self._running)

    def _accepts(self, task: _Task) -> bool:
        # A library's task may begin a call after its block was cancelled. The heir gets that call.
        if self._heir is not None:
            return self._heir._accepts(task)
        return self._is_open and task.get_loop() is self._opener.get_loop()

    async def _run(
        self, caller: _Task, scope: object, name: str, begin: Callable[[], Coroutine[Any, Any, T]]
    ) -> T:
        # Code that repeats a call has survived its cancellation, and has given up on the old call.
        await _cancel(x for x in self._left if x.scope is scope and x.name == name)
        context = copy_context()
        context.run(_BLOCK.set, None)  # cancellations inside the call have their usual meaning
        task = caller.get_loop().create_task(begin(), context=context)
        call = _Call(task, caller, scope, name)
        self._add(call)
        node = graph_task()
        waiter = _Waiter(task, lambda: self._is_timeout_in(node))
        try:
            await waiter
        except asyncio.CancelledError:
            self._leave_behind(call)
            if task.cancelling():
                await _wait_for([call])  # its cleanup belongs to the attempt
            raise
        return task.result()

    def _is_timeout_in(self, node: GraphTask | None) -> bool:
        """Called by the code that cancels a caller in this task of a graph. True if that code is
        the node itself, as with ``asyncio.wait_for``, or LangGraph's timeout for the node.
        """
        canceller = _current_task()
        is_passed_on = canceller is not None and canceller.cancelling()
        if node == self._graph_task or is_passed_on:
            return False
        error = sys.exception()
        is_new_timeout = isinstance(error, TimeoutError) and error is not self._earlier_error
        return is_new_timeout or graph_task() == node

    def _add(self, call: _Call) -> None:
        self._running.add(call)
        call.task.add_done_callback(lambda _: self._running.discard(call))
        if self._outer is not None:
            self._outer._add(call)

    def _leave_behind(self, call: _Call) -> None:
        # A library may end the block first, and cancel the callers afterwards.
        if self._heir is not None:
            self._heir._leave_behind(call)
        elif self._is_open:
            self._left.append(call)
            call.task.get_loop().call_soon(_cancel_if_caller_survived, call)
        elif not call.task.cancelling():
            call.task.cancel()

    async def _close(self, *, was_cancelled: bool) -> None:
        self._is_open = False
        heir = self._outer if was_cancelled else None
        while heir is not None and not heir._is_open:
            heir = heir._heir
        self._heir = heir
        if heir is None:
            await _cancel(self._left)
        else:
            heir._left.extend(self._left)


class _Waiter(asyncio.Future[None]):
    """Waits for a task, and passes a cancellation on to it only if ``should_cancel`` says so.

    ``Task.cancel`` calls ``cancel`` of the future that it awaits, so ``should_cancel`` runs in the
    task and the context of whoever cancels.
    """

    def __init__(self, task: _Task, should_cancel: Callable[[], bool]) -> None:
        super().__init__()
        self._task: Final = task
        self._should_cancel: Final = should_cancel
        task.add_done_callback(self._wake)

    def cancel(self, msg: Any = None) -> bool:
        if not self.done() and self._should_cancel():
            self._task.cancel(msg)
        return super().cancel(msg)

    def _wake(self, task: _Task) -> None:
        if not task.cancelled():
            task.exception()  # or asyncio would log that it was never retrieved
        if not self.done():
            self.set_result(None)


_BLOCK: Final = ContextVar[FinishingCalls | None]("flowactor_finishing_calls", default=None)


@asynccontextmanager
async def finishing_calls(covers: Callable[[str], bool] = bool) -> AsyncIterator[FinishingCalls]:
    """In an asyncio step: if the block fails, first let its calls of ``fa.compute`` finish, even
    those whose tasks were cancelled because of the error. It waits for at most 60 seconds.
    Cancelling the block cancels the calls at once.

    Args:
        covers: selects calls by their names. By default, all are covered.

    Raises:
        WorkflowMisuse: the caller is not an asyncio task.
    """
    if (opener := _current_task()) is None:
        raise WorkflowMisuse('finishing_calls works only with asyncio: use fa.step(loop="asyncio")')
    block = FinishingCalls(opener, covers)
    token = _BLOCK.set(block)
    try:
        yield block
    except Exception:
        if not _hides_cancellation(opener):
            await block.finish()
        raise
    finally:
        _BLOCK.reset(token)
        await block._close(was_cancelled=isinstance(sys.exception(), asyncio.CancelledError))


async def run_call(scope: object, name: str, begin: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Await a call of ``fa.compute``, in a task of its own if a block covers it."""
    block = _BLOCK.get()
    if block and (caller := _current_task()) and block._accepts(caller) and block._covers(name):
        return await block._run(caller, scope, name, begin)
    return await begin()


def _cancel_if_caller_survived(call: _Call) -> None:
    if not (call.caller.cancelling() or call.task.cancelling()):
        call.task.cancel()


async def _wait_for(calls: Iterable[_Call]) -> None:
    if tasks := [call.task for call in calls if not call.task.done()]:
        await asyncio.wait(tasks, timeout=FINISH_SECONDS_MAX)


async def _cancel(calls: Iterable[_Call]) -> None:
    """Cancel each call only once, because a second cancellation would cut its cleanup short."""
    await _wait_for([call for call in calls if call.task.cancelling() or call.task.cancel()])
