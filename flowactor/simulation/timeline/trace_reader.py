"""Reads a trace, line by line, into the elements of a timeline.

A trace line is (time, machine, kind, details). In lines about runs and clients, the first detail is
the run id or the client.
"""

from collections.abc import Sequence
from itertools import chain
from typing import Final

from flowactor.simulation.faults import Fault
from flowactor.simulation.timeline.elements import (
    FAULTS,
    NODE,
    Band,
    Point,
    Span,
    TimelineLane,
    Value,
)
from flowactor.simulation.timeline.fault_reader import WorldReader
from flowactor.simulation.timeline.message_reader import MessageReader
from flowactor.simulation.timeline.node_reader import NodeReader
from flowactor.simulation.timeline.run_reader import ClientReader, RunReader
from flowactor.simulation.trace import Detail, Kind, Line

BYTES_SHOWN: Final = 8
RUN_KINDS: Final = frozenset({Kind.OPENED, Kind.OWNER, Kind.ADVANCED, Kind.CLOSED})
CLIENT_KINDS: Final = frozenset({Kind.ASKED, Kind.ANSWERED})
MESSAGE_KINDS: Final = frozenset({Kind.SENT, Kind.RECEIVED})
WORLD_KINDS: Final = frozenset({Kind.FAULT, Kind.PHASE, Kind.FAILED})


class TraceReading:
    """Distributes the lines of a trace to the readers for nodes, workers, runs and the rest.

    Args:
        nodes: number of nodes.
        faults: faults of the scenario.
    """

    def __init__(self, nodes: int, faults: Sequence[Fault]) -> None:
        self.world: Final = WorldReader(nodes, faults)
        self.messages: Final = MessageReader()
        # By machine number, which for a worker differs from the number of its lane.
        self._nodes: Final = {node: NodeReader(node) for node in range(1, nodes + 1)}
        self._lanes = nodes  # the number of the last lane of a node or a worker
        self._runs: Final[dict[str, RunReader]] = {}
        self._clients: Final[dict[str, ClientReader]] = {}
        self.lines = 0
        self.last_ns = 0

    def take(self, line: Line) -> None:
        """Read a line. Ignores unknown kinds."""
        at_ns, node, kind, given = line
        details = tuple(plain(detail) for detail in given)
        self.lines += 1
        if self.world.over and kind == Kind.STOPPED:
            return  # all nodes are stopped at the end of a simulation
        self.last_ns = max(self.last_ns, at_ns)
        if kind in MESSAGE_KINDS:
            self.messages.take(at_ns, node, kind, details)
        elif kind in WORLD_KINDS:
            self.world.take(at_ns, kind, details)
        elif kind in RUN_KINDS and details:
            self._run(str(details[0])).take(at_ns, kind, details[1:])
        elif kind in CLIENT_KINDS and details:
            self._client(str(details[0])).take(at_ns, kind, details[1:])
        elif node in self._nodes:
            self._nodes[node].take(at_ns, kind, details)
        elif kind == Kind.WORKER and details:
            # A worker starts for the first time. It gets the next lane, and is read like a node.
            self._lanes += 1
            self.world.workers[str(details[0])] = self._lanes
            self._nodes[node] = NodeReader(self._lanes, str(details[0]))
            self._nodes[node].take(at_ns, kind, details)

    def lanes(self, bands: Sequence[Band]) -> tuple[TimelineLane, ...]:
        """End everything that still lasts, and return the lanes from top to bottom."""
        lanes = tuple(reader.finish(self.last_ns) for reader in self._readers())
        if not bands:
            return lanes
        rows = max(band.row for band in bands) + 1
        return (TimelineLane((FAULTS, 0), "faults", "", rows), *lanes)

    def spans(self, bands: Sequence[Band]) -> tuple[Span, ...]:
        """All spans sorted by their beginning. Call ``lanes`` first."""
        recorded = chain.from_iterable(reader.spans for reader in self._readers())
        paused = (span for band in bands if band.kind == "pause" for span in pauses(band))
        return tuple(
            sorted(chain(recorded, paused), key=lambda span: (span.begin_ns, span.lane, span.row))
        )

    def points(self) -> tuple[Point, ...]:
        """All points in order of time."""
        recorded = chain.from_iterable(reader.points for reader in self._readers())
        return tuple(sorted(recorded, key=lambda point: (point.at_ns, point.lane)))

    def _readers(self) -> tuple[NodeReader | RunReader | ClientReader, ...]:
        return (*self._nodes.values(), *self._runs.values(), *self._clients.values())

    def _run(self, run_id: str) -> RunReader:
        if run_id not in self._runs:
            self._runs[run_id] = RunReader(len(self._runs) + 1, run_id)
        return self._runs[run_id]

    def _client(self, name: str) -> ClientReader:
        if name not in self._clients:
            self._clients[name] = ClientReader(len(self._clients) + 1, name)
        return self._clients[name]


def plain(detail: Detail) -> Value:
    """A readable detail. Bytes become hexadecimal digits, shortened to what is needed for
    comparison.
    """
    if isinstance(detail, bytes):
        return detail[:BYTES_SHOWN].hex()
    return "" if detail is None else detail


def pauses(band: Band) -> tuple[Span, ...]:
    """Spans for paused processes, which are unavailable but not down."""
    return tuple(
        # The span is in row 0, and has no details.
        Span((NODE, node), 0, band.begin_ns, band.end_ns, "absence", "paused", node, ())
        for node in band.nodes
    )
