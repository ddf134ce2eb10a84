"""The elements of a timeline: lanes with spans, points and arrows, in virtual time.

Everything is plain, ordered data. ``kind`` and ``form`` alone decide how an element looks, and
``wording`` how it is described. So the page, the picture and the text share these elements.
"""

from typing import Final

from attrs import frozen

Value = int | str
"""One detail: a number, or a readable string."""

LaneKey = tuple[str, int]
"""(kind of lane, number), such as ``("node", 2)``."""

FAULTS: Final = "faults"
NODE: Final = "node"
RUN: Final = "run"
CLIENT: Final = "client"


@frozen
class TimelineLane:
    """A horizontal lane.

    Attributes:
        key: identifies the lane.
        title: its name.
        subtitle: a second, smaller line; may be empty.
        rows: number of rows for overlapping spans, besides the main bar.
    """

    key: LaneKey
    title: str
    subtitle: str
    rows: int


@frozen
class Span:
    """Something with a duration.

    Attributes:
        lane, row: its position. Spans of one kind in one row only overlap if the lane was full.
        begin_ns, end_ns: virtual time.
        kind: role, absence, step, owner, operation or fault.
        form: variant of this kind: leader, failed, unanswered ...
        node: node that determines the colour; 0 for none.
        details: what is known, in the order of ``wording``.
    """

    lane: LaneKey
    row: int
    begin_ns: int
    end_ns: int
    kind: str
    form: str
    node: int
    details: tuple[Value, ...]


def covers(span: Span) -> bool:
    """True if the span is drawn on top of others. The absence of a node must be visible over its
    role.
    """
    return span.kind == "absence"


@frozen
class Point:
    """Something that happens at one moment. Fields as in ``Span``."""

    lane: LaneKey
    at_ns: int
    kind: str
    form: str
    node: int
    details: tuple[Value, ...]


@frozen
class Arrow:
    """A message.

    Attributes:
        sender, receiver: node numbers.
        sent_ns: when it was sent.
        received_ns: when it arrived. For a lost one, when it would have, at the usual delay.
        fate: received, again (a duplicate), lost, or ``"in flight"`` at the end of the run.
        what: its type.
        term, number: as in the trace.
    """

    sender: int
    receiver: int
    sent_ns: int
    received_ns: int
    fate: str
    what: str
    term: Value
    number: int


@frozen
class Band:
    """A fault with its duration.

    Attributes:
        begin_ns, end_ns: virtual time; equal for an instantaneous fault.
        kind: name of the kind (``crash``).
        family: process, network, clock or disk.
        source: the fault as Python.
        nodes: numbers of the affected nodes.
        row: row in the lane of faults.
    """

    begin_ns: int
    end_ns: int
    kind: str
    family: str
    source: str
    nodes: tuple[int, ...]
    row: int


@frozen
class PhaseBand:
    """A phase of the run: faults or healing."""

    begin_ns: int
    end_ns: int
    name: str
