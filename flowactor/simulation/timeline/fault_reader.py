"""Reads the trace lines about faults, phases and the failure of the run.

A fault's trace line has three details: its kind, its Python source, and whether it begins or ends.
``WorldReader`` pairs the lines by their source. If the end is missing, it uses the end that the
scenario planned.
"""

from collections import defaultdict, deque
from collections.abc import Sequence
from typing import Final

from attrs import evolve

from flowactor.simulation.faults import Fault, WorkerFault, end_of, kind_of, nodes_of, source_of
from flowactor.simulation.outcome import Failure
from flowactor.simulation.timeline.elements import Band, PhaseBand, Value
from flowactor.simulation.timeline.rows import Rows
from flowactor.simulation.trace import Kind

BAND_ROWS_MAX: Final = 8
HEALING: Final = "healing"
DONE: Final = "done"

FAMILIES: Final = {
    **dict.fromkeys(("crash", "power-cut", "pause", "wipe"), "process"),
    **dict.fromkeys(
        ("partition", "block", "slow-link", "loss", "duplicate", "reorder", "reset"), "network"
    ),
    **dict.fromkeys(("clock-offset", "clock-drift", "clock-jump"), "clock"),
    **dict.fromkeys(
        ("disk-slow", "disk-stall", "sync-error", "disk-full", "bit-flip", "misdirected-write"),
        "disk",
    ),
}
"""Kind of fault -> family. This is not only for drawing: ``SimulatedCluster.heal`` ends exactly the
faults of the family "network".
"""


class WorldReader:
    """Reads the trace lines that concern the whole cluster.

    Args:
        nodes: number of nodes.
        faults: faults of the scenario.

    Attributes:
        workers: name of a worker -> number of its lane.
    """

    def __init__(self, nodes: int, faults: Sequence[Fault]) -> None:
        self._all_nodes: Final = tuple(range(1, nodes + 1))
        self._faults: Final = tuple(faults)
        self._known: Final = {source_of(fault): fault for fault in faults}
        # Source -> the positions in ``_bands`` of the faults that have not ended, oldest first.
        self._open: Final[defaultdict[str, deque[int]]] = defaultdict(deque)
        # (start, end or None, kind, source) of each fault, and (start, name) of each phase.
        self._bands: Final[list[tuple[int, int | None, str, str]]] = []
        self._phases: Final[list[tuple[int, str]]] = []
        self.workers: Final[dict[str, int]] = {}
        self.failure: Failure | None = None

    def take(self, at_ns: int, kind: str, details: tuple[Value, ...]) -> None:
        """Read a line. Ignores lines about nodes, runs and clients."""
        first, second, third = (*details, "", "", "")[:3]
        if kind == Kind.FAULT:
            self._take_fault(at_ns, word=str(first), source=str(second), begins=bool(third))
        elif kind == Kind.PHASE:
            self._phases.append((at_ns, str(first)))
        elif kind == Kind.FAILED:
            self.failure = Failure(checker=str(first), message=str(second), at_seconds=at_ns / 1e9)

    def _take_fault(self, at_ns: int, *, word: str, source: str, begins: bool) -> None:
        """Open a band for a fault of the kind ``word``, or end the oldest with this source."""
        open_bands = self._open[source]
        if begins:
            open_bands.append(len(self._bands))
            self._bands.append((at_ns, None, word, source))
        elif open_bands:
            position = open_bands.popleft()
            begin_ns, _, first_word, _ = self._bands[position]
            self._bands[position] = (begin_ns, at_ns, first_word, source)

    @property
    def over(self) -> bool:
        """True after the last phase. Nodes that stop now are stopped by the simulator."""
        if not self._phases:
            return False
        _, last_phase = self._phases[-1]
        return last_phase == DONE

    def phases(self, end_ns: int) -> tuple[PhaseBand, ...]:
        """The phases in order; each ends where the next begins."""
        ends = [at_ns for at_ns, _ in self._phases[1:]] + [end_ns]
        return tuple(
            PhaseBand(begin_ns, until_ns, name)
            for (begin_ns, name), until_ns in zip(self._phases, ends, strict=False)
            if name != DONE and begin_ns < until_ns
        )

    def bands(self, end_ns: int) -> tuple[Band, ...]:
        """Faults that happened. If the trace has none, the scenario's faults are assumed."""
        healed = [at_ns for at_ns, name in self._phases if name in {HEALING, DONE}]
        last_ns = min([*healed, end_ns])
        periods = self._bands or [self._planned(fault, last_ns) for fault in self._faults]
        bands = []
        rows = Rows(BAND_ROWS_MAX)
        for begin_ns, until_ns, word, source in sorted(periods, key=lambda band: band[0]):
            if begin_ns > end_ns:
                continue
            band = self._band(begin_ns, until_ns, word, source, last_ns)
            # Overlapping bands get separate rows. Even an instantaneous fault occupies its row
            # briefly.
            row = rows.take(begin_ns)
            rows.leave(row, max(band.end_ns, begin_ns + 1))
            bands.append(evolve(band, end_ns=min(band.end_ns, end_ns), row=row))
        return tuple(bands)

    def _planned(self, fault: Fault, last_ns: int) -> tuple[int, int | None, str, str]:
        until_ns = round(end_of(fault, last_ns / 1e9) * 1e9)
        return round(fault.at * 1e9), until_ns, kind_of(fault), source_of(fault)

    def _band(
        self, begin_ns: int, until_ns: int | None, word: str, source: str, last_ns: int
    ) -> Band:
        """Build the band of one fault. ``last_ns`` is the end of the fault phase.

        A source that is not among the scenario's faults, such as a change, covers all nodes.
        """
        fault = self._known.get(source)
        if until_ns is None:
            planned_end_ns = last_ns if fault is None else round(end_of(fault, last_ns / 1e9) * 1e9)
            until_ns = max(begin_ns, planned_end_ns)
        nodes = nodes_of(fault) if fault else self._all_nodes
        if isinstance(fault, WorkerFault):
            nodes = (self.workers[fault.worker],) if fault.worker in self.workers else ()
        family = FAMILIES.get(word, "process")
        return Band(begin_ns, until_ns, word, family, source or word, tuple(sorted(nodes)), row=0)
