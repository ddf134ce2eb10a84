"""What should happen to the orders of ``soaks/django_site.py``, and the checks that it did."""

import math
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import NamedTuple

from soaks.ledger import FOLDER, Ledger, Spans, overlap, wrong_stages

RETENTION_SECONDS = 600
TIMER_SECONDS = 2
MAILS, PARCELS = 4, 3
"""The limits of a queue of tasks, and of a queue of steps."""
FIRST_RELEASE = 2
"""The release of the site's own code before the first deploy."""
REPORTS, PROBES = -1, -2
"""The effects of the periodic task and of the probes have these in place of an order's number."""


class Fate(Enum):
    """Of 23 orders, one has each of the special fates."""

    SOLD, ROLLED_BACK, DECLINED, BUG_IN_SAGA, BUG_AFTER_SAGA, BUG_IN_TASK = range(6)

    @staticmethod
    def of(number: int) -> "Fate":
        return Fate(number % 23 if number % 23 < len(Fate) else 0)


class Stage(IntEnum):
    """The plain steps and tasks, as they appear in the ledger."""

    VALIDATE, SHIP, WELCOME, FAREWELL, RECEIPT = range(5)


class Tool(IntEnum):
    """The agent's tools that have an effect, as they appear in the ledger."""

    REFUND, NOTIFY = range(len(Stage), len(Stage) + 2)


BILL_NOTICE = len(Stage) + len(Tool)
"""The stage of the billing service's notices in the ledger."""


def fix_below(number: int) -> None:
    """Switch on the fix for the orders before this one. The size of a file is its switch."""
    with (FOLDER / "fixed").open("ab") as file:
        file.truncate(number)


def fixed_below() -> int:
    return (FOLDER / "fixed").stat().st_size


class Effect(NamedTuple):
    """A row that a transactional step or task has committed."""

    what: str
    run_id: str
    at: float
    wall_time: float
    """Timers follow this clock. Unlike ``at``, it also counts a pause of the virtual machine."""


@dataclass
class Sale:
    """An order that a customer has tried to place."""

    number: int
    placed: float = field(default_factory=time.monotonic)
    finished: float = math.inf

    @property
    def id(self) -> str:
        return f"order-{self.number}"

    @property
    def fate(self) -> Fate:
        return Fate.of(self.number)

    @property
    def waits_for_repair(self) -> bool:
        return self.fate in (Fate.BUG_IN_SAGA, Fate.BUG_AFTER_SAGA, Fate.BUG_IN_TASK)

    def is_complete(self, effects: list[Effect]) -> bool:
        """Whether all effects are there. Raises ``ValueError`` if one of them is wrong."""
        if self.fate is Fate.ROLLED_BACK:
            if effects:
                raise ValueError(f"{self.id} was rolled back, but has effects: {effects}")
            return True
        invoices = sum(each.what == "invoiced" for each in effects)
        if invoices > 1 or len({(each.what, each.run_id) for each in effects}) < len(effects):
            raise ValueError(f"{self.id} has a repeated effect: {effects}")
        found = [each.what for each in effects if each.what != "invoiced"]
        while self.fate is Fate.BUG_IN_SAGA and found[:2] == ["reserved", "released"]:
            del found[:2]  # a run that has failed
        second = "released" if self.fate is Fate.DECLINED else "charged"
        wanted = ["reserved", second, "closed after [0, 1, 2, 3]"]
        if found != wanted[: len(found)]:
            raise ValueError(f"{self.id} has {found} instead of {wanted}")
        times = {each.what: each.wall_time for each in effects}
        if times.get(wanted[-1], math.inf) < times.get("charged", -math.inf) + TIMER_SECONDS:
            raise ValueError(f"{self.id} did not wait for its timer: {effects}")
        return found == wanted and invoices == 1

    def wrong_steps(self, ledger: Ledger, outages: Spans) -> Iterator[str]:
        stages = {Stage.WELCOME: None, Stage.RECEIPT: None, Stage.VALIDATE: None}
        if self.fate is not Fate.DECLINED:
            stages[Stage.SHIP] = Stage.VALIDATE
        stages[Stage.FAREWELL] = [*stages][-1]
        if self.fate is Fate.ROLLED_BACK:
            stages = {}
        yield from wrong_stages(ledger, self.id, stages, outages)
        for stage in Stage:
            if stage not in stages and (self.id, stage) in ledger:
                yield f"{self.id} is {self.fate.name}, but has run {stage.name}"


def wrong_tools(ledger: Ledger, tickets: list[str], outages: Spans) -> Iterator[str]:
    """Each tool ran for each ticket under a key of its own, and was repeated only in an outage."""
    for ticket in tickets:
        yield from wrong_stages(ledger, ticket, dict.fromkeys(Tool), outages)
    keys = Counter(first.key for (_, stage), (first, *_) in ledger.items() if stage in set(Tool))
    yield from (
        f"{count} tool calls share the key {key}" for key, count in keys.items() if count > 1
    )


def peaks(ledger: Ledger) -> Iterator[tuple[str, int, int]]:
    """For each limit: its name, the highest value in the ledger, and the bound.

    Only last attempts count, because an abandoned attempt gives up its slot while it still runs.
    """
    limits = {"mails": ({Stage.WELCOME, Stage.FAREWELL}, MAILS), "parcels": ({Stage.SHIP}, PARCELS)}
    for name, (stages, bound) in limits.items():
        last = [executions[-1] for (_, stage), executions in ledger.items() if stage in stages]
        spans = [(each.began, each.ended) for each in last if each.ended < math.inf]
        yield f"{name} at once", overlap(spans), bound
