"""Collects the heartbeats, stream values, checkpoints and log lines of a body on a worker.

The body adds a report to a buffer from any thread, and ``_signal`` wakes the worker's event loop.
That calls ``on_news``, whose receiver drains the buffer with ``take``. A checkpoint is a request,
which is kept until it is answered, so that ``repeat`` can send it to a new owner.

A body is *preparing* while the worker holds it back, for example until its process has started. The
node suspends the body's time limits during that time. A *wait* is such a delay after the body has
begun, and the node is told about both with the same flag, ``is_preparing``.
"""

import math
import threading
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import trio

from flowactor._support.fork_safety import FORKS
from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.errors import Overloaded, WorkflowMisuse
from flowactor.limits import FRAME_BYTES_TARGET, LOG_LINES_MAX, STREAM_BUFFER_BYTES_MAX
from flowactor.protocol.workers import (
    Begin,
    CheckpointAnswer,
    LoadCheckpoints,
    Logged,
    Report,
    SaveCheckpoint,
)
from flowactor.steps.attempts.gate import StartGate
from flowactor.steps.reports import ask_in_loop, size_of_value
from flowactor.workflow import Cancelled, decode_failure

_PAUSE_SECONDS: Final = 0.1
"""Heartbeats and log lines are sent at most this often, however often a body produces them."""
_OVER: Final = "the attempt was cancelled, or has timed out"

Message = Callable[..., object]
"""Makes a message from a ``Begin.number``, which names the attempt on one connection."""


class BodyReports:
    """A ``Reporter`` and a ``CheckpointStore``. It is created in the worker's event loop; the body
    calls it from any thread.

    Args:
        begin: the attempt that started the body.
        tasks: runs the timer for reports that come too quickly.
        on_news: called in the worker's event loop when there is something to ``take``.
        unsent_bytes: returns how much is waiting in the connections of the body's owners.
        to_loop: leads to the worker's event loop. All bodies share it, so that a crowd of them
            needs one wake-up. With one each, they would queue for a lock and use up their timeouts.

    Attributes:
        last_details: the payload of the last heartbeat of earlier attempts, or empty.
        gate: see ``Job.gate``.
        is_over: the body has ended or was cancelled, so further reports do not count.
        has_streamed: the body has sent a value to a stream.
    """

    def __init__(
        self,
        begin: Begin,
        tasks: trio.Nursery,
        on_news: Callable[[], None],
        unsent_bytes: Callable[[], int],
        to_loop: Crossing,
    ) -> None:
        self.last_details = begin.details if isinstance(begin.details, bytes) else b""
        self.gate: Final = StartGate() if begin.asks_at_gate else None
        self.is_over = self.has_streamed = False
        self._tasks: Final = tasks
        self._on_news: Final = on_news
        self._unsent_bytes: Final = unsent_bytes
        self._to_loop: Final = to_loop
        # In seconds, and at most a quarter of the heartbeat timeout.
        self._pause: Final = min(_PAUSE_SECONDS, (begin.heartbeat_ms or math.inf) / 4000)
        self._token: Final = trio.lowlevel.current_trio_token()
        self._thread: Final = threading.get_ident()
        self._fork_depth: Final = FORKS.depth  # it differs in a process that the body has forked
        # Makes ``take`` atomic with ``send`` and ``heartbeat``. ``_lines`` needs no lock, because a
        # deque is thread-safe, and ``_requests`` is used only in the event loop.
        self._lock: Final = threading.Lock()
        self._values: list[tuple[str, bytes]] = []  # unsent (stream name, payload) pairs
        self._lines: Final[deque[Logged]] = deque(maxlen=LOG_LINES_MAX)
        self._size = 0  # the bytes in ``_values``
        self._details: bytes | None = None  # the newest, which an adopting owner gets again
        self._has_details = False  # ``_details`` has yet to be sent
        self._has_heartbeat = False  # a heartbeat has yet to be sent
        self._must_report = False  # ``_is_preparing`` must be sent, even without other news
        self._is_plain = self._is_preparing = False
        self._is_signalled = False  # a call of ``_wake`` is queued in the event loop
        self._has_timer = False  # ``_wake_later`` is waiting for the end of the pause
        self._has_limits: Final = bool(begin.timeout_ms or begin.heartbeat_ms)
        self._has_waited = False  # a wait has begun since the last ``take``
        self._now: Final = trio.lowlevel.current_clock().current_time
        self._heartbeat_seconds: Final = (begin.heartbeat_ms or math.inf) / 1000
        self._alive_at = math.inf  # the time of the last heartbeat, plus the waits since then
        self._waiting_since: float | None = None  # None unless the body is being held back
        self._quiet_until = -math.inf  # the end of the pause between two reports
        # Unanswered checkpoint requests by number: the message, and what wakes its caller.
        self._requests: Final[dict[int, tuple[Message, Callable[[object], object]]]] = {}
        # The numbers of the newest request, and of the newest that the current owner was sent.
        self._last_request = self._last_sent = 0

    # -- for the body -----------------------------------------------------------------------------

    def begin(self) -> None:
        """Note that the body has started to run, which ends its preparation."""
        self._alive_at = self._now()
        if self._is_preparing:
            self.heartbeat(b"")

    def set_waiting(self, is_waiting: bool) -> None:
        """Note that the worker starts or stops holding the body back. The node suspends its time
        limits as it does for a body that has not begun, and the worker keeps the exact time.
        """
        since = self._waiting_since
        now = self._now()
        self._waiting_since = now if is_waiting else None
        if since is not None:
            self._alive_at += now - since
        if self._may_report(is_waiting=is_waiting):
            self._is_preparing = is_waiting
            self._report_wait(has_waited=is_waiting)

    def add_wait(self, seconds: float) -> None:
        """Credit the body with a wait that is already over. This must not change ``_is_preparing``,
        because the body's thread may begin another wait at any moment.
        """
        self._alive_at += seconds
        if not self._is_preparing and self._may_report(is_waiting=True):
            self._report_wait(has_waited=True)

    def _may_report(self, *, is_waiting: bool) -> bool:
        """The node restarts its time limits after every wait. So once a heartbeat is overdue, waits
        are no longer reported, or a body that hangs in a busy worker would never time out.
        """
        is_overdue = self._now() - self._alive_at > self._heartbeat_seconds
        return self._has_limits and not self.is_over and not (is_waiting and is_overdue)

    def _report_wait(self, *, has_waited: bool) -> None:
        self._has_waited |= has_waited
        self._must_report = True
        if not self._has_timer:
            self._signal()

    def heartbeat(self, details: bytes) -> None:
        """Buffer a heartbeat. Empty ``details`` leave the previous details in place."""
        self._alive_at = self._now()
        if self._counts():
            with self._lock:
                self._is_preparing = False
                self._has_heartbeat = True
                if details:
                    self._details = details
                    self._has_details = True
            if not self._has_timer:
                self._signal()

    def send(self, stream: str, value: bytes) -> None:
        """Buffer a stream value, or raise ``Overloaded`` if too much is waiting to be sent."""
        if not self._counts():
            return
        if self._size + self._unsent_bytes() > STREAM_BUFFER_BYTES_MAX:
            raise Overloaded(f"stream {stream}: this step sends faster than its node receives")
        self.has_streamed = True
        with self._lock:
            self._values.append((stream, value))
            self._size += size_of_value(stream, value)
        self._signal()

    async def load_checkpoints(self) -> dict[str, bytes]:
        """Fetch the step's recorded checkpoints from the owner, by key."""
        values = dict[str, bytes]()
        cursor = None  # None asks for the first page, and the last page returns 0
        while cursor != 0:
            page = await self._ask(partial(LoadCheckpoints, cursor=cursor))
            values.update(page.values)
            cursor = page.cursor
        return values

    async def save_checkpoint(self, key: str, value: bytes) -> None:
        """Return once the checkpoint is committed. Without an owner, wait for the next one."""
        await self._ask(partial(SaveCheckpoint, key=key, value=value))

    async def _ask(self, request: Message) -> CheckpointAnswer:
        """Send a checkpoint request to the owner, and wait for the answer."""
        answer: CheckpointAnswer = await ask_in_loop(self._token, self._thread, self._add, request)
        if answer.error is not None:
            raise decode_failure(answer.error)
        return answer

    def log(self, line: Logged) -> None:
        """Keep a log line for the owner."""
        if FORKS.depth == self._fork_depth:
            self._lines.append(line)
            self._signal()

    def _counts(self) -> bool:
        """True if a report still counts. A plain (not async) body cannot be interrupted, so it
        gets ``Cancelled`` here instead.
        """
        if FORKS.depth != self._fork_depth:
            raise WorkflowMisuse(
                "heartbeats and stream values cannot reach the node from a process that a step has"
                " forked: send them from the step itself, or declare it with process=True"
            )
        if self.is_over and self._is_plain:
            raise Cancelled(_OVER)
        return not self.is_over

    def _signal(self) -> None:
        """Have ``_wake`` called in the worker's event loop. Any thread may call this."""
        if self._is_signalled:
            return
        self._is_signalled = True
        if threading.get_ident() == self._thread:
            self._wake()
            return
        self._to_loop.put(self._wake)
        self._to_loop.flush()

    # -- in the worker's event loop ---------------------------------------------------------------

    def prepare(self, *, is_plain: bool, is_slow: bool) -> None:
        """Call this before the body runs. ``is_slow`` means that it may take long to begin."""
        self._is_plain = is_plain
        if is_slow:
            self._is_preparing = self._must_report = True
            self._on_news()

    def close(self) -> None:
        """The body has ended or was abandoned. Nothing that it reports from now on counts."""
        self.is_over = True
        while self._requests:
            _, (_, wake) = self._requests.popitem()
            wake(Cancelled(_OVER))

    def _add(self, wake: Callable[[object], object], request: Message) -> None:
        """Number and queue a checkpoint request. ``wake`` will get its answer, or ``Cancelled``."""
        if self.is_over:
            wake(Cancelled(_OVER))
            return
        self._last_request += 1
        self._requests[self._last_request] = partial(request, request=self._last_request), wake
        self._on_news()

    def on_answer(self, answer: CheckpointAnswer) -> None:
        """Wake the call that waits for this answer, unless another owner was faster."""
        if waiting := self._requests.pop(answer.request, None):
            _, wake = waiting
            wake(answer)

    def repeat(self) -> None:
        """Tell a new owner what the previous one may not have recorded."""
        with self._lock:
            self._has_details = self._details is not None
            self._must_report = self._is_preparing
        self._last_sent = 0
        if self._has_details or self._must_report or self._lines or self._requests:
            self._on_news()

    def _wake(self) -> None:
        """Announce the buffered reports now, or after the pause. Stream values never wait."""
        # Clear this before the buffers are read, or a report added in between would wake nobody.
        self._is_signalled = False
        if self.is_over:
            return
        now = trio.current_time()
        if self._values or now >= self._quiet_until:
            self._quiet_until = now + self._pause
            self._on_news()
        elif not self._has_timer:
            self._has_timer = True
            self._tasks.start_soon(self._wake_later)

    async def _wake_later(self) -> None:
        await trio.sleep_until(self._quiet_until)
        self._has_timer = False
        self._wake()

    def take(self) -> Iterator[Message]:
        """Yield the messages that are due. Details and checkpoints come after stream values, so an
        attempt that continues from them leaves no gap in a stream.

        This empties the buffers, so the caller must consume all messages.
        """
        with self._lock:
            values = self._values
            self._values = []
            self._size = 0
            details = self._details if self._has_details else None
            is_heartbeat = self._has_heartbeat
            must_report = self._must_report
            self._has_details = self._has_heartbeat = self._must_report = False
            is_preparing = self._is_preparing
            has_waited = self._has_waited
            self._has_waited = False
        report = partial(Report, is_preparing=is_preparing)
        if has_waited and not is_preparing:  # the wait has ended before it could be reported
            yield partial(Report, is_heartbeat=False, is_preparing=True)
        lines = tuple(self._lines.popleft() for _ in range(len(self._lines)))
        # Split the stream values into frames. The last frame also carries all other news.
        first = size = 0
        for index, value in enumerate(values):
            if size > FRAME_BYTES_TARGET:
                yield partial(report, is_heartbeat=False, values=tuple(values[first:index]))
                first = index
                size = 0
            size += size_of_value(*value)
        if values or lines or details or is_heartbeat or must_report:
            last_values = tuple(values[first:])
            yield partial(
                report, is_heartbeat=is_heartbeat, details=details, values=last_values, lines=lines
            )
        last_sent = self._last_sent
        self._last_sent = self._last_request
        yield from (message for key, (message, _) in self._requests.items() if key > last_sent)
