"""Tells whether more steps are ready than a node can run, and what they are waiting for."""

from typing import Final

from flowactor.concurrency.gil import PACER
from flowactor.limits import OVERLOAD_SECONDS, OVERLOAD_SLOTS_SECONDS
from flowactor.orms.attempts import connection_waits
from flowactor.steps.slots import Slots

RESOURCES: Final = ("connections", "cpu", "slots")


def overload_of(slots: Slots) -> tuple[str, int] | None:
    """Return the resource for which steps have been waiting too long, and the number of waiting
    steps. Steps that wait for a slot count toward the resource that running steps are short of.
    """
    # The seconds for which each step has been waiting for a database connection.
    waits = connection_waits()
    if max(waits, default=0) >= OVERLOAD_SECONDS:
        return "connections", len(waits) + slots.waiting
    # The pacer delays steps while too many threads compete for the GIL.
    steps, seconds = PACER.backlog()
    if seconds >= OVERLOAD_SECONDS:
        return "cpu", steps + slots.waiting
    if slots.waited_seconds >= OVERLOAD_SLOTS_SECONDS:
        return "slots", slots.waiting
    return None
