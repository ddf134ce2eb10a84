"""The rows of the tables that show tasks by their names."""

import math
import re
import shlex
from collections import Counter
from collections.abc import Iterable
from typing import Final

from attrs import Factory, define, frozen

from flowactor.identity import TASK_TYPE
from flowactor.protocol.statistics import OpenTasks, TaskStatistics

ELLIPSIS: Final = "…"
"""Stands for the beginning that a short id leaves out."""
_LONG_ID: Final = re.compile(r"[0-9a-f]{24}([0-9a-f]{8})|.+(@\d{4}-\d\d-\d\dT.+)|.{2,}(.{24})")
"""An enqueued task's id, a periodic task's ``NAME@TIME``, or any other long id. The group is the
end that is shown.
"""


@frozen
class RecentDurations:
    """How long the last ``runs`` completed runs of a type or a task took, in nanoseconds."""

    runs: int
    median: int
    p95: int
    longest: int


def durations_of(lengths_ns: Iterable[int]) -> RecentDurations | None:
    """Summarize the durations, or return None if there are none.

    Percentiles are taken by nearest rank, so each is the duration of a real run.
    """
    lengths = sorted(lengths_ns)
    if not lengths:
        return None
    median, p95 = (lengths[math.ceil(len(lengths) * percent / 100) - 1] for percent in (50, 95))
    return RecentDurations(len(lengths), median, p95, lengths[-1])


@define
class TaskRow:
    """The figures of one task. ``open`` counts its runs in each state of ``OpenTasks``."""

    name: str
    open: Counter[str] = Factory(Counter)
    completed: int = 0
    failed: int = 0
    took: RecentDurations | None = None


def task_rows(now_open: Iterable[OpenTasks], ended: Iterable[TaskStatistics] = ()) -> list[TaskRow]:
    """One row for each task. The largest backlog comes first, and then the most failures."""
    rows = {
        each.task: TaskRow(
            each.task,
            completed=each.completed,
            failed=each.failed,
            took=durations_of(each.durations_ns),
        )
        for each in ended
    }
    for each in now_open:
        rows.setdefault(each.task, TaskRow(each.task)).open[each.state] += each.count

    def rank(row: TaskRow) -> tuple[int, int, str]:
        backlog = row.open["waiting"] + row.open["retrying"] + row.open["parked"]
        return -backlog, -row.failed, row.name

    return sorted(rows.values(), key=rank)


def task_search(task: str) -> str:
    """The search terms for the runs of a task."""
    return f"type={TASK_TYPE} task={shlex.quote(task)}"


def short_ids(workflow_ids: Iterable[str]) -> dict[str, str]:
    """Map the ids of tasks to their ends, since the ids in a queue or a schedule all begin alike.
    Ids whose ends are equal stay whole.
    """
    short = {}
    for workflow_id in workflow_ids:
        match = _LONG_ID.fullmatch(workflow_id)
        short[workflow_id] = f"{ELLIPSIS}{match[match.lastindex or 0]}" if match else workflow_id
    uses = Counter(short.values())
    return {whole: end if uses[end] == 1 else whole for whole, end in short.items()}
