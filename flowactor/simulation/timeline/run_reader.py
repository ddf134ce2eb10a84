"""Turns the trace lines about runs and clients into elements of the timeline."""

from typing import Final, NamedTuple

from flowactor.simulation.timeline.elements import CLIENT, RUN, Point, Span, TimelineLane, Value
from flowactor.simulation.timeline.rows import Rows
from flowactor.simulation.trace import Kind

OPERATION_ROWS_MAX: Final = 6


class _Ownership(NamedTuple):
    """Which node owns a run, and since when. ``epoch`` is "" until a trace line reports it."""

    begin_ns: int
    node: int
    epoch: Value


class RunReader:
    """Reads the trace lines of one run. If several nodes report the same event, the first line
    counts.

    Args:
        number: position among the runs.
        run_id: id of the run.
    """

    def __init__(self, number: int, run_id: str) -> None:
        self._key: Final = (RUN, number)
        self._run_id: Final = run_id
        self._title = run_id
        self._subtitle = ""
        self._owner: _Ownership | None = None
        # The run's last reported position, which counts the turns of its code.
        self._position: Value = ""
        self._closed = False
        self.spans: Final[list[Span]] = []
        self.points: Final[list[Point]] = []

    def take(self, at_ns: int, kind: str, details: tuple[Value, ...]) -> None:
        """Read a line without its run id."""
        first, second, third, fourth = (*details, "", "", "", "")[:4]
        match kind:
            case Kind.OPENED:
                self._open(
                    at_ns, workflow_id=str(first), name=str(second), owner=third, index=fourth
                )
            case Kind.OWNER:
                self._take_owner(at_ns, owner=first, epoch=second, index=third)
            # The details are (position, number of commands, log index).
            case Kind.ADVANCED if first != self._position:
                self._position = first
                self._point(at_ns, kind, "", details)
            # The details are (status, log index).
            case Kind.CLOSED if not self._closed:
                self._closed = True
                self._point(at_ns, kind, str(first), details)
                self._end_owner(at_ns)
            case _:
                return

    def finish(self, end_ns: int) -> TimelineLane:
        """End everything that still lasts, at the end of the simulation."""
        self._end_owner(end_ns)
        # The lane needs no rows for overlapping spans, because a run has one owner at a time.
        return TimelineLane(self._key, self._title, self._subtitle, 0)

    def _point(self, at_ns: int, kind: str, form: str, details: tuple[Value, ...]) -> None:
        node = self._owner.node if self._owner else 0
        self.points.append(Point(self._key, at_ns, kind, form, node, details))

    def _open(self, at_ns: int, workflow_id: str, name: str, owner: Value, index: Value) -> None:
        # The subtitle is empty until the first node has reported the start of the run.
        if self._subtitle:
            return
        self._title = workflow_id
        self._subtitle = f"{name} · {self._run_id}"
        if isinstance(owner, int) and owner and self._owner is None:
            self._owner = _Ownership(at_ns, owner, "")
        self._point(at_ns, Kind.OPENED, "", (workflow_id, name, owner, index))

    def _take_owner(self, at_ns: int, owner: Value, epoch: Value, index: Value) -> None:
        """Start a new ownership span, unless the line repeats the current owner."""
        if not isinstance(owner, int) or self._closed:
            return
        before = self._owner
        if before and before.node == owner and before.epoch in {"", epoch}:
            self._owner = _Ownership(before.begin_ns, owner, epoch)
            return
        self._end_owner(at_ns)
        self._owner = _Ownership(at_ns, owner, epoch)
        if before:
            self._point(at_ns, "moved", "", (before.node, owner, epoch, index))

    def _end_owner(self, at_ns: int) -> None:
        if self._owner:
            begin_ns, owner, epoch = self._owner
            details = (self._run_id, owner, epoch)
            # The span is in row 0, has no form, and takes the colour of the owner.
            self.spans.append(Span(self._key, 0, begin_ns, at_ns, "owner", "", owner, details))
            if self._closed:
                self._owner = None


class ClientReader:
    """Reads the requests of one client and their answers.

    Args:
        number: position among the clients.
        name: name of the client.
    """

    def __init__(self, number: int, name: str) -> None:
        self._key: Final = (CLIENT, number)
        self._name: Final = name
        self._rows: Final = Rows(OPERATION_ROWS_MAX)
        # Request number -> (start, row, description, node or "") while it is unanswered.
        self._asked: Final[dict[Value, tuple[int, int, str, Value]]] = {}
        self.spans: Final[list[Span]] = []
        self.points: Final[list[Point]] = []

    def take(self, at_ns: int, kind: str, details: tuple[Value, ...]) -> None:
        """Read a line without its client."""
        number, description, node = (*details, "", "", "")[:3]
        known = self._asked.get(number)
        if kind == Kind.ASKED:
            # A repeated request keeps its start and its row.
            begin_ns, row = known[:2] if known else (at_ns, self._rows.take(at_ns))
            self._asked[number] = (begin_ns, row, str(description), node or "")
        elif kind == Kind.ANSWERED and known:
            self._end(number, at_ns, "answered", description)

    def finish(self, end_ns: int) -> TimelineLane:
        """End everything that still lasts, at the end of the simulation."""
        for number in list(self._asked):
            self._end(number, end_ns, "unanswered", "no answer")
        title = self._name if self._name.startswith("client") else f"client {self._name}"
        return TimelineLane(self._key, title, "", len(self._rows))

    def _end(self, number: Value, at_ns: int, form: str, answer: Value) -> None:
        begin_ns, row, what, node = self._asked.pop(number)
        self._rows.leave(row, at_ns)
        details = (self._name, number, what, node, answer)
        colour = node if isinstance(node, int) else 0
        self.spans.append(Span(self._key, row, begin_ns, at_ns, "operation", form, colour, details))
