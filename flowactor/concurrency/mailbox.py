"""A bounded queue with one reader, which takes all queued messages at once.

A writer reschedules the waiting reader once; further messages are only appended. This makes a
mailbox an order of magnitude cheaper than a Trio channel.

A full mailbox raises ``Overloaded`` in the writer. A closed one raises ``MailboxClosed``, a
subclass of ``Unavailable``. In both cases nothing happened, and a retry is safe.

Cancelling ``drain`` loses no message.
"""

from collections.abc import Callable
from typing import Final, Generic, NoReturn, TypeVar

import trio

from flowactor.concurrency.turn import TURN
from flowactor.errors import Overloaded, Unavailable

M = TypeVar("M")


class MailboxClosed(Unavailable):
    """The mailbox accepts no more messages, because its actor has stopped."""


class Mailbox(Generic[M]):
    """Any number of writers, one reader, at most ``capacity`` queued messages.

    Must only be used from the event loop, not from other threads.
    """

    __slots__ = ("_capacity", "_error", "_handle", "_queue", "_reader", "_room", "name")

    def __init__(self, name: str, capacity: int) -> None:
        assert capacity > 0, f"mailbox {name} has no capacity"
        self.name: Final = name
        self._capacity: Final = capacity
        self._room = capacity  # 0 once closed, so that the fast path of a writer is one comparison
        self._queue: list[M] = []
        # The reader's task while it is blocked, and its callback while it is inside ``serve``.
        self._reader: trio.lowlevel.Task | None = None
        self._handle: Callable[[list[M]], None] | None = None
        self._error: BaseException | None = None  # raised by ``_handle`` in another task's turn

    @property
    def closed(self) -> bool:
        """True after ``close``, even while messages are still queued."""
        return self._room == 0

    @property
    def waiting(self) -> int:
        """The number of queued messages."""
        return len(self._queue)

    def put_nowait(self, message: M) -> None:
        """Queue ``message``.

        Raises:
            Overloaded: the mailbox is full.
            MailboxClosed: the mailbox is closed.
        """
        queue = self._queue
        if len(queue) >= self._room:
            raise self._refusal()
        queue.append(message)
        if self._reader is not None:
            self._wake_reader()

    def put_always(self, message: M) -> None:
        """Queue ``message`` even if the mailbox is full. For messages that result from the actor's
        own work: they are few and must not get lost. A closed mailbox drops the message.
        """
        if self._room:
            self._queue.append(message)
            if self._reader is not None:
                self._wake_reader()

    async def drain(self) -> list[M]:
        """Wait for at least one message, then return all queued ones, oldest first. Always a
        checkpoint. If cancelled, no message is removed.

        Raises:
            MailboxClosed: the mailbox is closed and empty.
        """
        if self._queue or self.closed:
            await trio.lowlevel.checkpoint()
        else:
            await self._wait_for_writer()
        if not self._queue:
            raise MailboxClosed(f"{self.name} has stopped")
        return self.take()

    async def serve(self, handle: Callable[[list[M]], None]) -> NoReturn:
        """Pass each batch of messages to ``handle``, until this task is cancelled.

        Messages that arrive in a turn (``TURN``) are handled before it ends, without waking this
        task. ``handle`` still sees the context variables of this task, and its errors are raised
        here.

        Raises:
            MailboxClosed: the mailbox is closed and empty.
        """
        self._handle = handle
        try:
            while True:
                messages = await self.drain()
                with TURN:
                    handle(messages)
        finally:
            self._handle = None

    def take(self) -> list[M]:
        """Return all queued messages, oldest first, without waiting. For readers that are not Trio
        tasks.
        """
        batch = self._queue
        self._queue = []
        return batch

    def close(self) -> None:
        """Accept no more messages. Queued ones can still be read. May be called again."""
        self._room = 0
        if self._reader is not None:
            self._wake_reader()

    def _refusal(self) -> Exception:
        if self.closed:
            return MailboxClosed(f"{self.name} has stopped and accepts no more messages")
        return Overloaded(f"{self.name} has {self._capacity} messages waiting: try again later")

    def _wake_reader(self) -> None:
        """Wake the blocked reader, or arrange to handle its messages without a task switch.

        Within a turn, the first message for an open mailbox in ``serve`` defers one call for the
        whole batch.
        """
        # ``TURN.depth`` is 0 outside a turn.
        if self._handle is None or not TURN.depth or not self._room:
            self._reschedule()
        elif len(self._queue) == 1:
            TURN.then(self._serve_now)

    def _reschedule(self) -> None:
        if self._reader is not None:
            trio.lowlevel.reschedule(self._reader)
            self._reader = None

    def _serve_now(self) -> None:
        """Handle the queued messages on the reader's behalf, or wake it if that is not possible."""
        if self._reader is None or self._handle is None or not TURN.depth:
            self._reschedule()
            return
        try:
            self._reader.context.run(self._handle, self.take())
        except BaseException as error:  # noqa: BLE001  # raised in the task of the reader
            self._error = error
            self._reschedule()

    async def _wait_for_writer(self) -> None:
        assert self._reader is None, f"mailbox {self.name} has two readers"
        self._reader = trio.lowlevel.current_task()

        def abort(_: object) -> trio.lowlevel.Abort:
            self._reader = None
            return trio.lowlevel.Abort.SUCCEEDED

        try:
            await trio.lowlevel.wait_task_rescheduled(abort)
        finally:
            if self._error is not None:
                error = self._error
                self._error = None
                raise error
