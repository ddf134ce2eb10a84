"""What must become of the rows of an outbox: the result of delivering them one at a time."""

from collections import defaultdict
from dataclasses import dataclass, field

ACTORS = ("Cart/ann", "Cart/bob")
REPLACE = {"if_running": "replace", "if_closed": "replace"}
ATTACH = {"if_running": "attach", "if_closed": "replace"}
REUSE = {"if_closed": "replace"}


@dataclass
class Written:
    """A row. The ``name`` of a start is its input, and ``line`` is None if it promises no order."""

    kind: str
    target: str
    name: str
    policies: dict = field(default_factory=dict)
    line: tuple | None = None
    key: str = ""


class Oracle:
    """Attributes:
    runs: for each id, the log of each run: its input, and then the messages that it has received.
    lines: the inputs of the runs that have joined each line.
    waiting: for each id, a refused row and the rows behind it.
    given_up: the rows that must never arrive.
    duplicates: the keys of the starts without policies that had no effect.
    """

    def __init__(self):
        self.runs = defaultdict(list, {actor: [["actor"]] for actor in ACTORS})
        self.lines, self.waiting, self.given_up = defaultdict(list), defaultdict(list), []
        self.duplicates = set()

    def is_open(self, target):
        return bool(self.runs[target]) and "cancel" not in self.runs[target][-1]

    def deliver(self, row):
        {"start": self._start, "signal": self._signal, "cancel": self._cancel}[row.kind](row)

    def _start(self, row):
        runs = self.runs[row.target]
        if not runs or row.policies == REPLACE or (row.policies and not self.is_open(row.target)):
            waiting = self.waiting.pop(row.target, [])
            self.given_up += waiting if runs else []
            runs.append([row.name, *(each.name for each in ([] if runs else waiting))])
            self.lines[row.line].append(row.name)
        elif not self.is_open(row.target) or not (
            row.policies == ATTACH or row.name == runs[-1][0]
        ):
            row.line = None  # it loses its place
            self.waiting[row.target].append(row)
        elif not row.policies:
            self.duplicates.add(row.key)

    def _signal(self, row):
        if self.waiting[row.target] or not self.runs[row.target]:
            self.waiting[row.target].append(row)
        elif self.is_open(row.target):
            self.runs[row.target][-1].append(row.name)
        else:
            self.given_up.append(row)

    def _cancel(self, row):
        self.runs[row.target][-1].append("cancel")
        for each in self.waiting.pop(row.target, []):
            self.deliver(each)
