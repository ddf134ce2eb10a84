"""Turns the events of a run into timeline rows: one for each step, timer, child and message.

A ``Row`` consists of ``Bar`` objects, one for each period of its life. For example, a step that
fails once and then succeeds has three bars: ``failed``, ``backoff`` and ``done``.

An event names its step or child only in its ``detail`` string, such as ``charge attempt 2``. The
patterns below parse these strings, so they must match the wording in
``cluster.service.event_views``. This module does no I/O.

A string such as ``0.1/charge#2`` is the step key of one call. Its branch "0.1" is a sub-branch of
"0". ``Row.branch`` keeps the slash of the key, whereas the branches in ``_sagas`` have none.
"""

import re
from collections import deque
from typing import Final, NamedTuple

from attrs import define, field

from flowactor.protocol.requests import EventView
from flowactor.web.agent_names import agent_checkpoint, checkpoint_title

_ATTEMPT: Final = re.compile(
    r"(?P<key>.+?) attempt (?P<attempt>\d+)(?:: (?P<error>.*))?", re.DOTALL
)
# The final failure of a step, such as "charge after 3: ValueError: declined".
_ENDED: Final = re.compile(r"(?P<key>.+?) after (\d+): (?P<error>.*)", re.DOTALL)
_OWNER: Final = re.compile(r"node (?P<node>\d+), epoch (\d+)")
# "NAME (ID)", followed by ": ERROR" if the update has failed.
_UPDATE: Final = re.compile(r"(?P<name>.+?) \((?P<id>.*?)\)(?:: (?P<error>.*))?", re.DOTALL)
_KEY: Final = re.compile(r"(?P<branch>[-\d.]+/)?(?P<name>.*?)(?:#\d+)?", re.DOTALL)
# "in branch 0.1, beside 2 earlier branches". Either part may be missing.
_SAGA: Final = re.compile(
    r"(?:in branch (?P<branch>[-\d.]+))?(?:, )?(?:beside (?P<earlier>\d+) .*)?"
)
_INSTANTS: Final = {"signal_received": "signal", "cancel_requested": "cancel"}
_OUTLASTING: Final = frozenset({"child", "message"})
"""The end of the run does not cancel these."""
_LOGGED_STEPS_MAX: Final = 20
_SMALL_BYTES_MAX: Final = 2048
_LARGE_KEPT_BYTES: Final = 4 * 1024 * 1024
_SMALL_KEPT_BYTES: Final = 8 * 1024 * 1024
"""Once the rows hold this many bytes of payloads, further large or small ones are left out."""


class Value(NamedTuple):
    """The payload of an event.

    Attributes:
        data: the payload. It is empty if it was left out to save memory.
        kind, name: the arguments for ``EventTypes.hint``.
        number, stamp_ns: identify the event, so that it can be read again.
    """

    data: bytes
    size: int
    kind: str
    name: str
    number: int
    stamp_ns: int


@define
class Bar:
    """A period, or an instant if it has no length. ``end_ns`` is 0 while it lasts.

    Attributes:
        kind: ``done``, ``running``, ``failed``, ``lost``, ``cancelled``, ``backoff``, ``timer``,
            ``promise``, ``saga``, ``owner``, ``signal``, ``cancel``, ``queued`` or ``checkpoint``.
        node: the node that worked on it.
        attempt: counts a step's attempts from 1. It is 0 for a backoff, and in other rows.
        left, width: the position in percent, once it is drawn.
    """

    kind: str
    start_ns: int
    end_ns: int = 0
    node: int = 0
    attempt: int = 0
    note: str = ""
    left: float = 0
    width: float = 0


@define(eq=False)
class Row:
    """A step, checkpoint, timer, child, promise, signal, update or message; the time in which a
    saga compensates; or the owners.

    Attributes:
        subject: what it shares with its repetitions, such as the step's name or the child's type.
        number: its position among the rows.
        outcome: ``done``, ``failed``, ``cancelled`` or ``received``; empty until it has one.
        error: why it failed, or why its latest attempt did.
    """

    name: str
    kind: str
    subject: str
    number: int = -1
    bars: list[Bar] = field(factory=list)
    input: Value | None = None
    result: Value | None = None
    outcome: str = ""
    error: str = ""
    is_compensation: bool = False

    @property
    def branch(self) -> str:
        """The branch of the workflow, such as ``0.1/``; empty for its main task."""
        return split_key(self.name)[0] if self.kind in {"step", "timer", "saga"} else ""

    @property
    def title(self) -> str:
        """The name without the branch."""
        if self.kind == "checkpoint" and (title := checkpoint_title(self.name)) != self.name:
            return title.partition(": ")[2]  # with the step, the tool's name would not fit
        return self.name.removeprefix(self.branch)

    @property
    def start_ns(self) -> int:
        return self.bars[0].start_ns

    @property
    def end_ns(self) -> int:
        return self.bars[-1].end_ns

    @property
    def attempts(self) -> list[Bar]:
        """The attempts of a step, without the pauses between them."""
        return [bar for bar in self.bars if bar.attempt]


def split_key(key: str) -> tuple[str, str]:
    """The branch and the name in a key such as ``0.1/charge#2``."""
    found = _KEY.fullmatch(key)
    assert found is not None, "the pattern matches every string"
    return found["branch"] or "", found["name"]


class DisplayRows:
    """The rows of a history so far. More events can be added at any time.

    Attributes:
        start_ns, last_ns: the times of the first and the latest event.
        closed_ns: when the run ended, or 0 while it is open.
        owners: a row with a bar for each period in which one node executed the run.
        count: how many events it has read.
        input: the arguments of the run.
        variables: the latest payload of each variable.
        logged: for the steps that failed last, the latest failed attempt that has log lines.
    """

    def __init__(self) -> None:
        self.start_ns = self.last_ns = self.closed_ns = self.count = 0
        self.rows: Final[list[Row]] = []
        self.owners: Final = Row("owner", "owner", "owner", outcome="done")
        self.input: bytes | None = None
        self.variables: Final[dict[str, bytes]] = {}
        self.logged: Final[dict[str, EventView]] = {}
        self._latest: dict[tuple[str, str], Row] = {}  # the newest row for each (kind, name)
        self._unanswered: dict[tuple[str, str, bool], deque[Row]] = {}  # open calls, oldest first
        self._children: dict[str, list[Row]] = {}  # children without an outcome, by workflow id
        # By branch, the sagas that are compensating now. Each row comes with the number of earlier
        # sub-branches, which run beside the compensation and are not part of it.
        self._sagas: dict[str, list[tuple[int, Row]]] = {}
        self._kept_bytes = 0  # the size of the payloads that the rows hold

    def status(self, row: Row) -> str:
        """The outcome of a row, or else what it is doing."""
        if row.outcome:
            return row.outcome
        if self.closed_ns:
            return "not awaited" if row.kind in _OUTLASTING else "cancelled"
        if row.kind in ("timer", "promise"):
            return "waiting"
        return "retrying" if row.error else "running"

    def read(self, event: EventView) -> None:
        """Add the next event."""
        stamp = event.stamp_ns
        detail = event.detail
        self.count += 1
        self.start_ns = self.start_ns or stamp
        self.last_ns = max(self.last_ns, stamp)
        if not self.owners.bars and event.node:
            self.owners.bars.append(Bar("owner", stamp, node=event.node))
        match event.kind:
            case kind if kind.startswith(("step_", "attempt_")):
                self._step(event)
            case "checkpoint":
                of_agent = agent_checkpoint(detail)
                subject = of_agent.title if of_agent else split_key(detail.partition(": ")[0])[1]
                row = self._add(detail, "checkpoint", subject, Bar("checkpoint", stamp, stamp))
                row.outcome, row.result = "done", self._value(event)
            case "child_requested" | "child_refused" | "child_ended":
                self._child(event)
            case "timer_armed":
                self._add(detail, "timer", split_key(detail)[1], Bar("timer", stamp))
            case "timer_fired" | "timer_cancelled":
                outcome = "done" if event.kind == "timer_fired" else "cancelled"
                _finish(self._latest.get(("timer", detail)), stamp, outcome)
            case "signal_received" | "cancel_requested":
                kind = _INSTANTS[event.kind]
                name = detail or "cancel"
                row = self._add(name, kind, name, Bar(kind, stamp, stamp))
                row.outcome, row.input = "received", self._value(event)
            case "compensation_started" | "compensation_ended":
                self._saga(event)
            case "owner_changed" if found := _OWNER.fullmatch(detail):
                if self.owners.bars:
                    self.owners.bars[-1].end_ns = stamp
                self.owners.bars.append(Bar("owner", stamp, node=int(found["node"])))
            case "input":  # a debounced run has an input for each call, and the last one counts
                self.input = event.payload
            case "variable_set":
                self.variables[detail] = event.payload
            case "completed" | "failed" | "cancelled" | "terminated" | "timed_out":
                self.closed_ns = stamp
            case _:
                self._call(event)

    def _add(self, name: str, kind: str, subject: str, bar: Bar) -> Row:
        row = self._latest[kind, name] = Row(name, kind, subject, len(self.rows), [bar])
        self.rows.append(row)
        if self._sagas and kind in ("step", "timer"):
            row.is_compensation = self._compensates(row.branch.removesuffix("/"))
        elif kind in _OUTLASTING:  # their events name no branch, so only a lone saga is certain
            row.is_compensation = any(not earlier for earlier, _ in self._sagas.get("", ()))
        return row

    def _value(self, event: EventView, name: str = "") -> Value | None:
        """Return the event's payload, if any. Its data is left out once the memory limit is
        reached.
        """
        if not (size := len(event.payload)):
            return None
        # Each step of a chat has the whole conversation, which must not crowd out the answers.
        is_from_agent = event.kind == "checkpoint" and agent_checkpoint(event.detail)
        room = _SMALL_KEPT_BYTES if size <= _SMALL_BYTES_MAX or is_from_agent else _LARGE_KEPT_BYTES
        data = event.payload if self._kept_bytes + size <= room else b""
        self._kept_bytes += len(data)
        return Value(data, size, event.kind, name or event.detail, self.count, event.stamp_ns)

    def _step(self, event: EventView) -> None:
        stamp = event.stamp_ns
        detail = event.detail
        find_row = self._latest.get
        match event.kind:
            case "step_scheduled":
                first = Bar("running", stamp, node=event.node, attempt=1)
                _, name = split_key(detail)
                self._add(detail, "step", name, first).input = self._value(event)
            case "step_completed" if row := find_row(("step", detail)):
                _finish(row, stamp, "done")
                row.result = self._value(event)
            case "step_cancelled":
                _finish(find_row(("step", detail)), stamp, "cancelled")
            case "step_failed" if found := _ENDED.fullmatch(detail):
                _finish(find_row(("step", found["key"])), stamp, "failed", found["error"])
            case "attempt_failed" | "attempt_started" if found := _ATTEMPT.fullmatch(detail):
                if (row := find_row(("step", found["key"]))) is None:
                    return
                if event.reason == "owner_lost":  # the step itself has not failed
                    _end_bar(row, stamp, "lost", "its node was lost")
                elif event.kind == "attempt_failed":
                    row.error = found["error"] or "failed"
                    _end_bar(row, stamp, "failed", found["error"] or "")
                    row.bars.append(Bar("backoff", stamp))
                    self._keep_log(row.name, event)
                else:
                    if found["attempt"] == "1":  # the step has waited in a queue until now
                        row.bars[-1].kind = "queued"
                        row.bars[-1].attempt = 0  # the wait does not count as an attempt
                    # Only an attempt that is still running becomes "lost". A wait simply ends.
                    _end_bar(row, stamp, "lost", "its node was lost")
                    attempt = int(found["attempt"])
                    row.bars.append(Bar("running", stamp, node=event.node, attempt=attempt))

    def _keep_log(self, step: str, event: EventView) -> None:
        # An event has a ``failure`` only if the attempt wrote log lines. The entry is removed first
        # so that it moves to the end, and the oldest entry is the one evicted.
        if event.failure is not None:
            self.logged.pop(step, None)
            self.logged[step] = event
            if len(self.logged) > _LOGGED_STEPS_MAX:
                del self.logged[next(iter(self.logged))]

    def _child(self, event: EventView) -> None:
        if event.kind == "child_requested":
            name, _, subject = event.detail.rpartition(": ")
            row = self._add(name, "child", subject, Bar("running", event.stamp_ns))
            row.input = self._value(event, subject)
            self._children.setdefault(name, []).append(row)
        elif child := self._take_child(event):
            rest = event.detail.removeprefix(f"{child.name}: ")
            status = rest.partition(": ")[0]
            outcome = {"completed": "done", "cancelled": "cancelled"}.get(status, "failed")
            error = rest.removeprefix("failed: ") if outcome == "failed" else ""
            _finish(child, event.stamp_ns, outcome, error)
            child.result = self._value(event, child.subject)

    def _take_child(self, event: EventView) -> Row | None:
        """The open child whose id starts the detail. An id may contain the separator itself.

        If several children ask for one id, the first one runs and the later ones are refused.
        """
        for found in re.finditer(": ", event.detail):
            name = event.detail[: found.start()]
            if rows := self._children.get(name):
                if len(rows) == 1:
                    del self._children[name]
                return rows.pop() if event.kind == "child_refused" else rows.pop(0)
        return None

    def _saga(self, event: EventView) -> None:
        if (found := _SAGA.fullmatch(event.detail)) is None:
            return
        branch = found["branch"] or ""
        if event.kind == "compensation_started":
            name = f"{branch}/compensating".removeprefix("/")
            row = self._add(name, "saga", "compensating", Bar("saga", event.stamp_ns))
            self._sagas.setdefault(branch, []).append((int(found["earlier"] or 0), row))
        elif branch in self._sagas:
            _, row = self._sagas[branch].pop()
            _finish(row, event.stamp_ns, "done")
            if not self._sagas[branch]:
                del self._sagas[branch]

    def _compensates(self, branch: str) -> bool:
        """True for the task of a saga that compensates, and for branches that began inside it.

        For example, if branch "0" compensates beside 2 earlier branches, "0.0" and "0.1" are not
        part of the compensation, but "0.2" and "0.2.0" are.
        """
        path = branch.split(".") if branch else []
        return branch in self._sagas or any(
            int(number) >= earlier
            for depth, number in enumerate(path)
            for earlier, _ in self._sagas.get(".".join(path[:depth]), ())
        )

    def _call(self, event: EventView) -> None:
        """Updates, promises and messages: each lasts until its answer.

        A call and its answer are paired by the key (kind, id or target, whether it expects a
        reply). A message without a reply ends when it is delivered.
        """
        id_or_target, _, rest = event.detail.partition(": ")
        match event.kind.split("_"):
            case ["update", outcome] if found := _UPDATE.fullmatch(event.detail):
                if outcome == "received":
                    self._ask(event, ("update", found["id"], True), found["name"], found["name"])
                else:
                    self._answer(event, ("update", found["id"], True), found["error"] or "")
            case ["promise", "created"]:
                key, _, expects = event.detail.partition(" of ")
                self._ask(event, ("promise", key, True), f"{expects} {key}", expects)
            case ["promise", _]:
                self._answer(event, ("promise", id_or_target, True), rest)
            case ["message", "sent"]:
                has_reply = rest.startswith(("update", "wait"))
                self._ask(event, ("message", id_or_target, has_reply), id_or_target, rest)
            case ["message", "delivered"]:
                self._answer(event, ("message", id_or_target, False), "")
            case ["message", "refused"]:
                # The event does not say which kind was refused. Prefer a message without a reply.
                has_reply = ("message", id_or_target, False) not in self._unanswered
                self._answer(event, ("message", id_or_target, has_reply), rest)
            case ["reply", "received"]:
                self._answer(
                    event, ("message", id_or_target, True), "" if rest == "completed" else rest
                )

    def _ask(self, event: EventView, key: tuple[str, str, bool], name: str, subject: str) -> None:
        """Add a row that waits for an answer.

        ``key`` is (the kind of call, its id or target, whether it expects a reply).
        """
        kind, _, _ = key
        bar = Bar("promise" if kind == "promise" else "running", event.stamp_ns)
        row = self._add(name, kind, subject, bar)
        row.input = self._value(event)
        self._unanswered.setdefault(key, deque()).append(row)

    def _answer(self, event: EventView, key: tuple[str, str, bool], error: str) -> None:
        """End the oldest row that waits for this kind of answer.

        If several calls to one run overlap, the events do not say which of them was answered.
        """
        if waiting := self._unanswered.get(key):
            row = waiting.popleft()
            _finish(row, event.stamp_ns, "failed" if error else "done", error)
            row.result = self._value(event)
            if not waiting:
                del self._unanswered[key]


def _finish(row: Row | None, stamp_ns: int, outcome: str, error: str = "") -> None:
    """Give a row its outcome and end its last bar, unless it is missing or already finished."""
    if row is not None and not row.outcome:
        row.outcome = outcome
        row.error = error
        if row.bars[-1].kind == "backoff" and row.bars[-1].start_ns == stamp_ns:
            row.bars.pop()  # no retry has followed
        _end_bar(row, stamp_ns, outcome, error)


def _end_bar(row: Row, stamp_ns: int, kind: str, note: str) -> None:
    """End the row's last bar if it is open. Only a running bar takes ``kind`` and ``note``."""
    bar = row.bars[-1]
    if not bar.end_ns:
        bar.end_ns = stamp_ns
        if bar.kind == "running":
            bar.kind = kind
            bar.note = note
