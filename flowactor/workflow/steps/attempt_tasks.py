"""Ends the asyncio tasks of an attempt that has failed or was stopped.

``asyncio.gather`` leaves the other tasks running when one fails, and the event loop outlives the
attempt. These tasks would then work beside the retry. So before the error leaves the body, its
*leftovers* are cancelled and awaited: the unfinished tasks that the attempt has both created and
awaited. Once a leftover has ended, the tasks that it has created and awaited are leftovers too.

- A task that was merely started keeps running, such as the reader of a shared client.
- So does a task that other work has awaited. A leftover that is waiting for such a task, or for one
  that the attempt has not created, is cancelled when that wait ends.
- A task behind ``asyncio.shield`` is not cancelled, but the attempt waits for it.
- The attempt also waits for its tasks that are already being cancelled.

**Rejected alternatives.** An event loop for each attempt would break the clients that attempts
share. Cancelling every task that the attempt has created would break those that it was the first to
use.

In Trio, no task outlives the body that has started it.
"""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from flowactor.workflow.steps.calls import step_info
from flowactor.workflow.steps.task_origins import (
    Origin,
    OriginFactory,
    Task,
    direct_awaiters,
    factory_of,
)
from flowactor.workflow.steps.thread_calls import ThreadCalls

_LOGGER: Final = logging.getLogger("flowactor")
_LOOK_SECONDS: Final = 0.05
"""While some leftovers are slow to end, the attempt looks this often for new ones."""


class AttemptTasks:
    """The asyncio tasks of one attempt. Any thread may use this object.

    Attributes:
        limit_seconds: how long the attempt waits for its leftovers.
        is_stopped: ``stop`` has been called.
    """

    __slots__ = ("_block", "is_stopped", "limit_seconds")

    def __init__(self, limit_seconds: float) -> None:
        self.limit_seconds: Final = limit_seconds
        self.is_stopped = False
        self._block: _Block | None = None

    def block(self) -> "_Block":
        """Return the async context manager that surrounds the body. In Trio it does nothing."""
        block = self._block = _Block(self)
        return block

    @property
    def is_running(self) -> bool:
        """True while an asyncio task is inside the block."""
        return self._block is not None and self._block.body is not None

    @property
    def has_leftovers(self) -> bool:
        """True if a body that has been cancelled has tasks that must end first."""
        block = self._block
        return block is not None and (block.is_ending or bool(block.leftovers()))

    def stop(self) -> None:
        """Cancel the block. This is for a plain step that runs a coroutine in another thread."""
        self.is_stopped = True
        if (block := self._block) and (body := block.body):
            with suppress(RuntimeError):  # the event loop is closed
                body.get_loop().call_soon_threadsafe(block.cancel)


class _Block:
    """Surrounds a body.

    Attributes:
        body: its task, or None if it is not running in asyncio.
        is_ending: the body has raised an error, and is waiting for its leftovers.
    """

    __slots__ = ("_attempt", "_factory", "_origin", "_thread_calls", "body", "is_ending")

    _factory: OriginFactory
    _origin: Origin

    def __init__(self, attempt: AttemptTasks) -> None:
        self._attempt = attempt
        self._thread_calls: ThreadCalls | None = None  # only in the coroutine of a plain step
        self.body: Task | None = None
        self.is_ending = False

    async def __aenter__(self) -> None:
        try:
            body = asyncio.current_task()
        except RuntimeError:  # this is not an asyncio loop
            return
        if body is not None:
            self._factory = factory_of(body.get_loop())
            self._origin = self._factory.add_body(body)
            if step_info().is_plain:
                self._thread_calls = ThreadCalls(body.get_loop())
            self.body = body
            if self._attempt.is_stopped:
                body.cancel()

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        limit_seconds = self._attempt.limit_seconds
        del self._attempt  # this ends a reference cycle
        if (body := self.body) is None:
            return
        try:
            # These two errors mean that the event loop is closed, or that the program is ending.
            if error is not None and not isinstance(error, GeneratorExit | KeyboardInterrupt):
                self.is_ending = True
                await self._end_leftovers(body, limit_seconds)
                if self._thread_calls is not None:
                    await self._thread_calls.wait()
        finally:
            self.body = None
            self.is_ending = False
            self._factory.remove_body(body, self._origin)

    def cancel(self) -> None:
        """Cancel the body, unless it has left the block."""
        if self.body is not None:
            if self._thread_calls is not None:
                self._thread_calls.refuse_cancellation()
            self._note_ended_and_shared()
            self._cancel_own([self.body])

    def _cancel_own(self, tasks: Collection[Task]) -> None:
        """Cancel these tasks, but no task that belongs to other work."""
        own = (task for task, origin in self._origin.unfinished.items() if not origin.is_shared)
        self._factory.cancellations.add(tasks, own)

    def leftovers(self) -> dict[Task, Origin]:
        """Return the tasks that must end before the outcome is recorded, if the body ends now."""
        if self.body is None:
            return {}
        return {
            task: origin
            for task, origin in self._origin.unfinished.copy().items()
            if not (task.done() or origin.is_shared)
            and _is_over(origin.creator)
            and (task.cancelling() or any(map(_is_over, origin.awaiters)))
        }

    async def _end_leftovers(self, body: Task, limit_seconds: float) -> None:
        now = body.get_loop().time
        deadline = now() + limit_seconds
        cancelled = set[Task]()
        while self._origin.unfinished:
            self._note_ended_and_shared()
            if not (leftovers := self.leftovers()):
                return
            if now() >= deadline:
                _report_unfinished(len(leftovers), limit_seconds)
                return
            # A second cancellation would cut a task's cleanup short.
            if due := [
                task
                for task, origin in leftovers.items()
                if not (origin.is_shielded or task.cancelling() or task in cancelled)
            ]:
                cancelled.update(due)
                self._cancel_own(due)
            with suppress(asyncio.CancelledError):  # the attempt is already ending
                await asyncio.wait(leftovers, timeout=min(_LOOK_SECONDS, deadline - now()))

    def _note_ended_and_shared(self) -> None:
        """Update what the factory has not heard of yet, or cannot see."""
        unfinished = self._origin.unfinished
        for task, origin in unfinished.items():
            origin.has_ended = task.done()
            for awaiter in direct_awaiters(task):
                if awaiter is not self.body and awaiter not in unfinished:
                    origin.is_shared = True


def _is_over(origin: Origin | None) -> bool:
    """True for the body, and for a task that has ended, as have all tasks between the two."""
    while origin is not None and origin.creator is not None:
        if not origin.has_ended:
            return False
        origin = origin.creator
    return True


def _report_unfinished(count: int, seconds: float) -> None:
    info = step_info()
    _LOGGER.warning(
        "Step %s of %r has ended, but %d of the asyncio tasks that it awaited are still running"
        " after its cancel_timeout of %g seconds. They may now run beside a retry",
        info.name,
        info.workflow_id,
        count,
        seconds,
    )
