"""The state of the demo's orders, built from the cluster's events, and its display."""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from attrs import define, field
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from flowactor.cli.demo.app import STEPS
from flowactor.client.streams import TERMINAL_KINDS
from flowactor.protocol.requests import EventView

DONE: Final = "completed"
NODE_STYLES: Final = ("cyan", "magenta", "yellow", "green", "blue")


@define
class OrderState:
    """An order. ``owner`` is 0 while it has none; ``ended`` is empty while it is open.

    ``recorded`` counts the completions of each step, and ``step`` is the latest scheduled step.
    ``moved`` is true once the order has been taken from the killed node.
    """

    owner: int = 0
    recorded: Counter[str] = field(factory=Counter)
    step: str = ""
    ended: str = ""
    moved: bool = False


@define
class Board:
    """The orders. Must get every event once, in order.

    Attributes:
        notes: the messages that are shown below the table.
        killed, killed_at: the id of the killed node, and the local time. Both are 0 until the kill.
        reassigned_seconds: the time from the kill until the first order moved, once it has.
        handover_seconds: the time from the kill until a moved order recorded a step, once one has.
    """

    orders: dict[str, OrderState] = field(factory=dict)
    notes: list[str] = field(factory=list)
    killed: int = 0
    killed_at: float = 0.0
    reassigned_seconds: float | None = None
    handover_seconds: float | None = None

    def apply(self, event: EventView, at: float) -> Iterator[str]:
        """Process an event that was received at the local time ``at``. Yields messages to print."""
        order = self.orders.get(event.workflow_id)
        if order is None:
            return
        # In the events of a step, ``detail`` is the step's name.
        match event.kind:
            case "started":
                order.owner = event.node
            case "owner_changed":
                if self.killed and order.owner == self.killed:
                    order.moved = True
                order.owner = event.node
            case "step_scheduled":
                order.step = event.detail
            case "step_completed":
                order.recorded[event.detail] += 1
            case kind if kind in TERMINAL_KINDS:
                order.ended = kind
                order.step = ""
        if order.moved:
            yield from self._report_handover(event, at - self.killed_at)

    def _report_handover(self, event: EventView, seconds: float) -> Iterator[str]:
        """Report when a run of the killed node has a new owner, and when that owner records a
        step.
        """
        if self.reassigned_seconds is None:
            self.reassigned_seconds = seconds
            yield f"its orders have new owners, {seconds:.1f} s after the kill"
        elif self.handover_seconds is None and event.kind == "step_completed":
            self.handover_seconds = seconds
            yield f"{event.workflow_id} continues on node {event.node}: {event.detail} is recorded"

    def kill(self, node: int, at: float) -> None:
        """Record that ``node`` was killed at ``at``."""
        self.killed = node
        self.killed_at = at

    @property
    def finished(self) -> int:
        return sum(order.ended == DONE for order in self.orders.values())

    @property
    def all_ended(self) -> bool:
        return all(order.ended for order in self.orders.values())

    @property
    def steps_recorded(self) -> int:
        return sum(order.recorded.total() for order in self.orders.values())

    @property
    def moved(self) -> int:
        return sum(order.moved for order in self.orders.values())

    def owned(self) -> Mapping[int, int]:
        """The number of open orders that each node owns."""
        return Counter(order.owner for order in self.orders.values() if not order.ended)

    def line(self) -> str:
        """The state as one line of text."""
        owned = "  ".join(
            f"node {node}: {count}" if node else f"none yet: {count}"
            for node, count in sorted(self.owned().items())
        )
        total = len(self.orders)
        steps = f"steps {self.steps_recorded}/{total * len(STEPS)}"
        return f"orders done {self.finished}/{total}  {steps}  open runs by owner: {owned or '-'}"

    def render(self) -> RenderableType:
        """The state as a table for a terminal."""
        table = Table("order", "owner", "progress", "now", title="orders", title_justify="left")
        for name, order in self.orders.items():
            table.add_row(
                name, self._owner(order), self._progress(order), order.ended or order.step
            )
        return Group(table, *map(Text, self.notes), Text(self.line()))

    def _owner(self, order: OrderState) -> Text:
        if not order.owner:
            return Text("-")
        lost = order.owner == self.killed and not order.moved and not order.ended
        style = "red strike" if lost else NODE_STYLES[(order.owner - 1) % len(NODE_STYLES)]
        return Text(f"node {order.owner}" + (" (new)" if order.moved else ""), style=style)

    def _progress(self, order: OrderState) -> Text:
        done = len(order.recorded)
        return Text("■" * done + "·" * (len(STEPS) - done), style="green" if order.ended else "")
