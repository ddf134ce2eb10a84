"""Keeps the coroutine of a stopped task from ending while its calls in other threads still run.

Two attempts of a task never overlap, so the retry waits until the coroutine has ended. But Python
cannot stop a thread, and asyncio merely abandons a cancelled call of ``asyncio.to_thread``. So once
the attempt is stopped, such a call refuses to be cancelled. Whoever awaits it is then cancelled
when it returns.

asyncio has no hook for these calls, so the event loop's ``run_in_executor`` is wrapped. That
changes nothing for other callers.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

Call = asyncio.Future[Any]

_CALLS: Final[ContextVar["ThreadCalls | None"]] = ContextVar("flowactor_thread_calls", default=None)


class ThreadCalls:
    """The unfinished calls of ``run_in_executor`` by the task that creates this object, and by the
    tasks that it starts.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._unfinished: Final = set[Call]()
        self._held: Final = set[Call]()  # these have refused a cancellation
        _CALLS.set(self)
        usual: Any = loop.run_in_executor
        if not (isinstance(usual, partial) and usual.func is _run_in_executor):
            wrapper: Any = partial(_run_in_executor, usual)
            loop.run_in_executor = wrapper  # type: ignore[method-assign]

    def add(self, call: Call) -> None:
        """Note a call until it ends."""
        self._unfinished.add(call)
        call.add_done_callback(self._unfinished.discard)

    def refuse_cancellation(self) -> None:
        """Make the calls that are in progress run to their end."""
        for call in self._unfinished:
            call.cancel = partial(self._hold, call)  # type: ignore[method-assign]

    def _hold(self, call: Call, msg: object = None) -> bool:  # noqa: ARG002  # as in asyncio
        self._held.add(call)
        return False

    async def wait(self) -> None:
        """Wait for the calls that have refused a cancellation."""
        while running := [call for call in self._held if not call.done()]:
            with suppress(asyncio.CancelledError):  # the attempt is already ending
                await asyncio.wait(running)


def _run_in_executor(usual: Callable[..., Call], /, *args: Any, **kwargs: Any) -> Call:
    call = usual(*args, **kwargs)
    if (calls := _CALLS.get()) is not None:
        calls.add(call)
    return call
