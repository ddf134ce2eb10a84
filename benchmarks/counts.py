"""Counts what a node process does, in all of its threads. Works with earlier commits, too."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import cbor2
from moved import Scheduler
from trio._core._run import Runner

import flowactor as fa
from flowactor.storage import LogStore, StateStore

COUNTS: Counter[str] = Counter()


def _once(*_: Any) -> int:
    return 1


COUNTED: tuple[tuple[str, Any, str, Callable[..., int]], ...] = (
    ("activations", Scheduler, "begin", _once),
    ("encodes", cbor2, "dumps", _once),
    ("decodes", cbor2, "loads", _once),
    ("task switches", Runner, "reschedule", _once),
    ("tasks started", Runner, "spawn_impl", _once),
    ("entries written", LogStore, "persist", lambda _, ws: sum(len(w.entries) for _, w in ws)),
    ("syncs of logs", LogStore, "persist", _once),
    ("rows of state", StateStore, "write", lambda _, rows, __: len(rows)),
)


def _counting(name: str, function: Any, amount: Callable[..., int]) -> Any:
    def counted(*args: Any, **options: Any) -> Any:
        COUNTS[name] += amount(*args)
        return function(*args, **options)

    return counted


async def count(_node: fa.Node, _order: dict[str, Any]) -> dict[str, Any]:
    """The counts so far. The first call begins to count, which makes the process slower."""
    if not COUNTS:
        for name, owner, attribute, amount in COUNTED:
            COUNTS[name] = 0
            setattr(owner, attribute, _counting(name, getattr(owner, attribute), amount))
    return dict(COUNTS)
