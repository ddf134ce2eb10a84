"""The whole network: machines, the paths between them, and faults.

``Endpoint.doubt`` schedules a keep-alive probe, so that the endpoint notices a vanished peer.
``break_off`` and ``die`` both break it, but after ``die`` the data in flight still arrives.
"""

import errno
from functools import partial
from itertools import permutations
from random import Random
from typing import Final, assert_never

from flowactor.limits import CONNECT_TIMEOUT_SECONDS
from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.faults import (
    Block,
    Duplicate,
    Loss,
    Partition,
    Reorder,
    Reset,
    SlowLink,
)
from flowactor.simulation.network.endpoints import Endpoint, NetworkHost, OnArrival
from flowactor.simulation.network.flows import Sign
from flowactor.simulation.network.paths import Path
from flowactor.simulation.network.streams import HostNetwork

NetworkFault = Partition | Block | SlowLink | Loss | Duplicate | Reorder | Reset

NODES: Final = 9
EPHEMERAL_PORT: Final = 49_152
EPHEMERAL_PORTS: Final = 16_384


def nobody(sender: int, receiver: int, size: int, connection: int) -> None:
    """Default for ``on_arrival``: does nothing."""


class Network:
    """A network of numbered machines. Deterministic: everything follows from the arguments.

    Args:
        event_queue: virtual time.
        rng: a single seed is drawn from it; each path gets its own generator.
        nodes: machines 1 to ``nodes`` are cluster nodes, the others are clients. A partition
            isolates nodes that it does not name, but never clients.
        latency_seconds: range of the usual one-way latency between two machines.
        window_bytes: limit of sent and unread data, for each direction of a connection.
        silence_seconds: how long a connection survives without any acknowledgement. The default
            matches the real transport.
        on_arrival: called when data arrives: (sender, receiver, bytes, number of the connection).
    """

    def __init__(
        self,
        event_queue: EventQueue,
        rng: Random,
        *,
        nodes: int = NODES,
        latency_seconds: tuple[float, float] = (0.0001, 0.001),
        window_bytes: int = 256 * 1024,
        silence_seconds: float = CONNECT_TIMEOUT_SECONDS,
        on_arrival: OnArrival = nobody,
    ) -> None:
        self._event_queue: Final = event_queue
        self._seed: Final = rng.getrandbits(64)
        self._nodes: Final = range(1, nodes + 1)
        self._latency_seconds: Final = latency_seconds
        self._window_bytes: Final = window_bytes
        self._silence_ns: Final = int(silence_seconds * 1e9)
        self._on_arrival: Final = on_arrival
        self._machines: Final[dict[int, NetworkHost]] = {}
        self._paths: Final[dict[tuple[int, int], Path]] = {}
        self._connections = 0

    def host(self, machine: int) -> HostNetwork:
        """Start a process on this machine and return its view of the network. Turns the machine's
        power on. An earlier process must have been killed.
        """
        kernel = self._machine(machine)
        assert kernel.host is None, f"a process runs on machine {machine}"
        kernel.off = False
        kernel.host = host = HostNetwork(partial(self._pair, kernel), kernel)
        return host

    # -- processes --------------------------------------------------------------------------------

    def kill(self, machine: int, *, silent: bool = False) -> None:
        """The process on this machine has died. Its listeners vanish and its connections break.

        The other sides see a reset if it gets through. With ``silent`` they see nothing: the power
        is off until the next call of ``host``.
        """
        kernel = self._machine(machine)
        kernel.off = silent
        kernel.host = None
        self.thaw(machine)
        kernel.listeners.clear()
        for end in list(kernel.ends.values()):
            if silent:
                end.peer.doubt()
            elif end.connected:
                end.send_error(errno.ECONNRESET)
            end.die(errno.ENETDOWN)

    def freeze(self, machine: int) -> None:
        """Pause the process: it neither sends nor reads, but its kernel keeps running."""
        self._machine(machine).frozen = True

    def thaw(self, machine: int) -> None:
        """Resume a paused process."""
        kernel = self._machine(machine)
        if kernel.frozen:
            kernel.frozen = False
            kernel.thawed.unpark_all()
            missed = kernel.missed[:]
            kernel.missed[:] = []
            for end in missed:
                end.wake()

    # -- faults -----------------------------------------------------------------------------------

    def begin(self, fault: NetworkFault) -> None:
        """Begin a fault. Faults on the same path add up; each ends separately."""
        match fault:
            case Partition():
                for path in self._cut_by(fault):
                    self._block(path)
            case Block():
                self._block(self._path_of(fault))
            case SlowLink(seconds=seconds):
                self._path_of(fault).slow_seconds.append(seconds)
            case Loss(odds=odds):
                self._path_of(fault).losses.append(odds)
            case Reorder():
                self._path_of(fault).reorders += 1
            case Reset(source=source, target=target):
                for end in self._ends_between(self._machine(source), self._machine(target)):
                    end.break_off(errno.ECONNRESET)
            case Duplicate():
                pass  # TCP discards duplicates
            case _:
                assert_never(fault)

    def end(self, fault: NetworkFault) -> None:
        """End a fault that is in effect."""
        match fault:
            case Partition():
                for path in self._cut_by(fault):
                    path.blocks -= 1
            case Block():
                self._path_of(fault).blocks -= 1
            case SlowLink(seconds=seconds):
                self._path_of(fault).slow_seconds.remove(seconds)
            case Loss(odds=odds):
                self._path_of(fault).losses.remove(odds)
            case Reorder():
                self._path_of(fault).reorders -= 1
            case Reset() | Duplicate():
                pass
            case _:
                assert_never(fault)

    def _cut_by(self, fault: Partition) -> list[Path]:
        """Return the paths between machines that share no side of the partition."""
        named = sorted({*self._nodes, *(node for side in fault.sides for node in side)})
        return [
            self._path(source, target)
            for source, target in permutations(named, 2)
            if not any(source in side and target in side for side in fault.sides)
        ]

    def _path_of(self, fault: Block | SlowLink | Loss | Reorder) -> Path:
        return self._path(fault.source, fault.target)

    def _block(self, path: Path) -> None:
        """Block a path, and schedule keep-alive probes so that idle connections notice it too."""
        path.blocks += 1
        one = path.source.number
        other = path.target.number
        for end in self._ends_between(self._machine(one), self._machine(other)):
            end.doubt()

    # -- connections and paths --------------------------------------------------------------------

    def _pair(self, machine: NetworkHost, target: int, port: int, whole: bool) -> Endpoint:
        """Create a connection from ``machine`` to a port, send its opening, and return the near
        endpoint.
        """
        self._connections += 1
        number = self._connections
        path = self._path(machine.number, target)
        make = partial(
            Endpoint,
            number,
            window_bytes=self._window_bytes,
            whole=whole,
            on_arrival=self._on_arrival,
        )
        near = make(machine, EPHEMERAL_PORT + number % EPHEMERAL_PORTS, path)
        far = make(self._machine(target), port, path.back)
        # The keys must differ, because both endpoints may be on the same machine.
        near.join(far, 2 * number, self._silence_ns)
        far.join(near, 2 * number + 1, self._silence_ns)
        # The far endpoint registers with its kernel only when a listener accepts the opening.
        near.begin()
        near.flow.put(Sign.OPEN)
        return near

    def _ends_between(self, one: NetworkHost, other: NetworkHost) -> list[Endpoint]:
        """Endpoints of all connections between two machines, as far as their kernels know them."""
        here = [end for end in one.ends.values() if end.peer.machine is other]
        return here + [end for end in other.ends.values() if end.peer.machine is one]

    def _machine(self, number: int) -> NetworkHost:
        machine = self._machines.get(number)
        if machine is None:
            machine = self._machines[number] = NetworkHost(number)
        return machine

    def _path(self, source: int, target: int) -> Path:
        path = self._paths.get((source, target))
        if path is None:
            path = self._paths[source, target] = self._make_path(source, target)
            # The recursion ends because this path is already registered.
            path.back = self._path(target, source)
        return path

    def _make_path(self, source: int, target: int) -> Path:
        # Sorting gives both directions the same usual latency.
        low, high = sorted((source, target))
        usual_seconds = Random(f"{self._seed} pair {low} {high}").uniform(*self._latency_seconds)
        return Path(
            self._event_queue,
            Random(f"{self._seed} path {source} {target}"),
            int(usual_seconds * 1e9),
            self._machine(source),
            self._machine(target),
        )
