"""Reads what nodes did: processes, roles, entries, step bodies and their outside effects.

Steps that overlap are placed in separate rows.

Missing details are padded with "".
"""

from typing import Final

from flowactor.simulation.timeline.elements import NODE, Point, Span, TimelineLane, Value
from flowactor.simulation.timeline.rows import Rows
from flowactor.simulation.trace import Kind

STEP_ROWS_MAX: Final = 6
STEP_STARTED: Final = "started"
STEP_FORMS: Final = {"completed": "completed", "cancelled": "cut short"}
"""Outcome of a step body -> form of its span. All other outcomes are failures."""

StepKey = tuple[Value, Value, Value]
"""(run id, step, attempt)"""


class NodeReader:
    """Reads the trace lines of one node or worker.

    Args:
        node: the number of its lane. Workers are numbered after the nodes.
        worker: the name of a worker; empty for a node.
    """

    def __init__(self, node: int, worker: str = "") -> None:
        self._title: Final = f"worker {worker}" if worker else f"node {node}"
        self._what: Final = "worker" if worker else "node"
        self._node: Final = node
        self._key: Final = (NODE, node)
        self._rows: Final = Rows(STEP_ROWS_MAX)
        # (start, row) of each running step.
        self._steps: Final[dict[StepKey, tuple[int, int]]] = {}
        # (start, role, term, leader) of the current Raft role, if any.
        self._role: tuple[int, str, Value, Value] | None = None
        # (start, reason) while the process is down.
        self._down: tuple[int, str] | None = None
        # True after the first line about a start or a stop.
        self._lived = False
        self.spans: Final[list[Span]] = []
        self.points: Final[list[Point]] = []

    def take(self, at_ns: int, kind: str, details: tuple[Value, ...]) -> None:
        """Read a line. Ignores lines that are not about nodes."""
        match kind:
            case Kind.STARTED:
                self._started(at_ns, details)
            case Kind.WORKER:
                self._started(at_ns, ())
            case Kind.STOPPED:
                self._stopped(at_ns, details)
            case Kind.ROLE:
                self._take_role(at_ns, details)
            case Kind.STEP:
                self._take_step(at_ns, details)
            case Kind.COMMITTED | Kind.APPENDED | Kind.EFFECT:
                self._point(at_ns, kind, details)
            case _:
                return

    def finish(self, end_ns: int) -> TimelineLane:
        """End everything that still lasts, at the end of the simulation."""
        self._end_role(end_ns)
        if self._down:
            self._absence(end_ns)
        for key in list(self._steps):
            self._end_step(key, end_ns, "running", "not over at the end")
        # The lane has no subtitle.
        return TimelineLane(self._key, self._title, "", len(self._rows))

    def _point(self, at_ns: int, kind: str, details: tuple[Value, ...]) -> None:
        # A node's points have no form.
        self.points.append(Point(self._key, at_ns, kind, "", self._node, details))

    def _span(
        self, begin_ns: int, end_ns: int, kind: str, form: str, details: tuple[Value, ...], row: int
    ) -> None:
        self.spans.append(Span(self._key, row, begin_ns, end_ns, kind, form, self._node, details))

    def _started(self, at_ns: int, details: tuple[Value, ...]) -> None:
        if self._down is None and not self._lived:
            self._down = (0, "not started yet")
        if self._down:
            self._absence(at_ns)
        self._lived = True
        self._point(at_ns, Kind.STARTED, details)

    def _stopped(self, at_ns: int, details: tuple[Value, ...]) -> None:
        self._end_role(at_ns)
        for key in list(self._steps):
            self._end_step(key, at_ns, "cut short", f"the {self._what} stopped")
        if self._down is None:
            self._down = (at_ns, str(details[0]) if details else "")
        self._lived = True

    def _absence(self, at_ns: int) -> None:
        """End the period in which the process was down, and add its span."""
        assert self._down is not None
        begin_ns, why = self._down
        self._down = None
        if begin_ns < at_ns:
            self._span(begin_ns, at_ns, "absence", "down", (why,), row=0)

    def _take_role(self, at_ns: int, details: tuple[Value, ...]) -> None:
        role, term, leader = (*details, "", "", "")[:3]
        if self._role:
            begin_ns, known_role, known_term, known_leader = self._role
            if (known_role, known_term) == (role, term):
                # The span continues, but the node may have learned who leads.
                self._role = (begin_ns, known_role, term, leader or known_leader)
                return
        self._end_role(at_ns)
        self._role = (at_ns, str(role), term, leader)

    def _end_role(self, at_ns: int) -> None:
        if self._role:
            begin_ns, role, term, leader = self._role
            self._role = None
            self._span(begin_ns, at_ns, "role", role, (term, leader), row=0)

    def _take_step(self, at_ns: int, details: tuple[Value, ...]) -> None:
        run_id, step, attempt, what = (*details, "", "", "", "")[:4]
        key = (run_id, step, attempt)
        if key not in self._steps:
            self._steps[key] = (at_ns, self._rows.take(at_ns))
        if what != STEP_STARTED:
            self._end_step(key, at_ns, STEP_FORMS.get(str(what), "failed"), str(what))

    def _end_step(self, key: StepKey, at_ns: int, form: str, outcome: str) -> None:
        begin_ns, row = self._steps.pop(key)
        self._rows.leave(row, at_ns)
        self._span(begin_ns, at_ns, "step", form, (*key, outcome), row)
