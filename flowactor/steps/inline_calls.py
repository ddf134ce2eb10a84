"""Lets step bodies use a client when they run inline, as they do in a simulation.

The client's requests are Trio code. In production they run in the node's thread. In virtual time
there is only one thread, so each kind of body needs its own way to wait for them:

- A Trio body awaits them.
- An asyncio body hands them to the Trio task that runs its event loop (``asyncio_inline``).
- A plain function runs in a greenlet, which is suspended while its Trio task awaits them. The
  package ``greenlet`` is optional. Without it, plain functions run but cannot use the client.
- A real step runs in another thread, and hands them to the simulation (``OutsideBody``).
"""

from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final, Protocol, TypeVar, TypeVarTuple

import sniffio

from flowactor.concurrency.bridge import LoopPortal
from flowactor.errors import WorkflowMisuse
from flowactor.steps.asyncio_inline import call_trio

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

_HAS_GREENLET: Final = find_spec("greenlet") is not None


class OutsideBody(Protocol):
    """The body of a real step, for the code in it that has to wait for the simulation."""

    @property
    def simulation(self) -> str:
        """Identifies this simulation. Run ids do not, because they repeat with the seed."""

    async def call(self, function: Callable[[], Awaitable[T]]) -> T:
        """Run a Trio function in the simulation, with a crash point before and after it."""

    def call_blocking(self, function: Callable[[], Awaitable[T]]) -> T:
        """Like ``call``, but blocks the calling thread."""

    async def pause(self, seconds: float) -> None:
        """A crash point that lasts for ``seconds`` of virtual time."""

    def crash_point(self, seconds: float) -> None:
        """Like ``pause``, for synchronous code."""


OUTSIDE_BODY: Final[ContextVar[OutsideBody | None]] = ContextVar("flowactor body", default=None)
"""Set in the body of a real step."""


class InlinePortal(LoopPortal):
    """The portal of a client for inline bodies. Each call runs in the body's own Trio task or in
    a child of it. Only ``start_soon`` uses the tasks of this portal. It does not support ``ask``.
    """

    @property
    def would_deadlock(self) -> bool:
        """False, because ``call_blocking`` suspends the body, or says why it cannot."""
        return False

    async def call(self, function: Callable[[*Ts], Awaitable[T]], *args: *Ts) -> T:
        """See ``LoopPortal``."""
        if (outside := OUTSIDE_BODY.get()) is not None:
            return await outside.call(partial(function, *args))
        if sniffio.current_async_library() == "asyncio":
            return await call_trio(partial(function, *args))
        return await function(*args)

    def call_blocking(self, function: Callable[[*Ts], Awaitable[T]], *args: *Ts) -> T:
        """See ``LoopPortal``."""
        if (outside := OUTSIDE_BODY.get()) is not None:
            return outside.call_blocking(partial(function, *args))
        if not _HAS_GREENLET:
            raise WorkflowMisuse(
                "in a simulation, a plain step needs the package greenlet to use the client:"
                " install flowactor[testing], or make the step async"
            )
        body = import_module("greenlet").getcurrent()
        if not getattr(body, "is_step_body", False):
            raise WorkflowMisuse(
                "in a simulation, only the body of a plain step can use the blocking client"
            )
        result: T = body.parent.switch(partial(function, *args))
        return result


async def run_plain(invocation: Coroutine[Any, Any, T]) -> T:
    """Await the invocation of a plain step, which never yields, so that ``call_blocking`` works in
    it. If the task is cancelled during such a call, the call raises ``trio.Cancelled``.
    """
    ended = await _run_in_greenlet(invocation) if _HAS_GREENLET else _run_to_end(invocation)
    # Raised here in both cases, so that a recorded traceback does not depend on what is installed.
    if not isinstance(ended, StopIteration):
        raise ended
    result: T = ended.value
    return result


async def _run_in_greenlet(invocation: Coroutine[Any, Any, object]) -> BaseException:
    """Run a plain step in a greenlet, and return what ``_run_to_end`` returns.

    Whenever the body uses the client, ``call_blocking`` switches back to this task with an async
    function. The task awaits that function, and resumes the body with the result or the error.
    """
    greenlet = import_module("greenlet")
    body = greenlet.greenlet(_run_to_end)
    body.is_step_body, body.gr_context = True, greenlet.getcurrent().gr_context
    switched = body.switch(invocation)
    while not body.dead:
        try:
            resume = partial(body.switch, await switched())
        except BaseException as error:  # noqa: BLE001  # raised again in the body
            resume = partial(body.throw, type(error), error, error.__traceback__)
        switched = resume()
    ended: BaseException = switched
    return ended


def _run_to_end(invocation: Coroutine[Any, Any, object]) -> BaseException:
    """Return the error of the invocation, or the ``StopIteration`` that has its result."""
    try:
        invocation.send(None)
    except BaseException as ended:  # noqa: BLE001  # ``run_plain`` raises it
        return ended
    raise AssertionError("the invocation of a plain step never yields")
