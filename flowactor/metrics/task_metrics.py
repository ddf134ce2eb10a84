"""Counts the open tasks for a scrape. SQLite does that outside the engine's thread."""

from collections.abc import Iterable
from typing import Final

import trio

from flowactor.cluster.group.replicas import Replica
from flowactor.cluster.service.task_statistics import count_open_tasks
from flowactor.concurrency import Promise
from flowactor.errors import FlowactorError
from flowactor.identity import TASK_TYPE
from flowactor.machine import Machine
from flowactor.metrics.exposition import Counter, Sample
from flowactor.protocol.statistics import OpenTasks

_COUNTING_SECONDS: Final = 1.0
"""A slow search that is ahead in the line must not make the engine look blocked."""


async def read_open_tasks(replicas: Iterable[Replica]) -> Sample:
    """The open tasks of the groups that this node leads, by task and state. The sample is empty
    rather than too low if a group cannot be counted.
    """
    totals = Counter()
    try:
        with trio.fail_after(_COUNTING_SECONDS):
            for replica in filter(_leads_tasks, replicas):
                for each in await _count(replica):
                    totals.add(each.task, each.state, amount=each.count)
    except (trio.TooSlowError, FlowactorError):
        return {}
    return totals.values


def _leads_tasks(replica: Replica) -> bool:
    machine = replica.group.machine
    has_tasks = isinstance(machine, Machine) and bool(machine.open_by_type.get(TASK_TYPE))
    return has_tasks and replica.group.is_leader


async def _count(replica: Replica) -> tuple[OpenTasks, ...]:
    outcome = Promise[tuple[OpenTasks, ...] | BaseException]()

    def done(counted: tuple[OpenTasks, ...] | BaseException) -> None:
        outcome.set(counted)

    replica.states.current.read(count_open_tasks, done)
    found = await outcome.wait()
    if isinstance(found, BaseException):
        raise found
    return found
