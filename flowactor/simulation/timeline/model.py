"""``Timeline``: everything that can be shown about a simulation, before it is drawn."""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final, Self

from attrs import frozen

from flowactor.simulation.faults import Fault
from flowactor.simulation.outcome import Failure
from flowactor.simulation.timeline.axis import Axis, Quiet, quiet_stretches
from flowactor.simulation.timeline.elements import Arrow, Band, PhaseBand, Point, Span, TimelineLane
from flowactor.simulation.timeline.trace_reader import TraceReading
from flowactor.simulation.timeline.wording import counted, virtual_text
from flowactor.simulation.trace import Line

NANOSECONDS: Final = 1_000_000_000


@frozen(kw_only=True)
class Timeline:
    """The elements of one run.

    Attributes:
        title: name of the run.
        seed: seed of its scenario, if any.
        nodes: number of nodes.
        end_ns: virtual time at the end of the run.
        lanes: from top to bottom: faults, nodes, runs, clients.
        spans, points: sorted by time; elements with equal times in the order of the trace.
        arrows: messages in the order in which they were sent.
        bands: faults that happened, sorted by their beginning.
        phases: in order.
        quiet: long idle stretches, in order.
        failure: why the run failed; None if it did not.
        lines: number of trace lines.
    """

    title: str
    seed: int | None
    nodes: int
    end_ns: int
    lanes: tuple[TimelineLane, ...]
    spans: tuple[Span, ...]
    points: tuple[Point, ...]
    arrows: tuple[Arrow, ...]
    bands: tuple[Band, ...]
    phases: tuple[PhaseBand, ...]
    quiet: tuple[Quiet, ...]
    failure: Failure | None
    lines: int

    @classmethod
    def of(
        cls,
        lines: Iterable[Line],
        *,
        nodes: int,
        title: str,
        seed: int | None = None,
        faults: Sequence[Fault] = (),
        failure: Failure | None = None,
    ) -> Self:
        """Read the trace of a run.

        Args:
            lines: the trace, in order. Whatever it does not contain is missing from the timeline.
            nodes: number of nodes.
            title: name of the run.
            seed: seed of its scenario.
            faults: faults of its scenario; they tell which nodes a fault affects.
            failure: why it failed. If omitted, it is taken from the trace.
        """
        reading = TraceReading(nodes, faults)
        for line in lines:
            reading.take(line)
        failure = failure or reading.world.failure
        if failure is not None:
            reading.last_ns = max(reading.last_ns, round(failure.at_seconds * NANOSECONDS))
        end_ns = reading.last_ns
        bands = reading.world.bands(end_ns)
        lanes = reading.lanes(bands)
        spans = reading.spans(bands)
        points = reading.points()
        arrows = reading.messages.finish(end_ns)
        phases = reading.world.phases(end_ns)
        moments = chain(
            (0, end_ns),
            (point.at_ns for point in points),
            *((arrow.sent_ns, arrow.received_ns) for arrow in arrows),
            *((span.begin_ns, span.end_ns) for span in spans),
            *((band.begin_ns, band.end_ns) for band in bands),
            *((phase.begin_ns, phase.end_ns) for phase in phases),
        )
        return cls(
            title=title,
            seed=seed,
            nodes=nodes,
            end_ns=end_ns,
            lanes=lanes,
            spans=spans,
            points=points,
            arrows=arrows,
            bands=bands,
            phases=phases,
            quiet=quiet_stretches(moments),
            failure=failure,
            lines=reading.lines,
        )

    @property
    def axis(self) -> Axis:
        """The axis for the whole run."""
        return Axis.of(self.quiet, 0, self.end_ns)

    @property
    def failed_ns(self) -> int:
        """Virtual time of the failure; the end of the run if there was none."""
        return self.end_ns if self.failure is None else round(self.failure.at_seconds * NANOSECONDS)


def facts_of(timeline: Timeline) -> list[str]:
    """Summary for a heading: the seed, and the number of nodes, lines and faults."""
    seed = [] if timeline.seed is None else [f"seed {timeline.seed}"]
    return [
        *seed,
        counted(timeline.nodes, "node"),
        virtual_text(timeline.end_ns),
        counted(timeline.lines, "line"),
        counted(len(timeline.bands), "fault"),
    ]
