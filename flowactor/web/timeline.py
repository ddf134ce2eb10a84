"""The timeline of a run: a row for each step, timer and message, with bars on a shared axis.

Pure: events go in, positions in percent come out.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from attrs import define, evolve, field, frozen

from flowactor.cluster.protocol.requests import EventView
from flowactor.web.axis import Axis, Break, Tick

_ATTEMPT: Final = re.compile(r"(.+?) attempt (\d+)(?:: (.*))?", re.DOTALL)
_ENDED: Final = re.compile(r"(.+?) after (\d+): (.*)", re.DOTALL)
_OWNER: Final = re.compile(r"node (\d+), epoch (\d+)")
_UPDATE: Final = re.compile(r"(.+?) \((.*?)\)(?:: (.*))?", re.DOTALL)
_WIDTH_MIN: Final = 0.25
"""In percent: a shorter step would be invisible."""
_LEGEND: Final = {
    "done": "done",
    "running": "running",
    "failed": "failed",
    "backoff": "waits for a retry",
    "lost": "lost with its node",
    "cancelled": "cancelled",
    "timer": "timer",
    "promise": "promise",
    "signal": "signal",
    "checkpoint": "recorded inside a step",
}
_INSTANTS: Final = {"signal_received": "signal", "cancel_requested": "cancel"}


@define
class Bar:
    """A period, or an instant if it has no length.

    Attributes:
        kind: ``done``, ``running``, ``failed``, ``lost``, ``cancelled``, ``backoff``, ``timer``,
            ``promise``, ``owner``, ``signal``, ``cancel`` or ``checkpoint``.
        node: the node that worked on it.
        left, width: the position in percent.
    """

    kind: str
    start_ns: int
    end_ns: int = 0
    node: int = 0
    attempt: int = 0
    note: str = ""
    left: float = 0
    width: float = 0


@define
class Row:
    """A step, checkpoint, timer, child or promise; the signals or updates of one name; the messages
    to one run; or the owners.

    Attributes:
        input, result: payloads, as recorded.
    """

    name: str
    kind: str
    bars: list[Bar] = field(factory=list)
    input: bytes = b""
    result: bytes = b""

    @property
    def branch(self) -> str:
        """The branch of the workflow, such as ``0.1/``; empty for its main task."""
        return "".join(self.name.rpartition("/")[:2]) if self.kind in {"step", "timer"} else ""

    @property
    def title(self) -> str:
        """The name without the branch."""
        return self.name.removeprefix(self.branch)

    @property
    def start_ns(self) -> int:
        return self.bars[0].start_ns

    @property
    def end_ns(self) -> int:
        return self.bars[-1].end_ns

    @property
    def state(self) -> str:
        """How the last attempt stands."""
        return self.bars[-1].kind

    @property
    def attempts(self) -> list[Bar]:
        """The attempts of a step, without the pauses between them."""
        return [bar for bar in self.bars if bar.attempt]


@frozen
class Timeline:
    """Rows in the order of their beginning, and the axis below them."""

    rows: Sequence[Row]
    ticks: Sequence[Tick]
    breaks: Sequence[Break]

    @property
    def legend(self) -> dict[str, str]:
        """The kinds of bars that occur, with their meaning."""
        kinds = {bar.kind for row in self.rows for bar in row.bars}
        return {kind: text for kind, text in _LEGEND.items() if kind in kinds}


def build_timeline(events: Iterable[EventView], now_ns: int) -> Timeline | None:
    """The timeline of a run up to now, or up to its end if it has ended. None without events."""
    reader = _Reader()
    for event in events:
        reader.read(event)
    if not reader.start_ns:
        return None
    end_ns = reader.closed_ns or max(now_ns, reader.last_ns)
    rows = reader.finish(end_ns)
    bars = [bar for row in rows for bar in row.bars]
    work = [(bar.start_ns, bar.end_ns) for bar in bars if bar.kind not in _IDLE]
    axis = Axis(reader.start_ns, end_ns, work)
    for bar in bars:
        bar.left = axis.position(bar.start_ns)
        bar.width = max(_WIDTH_MIN, axis.position(bar.end_ns) - bar.left)
    return Timeline(rows, axis.ticks(), axis.breaks)


_IDLE: Final = frozenset({"backoff", "owner", "promise", "timer"})
"""Nothing happens during these bars, so they may be squeezed."""
_OUTLASTING: Final = frozenset({"child", "message"})
"""The end of the run does not cancel these."""


class _Reader:
    """Turns events into rows."""

    def __init__(self) -> None:
        self.start_ns = self.last_ns = self.closed_ns = 0
        self._rows: dict[tuple[str, str], Row] = {}
        self._owners = Row("owner", "owner")
        self._unanswered: dict[tuple[str, str], list[tuple[Row, Bar]]] = {}

    def read(self, event: EventView) -> None:
        """Add an event. They come in their order."""
        stamp, detail = event.stamp_ns, event.detail
        self.start_ns = self.start_ns or stamp
        self.last_ns = max(self.last_ns, stamp)
        if not self._owners.bars and event.node:
            self._owners.bars.append(Bar("owner", stamp, node=event.node))
        match event.kind:
            case "step_scheduled":
                first = Bar("running", stamp, node=event.node, attempt=1)
                self._rows[("step", detail)] = Row(detail, "step", [first], event.payload)
            case "step_completed":
                if row := self._end("step", detail, stamp, "done"):
                    row.result = event.payload
            case "step_cancelled":
                self._end("step", detail, stamp, "cancelled")
            case "step_failed" if found := _ENDED.fullmatch(detail):
                self._end("step", found[1], stamp, "failed", found[3])
            case "attempt_failed" if found := _ATTEMPT.fullmatch(detail):
                if row := self._end("step", found[1], stamp, "failed", found[3] or ""):
                    row.bars.append(Bar("backoff", stamp))
            case "attempt_started" if found := _ATTEMPT.fullmatch(detail):
                if row := self._end("step", found[1], stamp, "lost", "its node was lost"):
                    bar = Bar("running", stamp, node=event.node, attempt=int(found[2]))
                    row.bars.append(bar)
            case "checkpoint":
                mark = Bar("checkpoint", stamp, stamp, event.node)
                row = Row(detail, "checkpoint", [mark], result=event.payload)
                self._rows.setdefault(("checkpoint", detail), row)
            case "child_requested" | "child_refused" | "child_ended":
                self._child(event)
            case "timer_armed":
                self._rows[("timer", detail)] = Row(detail, "timer", [Bar("timer", stamp)])
            case "timer_fired" | "timer_cancelled":
                self._end("timer", detail, stamp, "timer")
            case "signal_received" | "cancel_requested":
                kind = _INSTANTS[event.kind]
                told = self._rows.setdefault((kind, detail), Row(detail or "cancel", kind))
                told.bars.append(Bar(kind, stamp, stamp))
                told.input = event.payload
            case "owner_changed" if found := _OWNER.fullmatch(detail):
                self._owners.bars[-1:] = [
                    evolve(bar, end_ns=stamp) for bar in self._owners.bars[-1:]
                ]
                self._owners.bars.append(Bar("owner", stamp, node=int(found[1])))
            case "completed" | "failed" | "cancelled" | "terminated" | "timed_out":
                self.closed_ns = stamp
            case _:
                self._call(event)

    def _call(self, event: EventView) -> None:
        """Updates, promises and messages: each lasts until its answer."""
        first, _, rest = event.detail.partition(": ")
        match event.kind.split("_"):
            case ["update", outcome] if found := _UPDATE.fullmatch(event.detail):
                if outcome == "received":
                    self._ask(event, ("update", found[2]), found[1], f"update {found[2]}")
                else:
                    self._answer(event, ("update", found[2]), found[3] or "")
            case ["promise", "created"]:
                key, _, expects = event.detail.partition(" of ")
                self._ask(event, ("promise", key), f"{expects} {key}", "promise")
            case ["promise", _]:
                self._answer(event, ("promise", first), rest)
            case ["message", "sent"]:
                self._ask(event, ("message", first), first, rest)
            case ["message", _] | ["reply", "received"]:
                self._answer(event, ("message", first), "" if rest == "completed" else rest)

    def _ask(self, event: EventView, key: tuple[str, str], name: str, note: str) -> None:
        kind = key[0]
        row = self._rows.setdefault((kind, name), Row(name, kind))
        bar = Bar("promise" if kind == "promise" else "running", event.stamp_ns, note=note)
        row.bars.append(bar)
        row.input, row.result = event.payload, b""
        self._unanswered.setdefault(key, []).append((row, bar))

    def _answer(self, event: EventView, key: tuple[str, str], error: str) -> None:
        """End the oldest bar that waits for this kind of answer. Events do not tell apart calls of
        one run that overlap.
        """
        waiting = self._unanswered.get(key, [])
        for index, (row, bar) in enumerate(waiting):
            has_reply = bar.note.startswith(("update", "wait"))
            if event.kind == ("message_delivered" if has_reply else "reply_received"):
                continue
            del waiting[index]
            bar.end_ns, bar.note = event.stamp_ns, f"{bar.note}: {error or 'done'}"
            if bar.kind == "running":
                bar.kind = "failed" if error else "done"
            if bar is row.bars[-1]:
                row.result = event.payload
            return

    def _child(self, event: EventView) -> None:
        name, _, rest = event.detail.partition(": ")
        if event.kind == "child_requested":
            self._rows["child", name] = Row(
                name, "child", [Bar("running", event.stamp_ns)], event.payload
            )
            return
        how = {"completed": "done", "cancelled": "cancelled"}.get(rest.partition(": ")[0], "failed")
        if row := self._end("child", name, event.stamp_ns, how, rest):
            row.result = event.payload

    def _end(self, kind: str, name: str, stamp: int, how: str, note: str = "") -> Row | None:
        """End the last bar of a row, unless it is over."""
        row = self._rows.get((kind, name))
        if row is not None and not row.bars[-1].end_ns:
            bar = row.bars[-1]
            bar.end_ns = stamp
            if bar.kind != "backoff":
                bar.kind, bar.note = how, note
        return row

    def finish(self, end_ns: int) -> list[Row]:
        """All rows, with everything that is not over ending now. The owners come first, if there
        was more than one.
        """
        rows = sorted(self._rows.values(), key=lambda row: row.start_ns)
        if len({bar.node for bar in self._owners.bars}) > 1:
            rows.insert(0, self._owners)
        for row in rows:
            for bar in row.bars:
                if not bar.end_ns:
                    bar.end_ns = max(end_ns, bar.start_ns)
                    if bar.kind == "running" and self.closed_ns and row.kind not in _OUTLASTING:
                        bar.kind = "cancelled"
        return rows
