"""Runs async functions in the event loop that owns their state, whichever loop awaits them.

For example, an asyncio task calls a client that lives in a node's Trio thread:

1. ``LoopPortal.ask`` creates a ``PortalCall``, and queues ``_OpenCalls.begin`` in the Trio loop.
2. There, ``PortalCall.run`` starts a task for the function.
3. ``PortalCall.answer`` queues the result in the caller's loop, which wakes the caller.

No caller may be left waiting when the portal closes, so a caller checks ``is_closed`` after it has
queued its call. A call may thus be refused twice, which is harmless, because only the first outcome
of a reply counts. ``FORKS.depth`` changes in the child of an ``os.fork``.
"""

from _queue import SimpleQueue  # gevent replaces the class in ``queue``
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any, Final, Generic, TypeVar, TypeVarTuple

import trio

from flowactor._support.fork_safety import FORKS
from flowactor.concurrency.bridge.event_loops import EventLoop, Reply, checkpoint, current_loop
from flowactor.concurrency.bridge.own_thread import end_of_thread
from flowactor.errors import CallerError

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

_FORKED: Final = (
    "this client belongs to the process that opened it, and does not work after a fork. Connect"
    " again in the child, or use fa.sync.connect(address), which does that by itself"
)


class LoopPortal:
    """The Trio loop in which a connection or a node lives. Other loops and threads call functions
    there; a call from the loop itself is a plain ``await``.

    Create it in that loop. It closes when the nursery ``tasks`` is cancelled.
    """

    def __init__(self, tasks: trio.Nursery) -> None:
        self._calls: Final = _OpenCalls(tasks)
        self._loop: Final = self._calls.loop
        self._thread: Final = get_ident()
        self._fork_depth: Final = FORKS.depth
        tasks.start_soon(self._calls.close_at_end, name="calls from other loops")

    @property
    def is_closed(self) -> bool:
        """True once this portal has ended."""
        return self._calls.is_closed

    @property
    def is_inherited(self) -> bool:
        """True in a forked child."""
        return FORKS.depth != self._fork_depth

    @property
    def would_deadlock(self) -> bool:
        """True if the caller runs in the portal's loop, so it must not use ``call_blocking``."""
        return trio.lowlevel.in_trio_run() and current_loop() is self._loop

    async def call(self, function: Callable[[*Ts], Awaitable[T]], *args: *Ts) -> T:
        """Return ``await function(*args)``, from a Trio or asyncio task. If the task is
        cancelled, so is the function, and the task does not wait for it.

        Raises:
            CallerError: this portal has ended, or the caller is in a forked child.
        """
        if current_loop() is self._loop and FORKS.depth == self._fork_depth:
            return await function(*args)
        result: T = await self.ask(PortalCall.run, lambda: function(*args))
        return result

    async def ask(self, begin: "Callable[[PortalCall, T], None]", argument: T) -> Any:
        """Like ``call``, but without starting a task: ``begin(call, argument)`` runs in the portal
        loop, and must make sure that the call is answered.
        """
        if FORKS.depth != self._fork_depth:
            raise CallerError(_FORKED)
        here = current_loop()
        calls = self._calls
        reply = here.reply()
        if here is self._loop:
            await trio.lowlevel.checkpoint_if_cancelled()
            call = PortalCall(calls, None, reply)
            calls.begin(call, begin, argument)
        else:
            call = PortalCall(calls, here, reply)
            here.call(self._loop, calls.begin, call, begin, argument)
            if calls.is_closed:
                call.refuse()
        try:
            return await reply.wait()
        except BaseException:
            if here is self._loop:
                call.cancel()  # no effect if the call has ended
            else:
                here.call(self._loop, call.cancel)
            if calls.is_closed:
                # If a node fails, the block around it is cancelled, and raises the reason.
                await checkpoint()
            raise

    def call_blocking(self, function: Callable[[*Ts], Awaitable[T]], *args: *Ts) -> T:
        """Like ``call``, but blocks the calling thread. Ctrl-C cancels the function."""
        if FORKS.depth != self._fork_depth:
            raise CallerError(_FORKED)
        reply: _BlockingReply[T] = _BlockingReply()
        call = PortalCall(self._calls, None, reply)
        inbox = self._loop.inbox
        inbox.put(self._calls.begin, call, PortalCall.run, lambda: function(*args))
        inbox.flush()
        if self._calls.is_closed:
            call.refuse()
        try:
            return reply.get()
        except BaseException:
            inbox.put(call.cancel)
            inbox.flush()
            raise

    def start_soon(self, function: Callable[[], Awaitable[object]]) -> None:
        """Call ``function`` in the owning loop without waiting for it, and discard its outcome. Any
        thread may call this, and so may a task that is cancelled.
        """
        if FORKS.depth != self._fork_depth:
            return
        call = PortalCall(self._calls, None, _BlockingReply())
        if get_ident() == self._thread:
            self._calls.begin(call, PortalCall.run, function)
        else:
            self._loop.inbox.put(self._calls.begin, call, PortalCall.run, function)
            self._loop.inbox.flush()


class _OpenCalls:
    """The calls that have reached a portal and have no answer yet."""

    def __init__(self, tasks: trio.Nursery) -> None:
        self.loop: Final = current_loop()
        self.tasks: Final = tasks
        # A latch that is set when the loop's thread has ended. If flowactor did not start that
        # thread, the latch is set from the beginning.
        self.end: Final = end_of_thread()
        self.open: Final[dict[PortalCall, None]] = {}
        self.is_closed = False
        if not self.end.is_set:
            self.end.then(self._close_after_crash)

    def _close_after_crash(self) -> None:
        """After an internal error, Trio abandons its tasks, including ``close_at_end``."""
        if not self.is_closed:
            self.is_closed = True
            for call in list(self.open):
                call.refuse(has_begun=True)
            for function, arguments in self.loop.inbox.take_all():
                with suppress(Exception):  # only ``begin`` matters, and others may need the loop
                    function(*arguments)

    def begin(
        self, call: "PortalCall", begin: "Callable[[PortalCall, T], None]", argument: T
    ) -> None:
        """Register a call and start it, unless the portal has closed. Runs in the portal's loop."""
        if self.is_closed:
            call.refuse()
            return
        self.open[call] = None
        try:
            begin(call, argument)
        except Exception as error:  # noqa: BLE001  # the caller gets it
            call.fail(error)

    async def close_at_end(self) -> None:
        """Refuse open calls when the portal closes. No call is lost: either it was queued before
        and is answered here or by ``begin``, or its caller sees ``is_closed``.
        """
        try:
            await trio.sleep_forever()
        finally:
            self.is_closed = True
            for call in list(self.open):
                call.cancel()
                call.refuse(has_begun=True)
            self.loop.inbox.deliver()


class PortalCall:
    """A call from another loop, or from a thread without one, as its portal sees it.

    Attributes:
        on_cancel: called if the caller is cancelled, or the portal closes, before the answer.
    """

    __slots__ = ("_caller", "_calls", "_reply", "on_cancel")

    def __init__(
        self, calls: _OpenCalls, caller: EventLoop | None, reply: "Reply[Any] | _BlockingReply[Any]"
    ) -> None:
        self._calls: Final = calls
        # The loop that must settle the reply, or None if it can be settled directly.
        self._caller: Final = caller
        self._reply: Final[Reply[Any] | _BlockingReply[Any]] = reply
        self.on_cancel: Callable[[], None] | None = None

    def answer(self, value: object) -> None:
        """End the call with a value."""
        self._end(self._reply.set, value)

    def fail(self, error: Exception) -> None:
        """End the call with an error."""
        self._end(self._reply.fail, error)

    def run(self, function: Callable[[], Awaitable[object]]) -> None:
        """Run ``function`` in a new task, and end the call with its outcome."""
        scope = trio.CancelScope()
        self.on_cancel = scope.cancel
        self._calls.tasks.start_soon(self._perform, scope, function, name="call from another loop")

    async def _perform(
        self, scope: trio.CancelScope, function: Callable[[], Awaitable[object]]
    ) -> None:
        try:
            with scope:
                self.answer(await function())
        except Exception as error:  # noqa: BLE001  # the caller gets it
            self.fail(error)

    def cancel(self) -> None:
        """Abandon the call, because its caller no longer waits for the answer."""
        self._calls.open.pop(self, None)
        on_cancel = self.on_cancel
        self.on_cancel = None
        if on_cancel is not None:
            on_cancel()

    def refuse(self, *, has_begun: bool = False) -> None:
        """Fail the call because its portal has closed. Thread-safe.

        The error is held back until the portal's thread has ended, so that the block around a node
        learns why the node stopped before its calls fail. If the call ``has_begun``, its outcome is
        unknown.
        """
        self._calls.end.then(partial(self._refuse, has_begun))

    def _refuse(self, has_begun: bool) -> None:
        closed = CallerError("this client is closed: the block that it belongs to has ended")
        closed.outcome_unknown = has_begun
        if self._caller is None:
            self._reply.fail(closed)
        else:
            self._caller.inbox.put(self._reply.fail, closed)
            self._caller.inbox.flush()

    def _end(self, settle: Callable[[Any], object], outcome: object) -> None:
        """Settle the reply, in the loop that it belongs to."""
        self._calls.open.pop(self, None)
        self.on_cancel = None
        if self._caller is None:
            settle(outcome)
        else:
            self._caller.inbox.put(settle, outcome)
            self._calls.loop.flush_later(self._caller.inbox)


class _BlockingReply(Generic[T]):
    """A reply for a thread that waits without an event loop."""

    def __init__(self) -> None:
        self._outcomes: Final[SimpleQueue[tuple[T | None, BaseException | None]]] = SimpleQueue()

    def set(self, value: T) -> None:
        self._outcomes.put((value, None))

    def fail(self, error: BaseException) -> None:
        self._outcomes.put((None, error))

    def get(self) -> T:
        value, error = self._outcomes.get()
        if error is not None:
            raise error
        result: Any = value
        return result  # type: ignore[no-any-return]  # None is a value, too
