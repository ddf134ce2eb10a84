"""Simulates the kernel's state of a connection, and wakes the tasks that wait for it.

As in TCP, a connection has two endpoints, and each sends through a ``Flow``, which delays and
retransmits items and then calls the peer's ``arrive``. The client sends ``Sign.OPEN``, a listening
server answers ``Sign.ACCEPT``, bytes follow, and each side closes with a ``Farewell``, like TCP's
FIN. Sending uses up ``room``, and the peer gives it back when it reads. At most one task may wait
to read from an endpoint, and one to write.

``Endpoint.number`` identifies the connection, and ``machine.number`` the computer. The parameter
``number`` of ``send_error``, ``break_off`` and ``die`` is an ``errno`` instead.
"""

import errno
import os
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

import trio

from flowactor.simulation.network.flows import Farewell, Flow, Item, Sign
from flowactor.simulation.network.paths import Kernel, Path

OnArrival = Callable[[int, int, int, int], None]
"""Called for each arrival: (sender, receiver, bytes, number of the connection)."""

SPLIT_ODDS: Final = 1 / 32
"""Probability that sent data arrives in two parts, at two times."""
FRAGMENT_ODDS: Final = 1 / 16
"""Probability that a read returns less than is available."""


class Listener(Protocol):
    """Accepts connections to a port."""

    def offer(self, end: "Endpoint") -> None:
        """Queue an incoming connection."""


class NetworkHost(Kernel):
    """A computer: the part of its kernel that handles connections. It outlives its processes.

    Attributes:
        frozen: True while its process is paused. The kernel keeps running.
        thawed: tasks of a paused process wait here until it resumes.
        missed: endpoints whose tasks should have been woken during the pause.
        host: the network handle of the current process, if any.
        ends: all endpoints known to the kernel, by key, in order of creation.
        listeners: listeners by port.
    """

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.frozen = False
        self.thawed: Final = trio.lowlevel.ParkingLot()
        self.missed: Final[list[Endpoint]] = []
        self.host: object | None = None
        self.ends: Final[dict[int, Endpoint]] = {}
        self.listeners: Final[dict[int, Listener]] = {}


class Endpoint:
    """One endpoint of a connection.

    Args:
        number: number of the connection.
        machine: the computer it belongs to.
        port: port on this machine.
        path: carries what this endpoint sends.
        window_bytes: how much may be sent and unread, in each direction.
        whole: keep message boundaries: each send is read in one piece.
        on_arrival: called when data arrives here.

    Attributes:
        alive: the kernel knows this endpoint. Data for an unknown one is answered with a reset.
        connected: the connection is established.
        closed: this side has closed the connection.
        farewell: reason given by the other side when it closed; None until then.
        error: ``errno`` of a broken connection, or 0.
        room: number of bytes that may be sent now.
        chunks: received data that was not read yet.
    """

    peer: "Endpoint"
    flow: Flow
    """Carries what this endpoint sends."""

    def __init__(
        self,
        number: int,
        machine: NetworkHost,
        port: int,
        path: Path,
        *,
        window_bytes: int,
        whole: bool,
        on_arrival: OnArrival,
    ) -> None:
        self.number: Final = number
        self.machine: Final = machine
        self.port: Final = port
        self.path: Final = path
        self.window_bytes: Final = window_bytes
        self.room = window_bytes
        self.alive = self.connected = self.closed = False
        self.farewell: str | None = None
        self.error = 0
        self.chunks: Final[deque[bytes]] = deque()
        # The total number of bytes in ``chunks``.
        self._unread = 0
        # Both are set by ``join``.
        self._key = self._silence_ns = 0
        self._whole: Final = whole
        self._on_arrival: Final = on_arrival
        # The tasks that wait for data and for room, and the bytes of room that the writer needs.
        self._reader: trio.lowlevel.Task | None = None
        self._writer: trio.lowlevel.Task | None = None
        self._wanted = 0

    def join(self, peer: "Endpoint", key: int, silence_ns: int) -> None:
        """Connect this endpoint to its peer. Must be called first. ``key`` is unique among
        endpoints; ``silence_ns`` is how long the connection survives without an acknowledgement.
        """
        self.peer = peer
        self._key = key
        self._silence_ns = silence_ns
        self.flow = Flow(self, peer, self.path, silence_ns)

    def begin(self) -> None:
        """Register the endpoint with the kernel."""
        self.alive = True
        self.machine.ends[self._key] = self

    # -- incoming ---------------------------------------------------------------------------------

    def arrive(self, item: Item) -> None:
        """Handle an item from the other endpoint. Called by its flow."""
        if item is Sign.OPEN:
            self._accept_or_refuse()
        elif not self.alive:
            if self.peer.alive:
                self.send_error(errno.ECONNRESET)
        elif isinstance(item, bytes):
            self._take_in(item)
        elif isinstance(item, Farewell):
            self.farewell = item.reason
            self.wake()
            self.settle()
            self.peer.settle()
        elif item is Sign.ACCEPT:
            self.connected = True
            self.wake()

    def _take_in(self, data: bytes) -> None:
        """Buffer received data for the reader.

        After this side has closed, a byte stream resets the connection, as TCP does. A connection
        of whole messages discards the data instead, and gives the sender its room back.
        """
        self._on_arrival(self.peer.machine.number, self.machine.number, len(data), self.number)
        if not self.closed:
            self.chunks.append(data)
            self._unread += len(data)
            self._wake_reader()
        elif self._whole:
            self.peer.grant(len(data))
        else:
            self.abort()

    def _accept_or_refuse(self) -> None:
        """Accept an incoming connection, or refuse it if nothing listens on the port."""
        listener = self.machine.listeners.get(self.port)
        if listener is None:
            self.send_error(errno.ECONNREFUSED)
        else:
            self.begin()
            self.connected = True
            self.flow.put(Sign.ACCEPT)
            listener.offer(self)

    def send_error(self, number: int) -> None:
        """Break the other endpoint. The error is as slow as data, but may overtake it."""
        event_queue = self.path.event_queue
        due_ns = event_queue.now_ns + self.path.delay_ns(0.0)
        event_queue.at(due_ns, partial(self._error_arrives, number))

    def _error_arrives(self, number: int) -> None:
        if not self.path.blocked:
            self.peer.break_off(number)

    # -- used by the process ----------------------------------------------------------------------

    @property
    def unusable(self) -> bool:
        """True if this side knows that nothing can be sent any more."""
        return self.closed or self.error != 0

    def trouble(self) -> trio.ClosedResourceError | trio.BrokenResourceError:
        """The exception to raise on an unusable endpoint."""
        if self.closed:
            return trio.ClosedResourceError("closed by this side")
        text = os.strerror(self.error)
        trouble = trio.BrokenResourceError(text)
        trouble.__cause__ = OSError(self.error, text)
        return trouble

    def send(self, data: bytes) -> None:
        """Send data, once there is room. A frame larger than the window makes ``room`` negative."""
        self.room -= len(data)
        size = len(data)
        if not self._whole and size > 1:
            draw = self.path.rng.random()
            if draw < SPLIT_ODDS:
                # Scaled back to the range 0 to 1, the same draw also chooses where to split.
                cut = 1 + int(draw / SPLIT_ODDS * (size - 1))
                self.flow.put(data[:cut])
                data = data[cut:]
        self.flow.put(data)

    def read_whole(self) -> bytes:
        """Read the next received message or chunk completely."""
        data = self.chunks.popleft()
        self._read(len(data))
        return data

    def read(self, bytes_max: int) -> bytes:
        """Read up to ``bytes_max`` received bytes; sometimes randomly fewer than available."""
        size = min(self._unread, bytes_max)
        draw = self.path.rng.random()
        if draw < FRAGMENT_ODDS:
            # As in ``send``, the same draw also chooses the size.
            size = 1 + int(draw / FRAGMENT_ODDS * (size - 1))
        chunks = self.chunks
        if size == len(chunks[0]):
            return self.read_whole()
        parts = []
        missing = size
        while missing:
            chunk = chunks.popleft()
            if len(chunk) > missing:
                chunks.appendleft(chunk[missing:])
                chunk = chunk[:missing]
            parts.append(chunk)
            missing -= len(chunk)
        self._read(size)
        return b"".join(parts)

    def _read(self, size: int) -> None:
        """Account for ``size`` bytes that the process has consumed."""
        self._unread -= size
        self.peer.grant(size)

    def grant(self, size: int) -> None:
        """The other side has read ``size`` bytes, so as many more may be sent."""
        self.room += size
        if self._writer is not None and self.room >= self._wanted:
            self._wake_writer()

    def doubt(self) -> None:
        """Schedule a keep-alive probe, because the other side may have vanished silently."""
        if self.alive:
            event_queue = self.path.event_queue
            event_queue.at(event_queue.now_ns + self._silence_ns, self._probe)

    def _probe(self) -> None:
        """Send a keep-alive probe, unless items in flight already test the connection."""
        if self.alive and self.flow.idle:
            self.flow.put(Sign.PROBE)

    # -- end of the connection --------------------------------------------------------------------

    def close(self, reason: str = "") -> None:
        """Close after all sent data. If unread data is left, reset instead, as TCP does."""
        if self.closed:
            return
        self.closed = True
        self.wake()
        if not self.alive:
            return
        if self.connected and (self._whole or not self._unread):
            self.flow.put(Farewell(reason))
        else:
            self.abort()

    def abort(self) -> None:
        """Reset the connection at once."""
        if self.connected:
            self.send_error(errno.ECONNRESET)
        self.break_off(errno.ECONNABORTED)

    def break_off(self, number: int) -> None:
        """Break this side with ``errno`` ``number``. Sent data that is still in flight is lost."""
        if self.alive:
            self.flow.cut()
            self.die(number)

    def die(self, number: int) -> None:
        """Like ``break_off``, but data in flight still arrives."""
        self.error = self.error or number
        self._forget()
        self.wake()

    def settle(self) -> None:
        """Remove the endpoint from the kernel once both sides have closed."""
        if self.alive and self.closed and self.farewell is not None and self.flow.idle:
            self._forget()

    def _forget(self) -> None:
        self.alive = False
        self.machine.ends.pop(self._key, None)

    # -- waiting ----------------------------------------------------------------------------------

    @property
    def reading(self) -> bool:
        """True if a task waits for data."""
        return self._reader is not None

    @property
    def writing(self) -> bool:
        """True if a task waits for room in the window."""
        return self._writer is not None

    async def wait_data(self) -> bool:
        """Wait until there is something to read, or until nothing more can come.

        Returns False if it did not have to wait; then the call was not a checkpoint.
        """
        waited = False
        while self.machine.frozen or not (
            self.chunks or self.unusable or self.farewell is not None
        ):
            if self.machine.frozen:
                await self.machine.thawed.park()
            else:
                await self.wait_change()
            waited = True
        return waited

    async def wait_change(self) -> None:
        """Wait until something changes for the reading task."""

        def abort(_: object) -> trio.lowlevel.Abort:
            self._reader = None
            return trio.lowlevel.Abort.SUCCEEDED

        self._reader = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(abort)

    async def wait_room(self, wanted: int) -> None:
        """Wait until there is room for ``wanted`` bytes, or something else changes."""

        def abort(_: object) -> trio.lowlevel.Abort:
            self._writer = None
            return trio.lowlevel.Abort.SUCCEEDED

        self._writer = trio.lowlevel.current_task()
        self._wanted = wanted
        await trio.lowlevel.wait_task_rescheduled(abort)

    def wake(self) -> None:
        """Wake the waiting tasks, so that they check the state again. Tasks of a paused process
        stay asleep.
        """
        self._wake_reader()
        self._wake_writer()

    def _wake_reader(self) -> None:
        if self._reader is not None and not self._defer_wake_if_paused():
            trio.lowlevel.reschedule(self._reader)
            self._reader = None

    def _wake_writer(self) -> None:
        if self._writer is not None and not self._defer_wake_if_paused():
            trio.lowlevel.reschedule(self._writer)
            self._writer = None

    def _defer_wake_if_paused(self) -> bool:
        """Return True if the process is paused, and note the wake-up for when it resumes."""
        if self.machine.frozen:
            self.machine.missed.append(self)
        return self.machine.frozen
