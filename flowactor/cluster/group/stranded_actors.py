"""Finds idle actors whose reminders will fall due although no node has their code.

An idle actor is only on disk, so nothing else notices before a reminder wakes it and it is parked.
An actor without reminders does nothing until it gets a message, and is therefore not reported.
"""

from collections.abc import Iterator
from typing import Final

from flowactor.identity import ACTOR_VERSION, BUILT_IN_TYPES
from flowactor.machine import Machine
from flowactor.machine.actors.rows import PAST_ALL, REMINDER
from flowactor.machine.rows.tables import BY_END, LISTED
from flowactor.protocol.findings import Cause, Finding
from flowactor.storage.state_store import StateStore

EXAMINED_MAX: Final = 5000
"""The query runs in the engine's thread, so it reads only this many actors of a type."""

_TYPES: Final = f"""
    SELECT type, count FROM runs_per_type_status_version
    WHERE status = 'running' AND version = {ACTOR_VERSION} AND count > 0 ORDER BY type
"""  # noqa: S608  # only constants are interpolated
# Deleted actors have an end time. Active ones are open runs, which are reported as parked.
_WITH_REMINDERS: Final = f"""
    SELECT count(*), coalesce(sum(
        {LISTED}
        AND NOT EXISTS (SELECT 1 FROM open_runs WHERE slot = runs.slot AND run_id = runs.run_id)
        AND EXISTS (SELECT 1 FROM actor_state WHERE run_id = runs.run_id AND name BETWEEN ? AND ?)
    ), 0)
    FROM (
        SELECT run_id, slot FROM {BY_END}
        WHERE type = ? AND status = 'running' AND closed_ns = 0 LIMIT ?
    ) AS runs
"""  # noqa: S608  # only constants are interpolated


def stranded_actors(machine: Machine, state: StateStore) -> Iterator[Finding]:
    """Yield a finding for each type. Actors that were not examined count as having reminders."""
    for name, total in state.select(_TYPES):
        if name in BUILT_IN_TYPES or machine.nodes_with_code(name, ACTOR_VERSION):
            continue
        parameters = (REMINDER, REMINDER + PAST_ALL, name, EXAMINED_MAX)
        ((examined, count),) = state.select(_WITH_REMINDERS, parameters)
        if examined == EXAMINED_MAX < total:
            yield Finding(Cause.CODE_MISSING, name, count + total - examined, "up to")
        elif count:
            yield Finding(Cause.CODE_MISSING, name, count, "exactly")
