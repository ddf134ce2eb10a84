"""The outbound side of a link to a peer: a bounded queue, a pump, reconnecting.

Independent of consensus and actors. Queued messages survive a broken connection. Messages in a
frame that was being sent are lost; senders that need an answer send them again.

The *pump* is the task that takes messages from the queue and sends them. As a shortcut, a sender
can call ``SendQueue.flush`` after queuing its messages. That writes directly to the socket if it is
free, and leaves the rest to the pump.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final, NoReturn, Protocol, TypeVar, runtime_checkable

import attrs
import trio

from flowactor.codec import records
from flowactor.errors import FlowactorError, InvalidInput, WorldError
from flowactor.limits import (
    CLOSE_TIMEOUT_SECONDS,
    FRAME_BYTES_MAX,
    FRAME_BYTES_TARGET,
    FRAME_MESSAGES_MAX,
    LINK_QUEUE_BYTES_MAX,
    LINK_STABLE_SECONDS,
)
from flowactor.ports import Connection, Transport
from flowactor.transport.backoff import Backoff
from flowactor.transport.hello import Hello, greet

C = TypeVar("C", bound=Connection)


@runtime_checkable
class SendsAtOnce(Protocol):
    """A connection that can take a frame without a task."""

    @property
    def can_send_now(self) -> bool:
        """True if ``send_now`` may be called."""

    def send_now(self, frame: bytes) -> bool:
        """Take a frame. Return False if a part of it waits for the next ``send``."""


@attrs.frozen
class OutboxStatistics:
    """``messages`` and ``bytes`` are queued now; ``taken`` and ``dropped`` are totals."""

    messages: int
    bytes: int
    taken: int
    dropped: int


class SendQueue:
    """A queue of encoded messages for one peer, bounded by ``bytes_max``. When it is full, the
    oldest messages are dropped: a peer that was away for so long needs recent messages, not old
    ones.

    Attributes:
        direct: the connection of the pump, if ``flush`` can use it.
    """

    def __init__(self, bytes_max: int = LINK_QUEUE_BYTES_MAX) -> None:
        self._bytes_max: Final = bytes_max
        self._messages: Final[deque[bytes]] = deque()
        self._bytes = self._taken = self._dropped = 0
        self._reader: trio.lowlevel.Task | None = None  # the pump, while it waits for messages
        self._has_rest = False  # ``direct`` has sent only a part of a frame
        self.direct: SendsAtOnce | None = None

    def put(self, message: bytes) -> None:
        """Queue an encoded record. Never blocks.

        Raises:
            InvalidInput: the message does not fit in a frame. Code that encodes user data must
                check the size first.
        """
        self.add(message)
        self._wake()

    def add(self, message: bytes) -> None:
        """Like ``put``, but the message may wait until ``flush``."""
        if len(message) >= FRAME_BYTES_MAX:  # the frame also needs a byte for its array header
            raise InvalidInput(
                f"{len(message)} bytes, but a frame must be smaller than {FRAME_BYTES_MAX}"
            )
        messages = self._messages
        messages.append(message)
        self._bytes += len(message)
        while self._bytes > self._bytes_max and len(messages) > 1:
            self._bytes -= len(messages.popleft())
            self._dropped += 1

    def flush(self) -> None:
        """Send what is queued: at once if the connection is free, otherwise by the pump."""
        direct = self.direct
        # Bypass the pump only while it is waiting, so that no message overtakes one that it holds.
        if self._messages and self._reader and direct is not None and direct.can_send_now:
            self._has_rest = not direct.send_now(records.join(self._next_frame()))
        if self._messages or self._has_rest:
            self._wake()

    def _wake(self) -> None:
        if self._reader is not None:
            trio.lowlevel.reschedule(self._reader)
            self._reader = None

    async def take(self) -> list[bytes]:
        """Wait for messages, then return those for the next frame: up to ``FRAME_BYTES_TARGET``
        bytes, but at least one message. Only one task may call this at a time. If cancelled, no
        message is removed.

        The list may be empty if ``flush`` has written only part of a frame. Sending the empty list
        then pushes out the remainder.
        """
        if self._messages:
            await trio.lowlevel.checkpoint()
        else:
            await self._wait()
        self._has_rest = False
        return self._next_frame()

    def _next_frame(self) -> list[bytes]:
        messages = self._messages
        if self._bytes <= FRAME_BYTES_TARGET and len(messages) <= FRAME_MESSAGES_MAX:
            batch = list(messages)
            self.clear()
        else:
            batch = self._take_some()
        self._taken += len(batch)
        return batch

    def clear(self) -> None:
        """Drop all queued messages."""
        self._messages.clear()
        self._bytes = 0

    def statistics(self) -> OutboxStatistics:
        """The current state and totals."""
        return OutboxStatistics(len(self._messages), self._bytes, self._taken, self._dropped)

    def _take_some(self) -> list[bytes]:
        messages = self._messages
        batch = [messages.popleft()]
        size = len(batch[0])
        while (
            messages
            and len(batch) < FRAME_MESSAGES_MAX
            and size + len(messages[0]) <= FRAME_BYTES_TARGET
        ):
            batch.append(messages.popleft())
            size += len(batch[-1])
        self._bytes -= size
        return batch

    async def _wait(self) -> None:
        assert self._reader is None, "two tasks take from one outbox"

        def abort(_: object) -> trio.lowlevel.Abort:
            self._reader = None
            return trio.lowlevel.Abort.SUCCEEDED

        # The messages may have been cleared before this task ran.
        while not self._messages and not self._has_rest:
            self._reader = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(abort)


async def dial_and_greet(
    transport: Transport,
    address: str,
    mine: Hello,
    accept: Callable[[Hello], str | None] = lambda _: None,
) -> tuple[Connection, Hello]:
    """Connect and exchange hellos. Closes the connection if that fails.

    Returns the connection and the other side's hello.

    Raises:
        WorldError: as ``Transport.dial`` and ``greet`` do.
    """
    connection = await transport.dial(address)
    try:
        theirs = await greet(connection, mine, accept)
    except BaseException:
        with trio.move_on_after(CLOSE_TIMEOUT_SECONDS, shield=True):
            await connection.aclose("no greeting")
        raise
    return connection, theirs


async def pump(
    connection: Connection,
    outbox: SendQueue,
    on_sent: Callable[[list[bytes]], None] = lambda _: None,
) -> NoReturn:
    """Send queued messages forever. Each frame contains everything queued since the last one.
    ``on_sent`` is called with the messages that it has sent, but not with those that
    ``SendQueue.flush`` has written directly.

    Raises:
        Unavailable: the connection has ended.
    """
    outbox.direct = connection if isinstance(connection, SendsAtOnce) else None
    while True:
        messages = await outbox.take()
        await connection.send(records.join(messages))
        on_sent(messages)


async def keep_connected(
    dial: Callable[[], Awaitable[C]],
    run: Callable[[C], Awaitable[None]],
    backoff: Backoff,
    *,
    on_down: Callable[[str, float], None],
    stable_seconds: float = LINK_STABLE_SECONDS,
) -> NoReturn:
    """Connect, use the connection until it ends, and reconnect, forever.

    Args:
        dial: connects and exchanges hellos. The connection counts as established when this returns.
        run: uses the connection. Returns, or raises ``WorldError`` (also inside a group), when the
            connection has ended.
        backoff: the delays between attempts.
        on_down: called after each end with the reason and the seconds until the next attempt.
        stable_seconds: a connection that lasted this long resets ``backoff``.

    Raises:
        ExceptionGroup: contains errors other than ``WorldError``: a bug or an invalid setting,
            which another attempt cannot fix.
    """
    while True:
        connected_at = float("inf")  # so a failed dial never counts as a stable connection
        reason = "closed"
        try:
            connection = await dial()
            connected_at = trio.current_time()
            try:
                await run(connection)
            except Exception as error:
                cause = _first(error)
                await connection.aclose(str(cause) if isinstance(cause, FlowactorError) else "")
                raise
            finally:
                await connection.aclose()  # does nothing if it was closed above
        except* WorldError as group:
            reason = str(_first(group))
        if trio.current_time() - connected_at >= stable_seconds:
            backoff.reset()
        delay_seconds = backoff.next_seconds()
        on_down(reason, delay_seconds)
        await trio.sleep(delay_seconds)


def _first(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
