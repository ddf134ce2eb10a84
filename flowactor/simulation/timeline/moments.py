"""Describes a timeline as a sequence of sentences, without routine events."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import chain
from typing import Final

from attrs import frozen

from flowactor.simulation.timeline.elements import NODE, LaneKey, Point, Span, TimelineLane
from flowactor.simulation.timeline.model import Timeline
from flowactor.simulation.timeline.wording import length_text

DOWN: Final = "down"
PAUSED: Final = "paused"
UP: Final = "up"


ORDER: Final = (
    *("absence", "started", "role", "operation", "opened", "moved"),
    *("step", "effect", "advanced", "closed"),
)
"""Order of events with equal times: causes before effects. Unlisted kinds are left out."""


@frozen
class Moment:
    """One event.

    Attributes:
        at_ns: virtual time.
        text: a description. Empty if only the state of a node changes.
        shape: consecutive events with equal shapes may be merged; empty means never.
        highlight: how to highlight it: fault, failure, break, or empty.
        node, state: node whose state changes, and its new state: a role, or ``DOWN``, ``PAUSED`` or
            ``UP``.
    """

    at_ns: int
    text: str
    shape: str = ""
    highlight: str = ""
    node: int = 0
    state: str = ""


def moments_of(timeline: Timeline) -> list[Moment]:
    """All events in order of time, except messages and applied entries."""
    lanes = {lane.key: lane for lane in timeline.lanes}
    by_kind: defaultdict[str, list[Moment]] = defaultdict(list)
    for span in timeline.spans:
        by_kind[span.kind] += _span(span, lanes[span.lane], timeline)
    for point in timeline.points:
        by_kind[point.kind] += _point(point, lanes)
    lane_events = (by_kind[kind] for kind in ORDER)
    cluster_events = chain(_breaks(timeline), _phases(timeline), _bands(timeline))
    # The sort is stable, so simultaneous events keep the order of this chain.
    return sorted(
        chain(cluster_events, *lane_events, _failure(timeline)), key=lambda moment: moment.at_ns
    )


def _breaks(timeline: Timeline) -> Iterator[Moment]:
    for gap in timeline.axis.breaks:
        said = f"nothing happened for {length_text(gap.length_ns)}"
        yield Moment(gap.end_ns, said, highlight="break")


def _phases(timeline: Timeline) -> Iterator[Moment]:
    for phase in timeline.phases:
        yield Moment(phase.begin_ns, f"phase: {phase.name}")


def _bands(timeline: Timeline) -> Iterator[Moment]:
    for band in timeline.bands:
        yield Moment(band.begin_ns, f"FAULT {band.source}", highlight="fault")
        if band.begin_ns < band.end_ns < timeline.end_ns:
            yield Moment(band.end_ns, f"fault ends: {band.source}", highlight="fault")


def _failure(timeline: Timeline) -> Iterator[Moment]:
    if timeline.failure is not None:
        said = f"FAILED {timeline.failure.checker}: {timeline.failure.message}"
        yield Moment(timeline.failed_ns, said, highlight="failure")


def _span(span: Span, lane: TimelineLane, timeline: Timeline) -> Iterator[Moment]:
    begin_ns = span.begin_ns
    end_ns = span.end_ns
    who = lane.title
    has_ended = end_ns < timeline.end_ns
    match span.kind:
        case "role":
            term = span.details[0]
            text = f"{who} is {span.form} of term {term}"
            shape = f"{span.form} {term}"
            yield Moment(begin_ns, text, shape, node=span.node, state=span.form)
        case "absence":
            text = "" if span.form == PAUSED else f"{who} is down: {span.details[0]}"
            yield Moment(begin_ns, text, node=span.node, state=span.form)
            if has_ended:
                yield Moment(end_ns, "", node=span.node, state=UP)
        case "step":
            _, step, attempt, outcome = span.details
            text = f"{who}: step {step}, attempt {attempt}"
            yield Moment(begin_ns, f"{text} starts", "step starts")
            if span.form != "running":
                shape = "step ends" if span.form == "completed" else ""
                yield Moment(end_ns, f"{text}: {outcome}", shape)
        case "operation":
            _, request, asked, node, answer = span.details
            to = f" of node {node}" if node != "" else ""
            yield Moment(begin_ns, f"{who} asks{to} ({request}): {asked}", "asks")
            if span.form == "answered":
                yield Moment(end_ns, f"{who} hears ({request}): {answer}", "hears")
        case _:
            return


def _point(point: Point, lanes: dict[LaneKey, TimelineLane]) -> Iterator[Moment]:
    who = lanes[point.lane].title
    details = point.details
    match point.kind:
        case "started":
            yield Moment(point.at_ns, f"{who} starts", "starts", node=point.node, state=UP)
        case "effect":
            ledger, key = (*details, "", "")[:2]
            text = f"{who}: effect on {ledger}" + (f", key {key}" if key != "" else "")
            yield Moment(point.at_ns, text, "effect")
        case "opened":
            # The second detail is the workflow type.
            yield Moment(
                point.at_ns, f"run {who} ({details[1]}) opens on node {point.node}", "open"
            )
        case "moved":
            before, owner = details[:2]
            yield Moment(point.at_ns, f"run {who}: node {owner} takes over from node {before}")
        case "advanced":
            yield Moment(point.at_ns, f"run {who} advances to position {details[0]}", "advances")
        case "closed":
            yield Moment(point.at_ns, f"run {who} is {point.form}", f"closed {point.form}")
        case _:
            # Only a node's routine points are left: applied and durable entries.
            assert point.lane[0] == NODE
